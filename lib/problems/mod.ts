/**
 * The problems that a node can have, as tables that the node and talosctl share.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { ProblemError, problemIn } from "$lib/problems/mod.ts";
 *
 * const cause = new ProblemError({ code: "service.exited", subject: "etcd", detail: "status 1" });
 * assert(problemIn(new Error("Cannot start", { cause }))?.code === "service.exited");
 * ```
 *
 * @module
 */
export {
  type Problem,
  PROBLEM_TYPES,
  type ProblemCode,
  ProblemError,
  problemId,
  problemIn,
} from "./problem.ts";
export type { ProblemType } from "./type.ts";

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
  type Advice,
  advice,
  ADVICE_TYPES,
  type AdviceName,
  advicePhrase,
  adviceText,
  pullAdvice,
  readAdvice,
} from "./advice.ts";
export { type Cause, type Observation, rootCauses } from "./causes.ts";
export { SKIP_REASONS, type SkipReason } from "./pods.ts";
export {
  canCause,
  explaining,
  isProblemCode,
  type Problem,
  PROBLEM_TYPES,
  type ProblemCode,
  ProblemError,
  problemId,
  problemIn,
  problemRemedy,
  problemText,
  type ProblemType,
  problemType,
  problemTypeOfId,
  readProblems,
  tableRemedy,
} from "./problem.ts";
export {
  isOwnKind,
  isValidArgument,
  ORIGIN_PLACES,
  type Phrase,
  phraseText,
  type Targets,
  wordingParts,
} from "./wording.ts";
export { damageSymptoms } from "./repairs.ts";
export { isWorkerConsequence, isWorkerProblem } from "./workers.ts";

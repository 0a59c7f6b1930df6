import { CONFIG_PROBLEMS } from "./config.ts";
import { NETWORK_PROBLEMS } from "./network.ts";
import { SERVICE_PROBLEMS } from "./services.ts";
import type { ProblemType } from "./type.ts";

const TABLES = {
  ...NETWORK_PROBLEMS,
  ...CONFIG_PROBLEMS,
  ...SERVICE_PROBLEMS,
};

/** The stable name of a kind of problem, such as `dhcp.noAnswer`. */
export type ProblemCode = keyof typeof TABLES;

/** All kinds of problems. Of two root causes, the one that comes first here is shown first. */
export const PROBLEM_TYPES: Readonly<Record<ProblemCode, ProblemType>> = TABLES;

/** Something that is wrong on a node. It stays the same problem while code and subject do. */
export interface Problem {
  readonly code: ProblemCode;
  /** What has the problem: an interface, a service, an image. Empty for the whole node. */
  readonly subject: string;
  /** The facts, for people. It may change at any time, and must not contain secrets. */
  readonly detail: string;
  /** The value of the configuration that the node does not use because of this problem. */
  readonly field?: readonly (string | number)[];
}

/** Returns the ID of a problem's resource. */
export function problemId({ code, subject }: { code: string; subject: string }): string {
  return subject === "" ? code : `${code}/${subject}`;
}

/** An error with a known cause. Errors that wrap it keep it as their `cause`. */
export class ProblemError extends Error {
  override readonly name = "ProblemError";

  /** The message is the detail of the problem. */
  constructor(readonly problem: Problem, options?: ErrorOptions) {
    super(problem.detail, options);
  }
}

/** Limits the search in a chain of causes, which may be a cycle. */
const MAX_CAUSES = 16;

/** Returns the problem of the first `ProblemError` among an error and its causes. */
export function problemIn(error: unknown): Problem | undefined {
  for (let depth = 0; error instanceof Error && depth < MAX_CAUSES; depth++) {
    if (error instanceof ProblemError) return error.problem;
    error = error.cause;
  }
  return undefined;
}

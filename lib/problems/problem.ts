import { type Advice, advicePhrase, readAdvice } from "./advice.ts";
import { areaFacts, type ProblemArea } from "./areas.ts";
import { CONFIG_PROBLEMS } from "./config.ts";
import { DISK_PROBLEMS } from "./disk.ts";
import { ETCD_PROBLEMS } from "./etcd.ts";
import { HARDWARE_PROBLEMS } from "./hardware.ts";
import { IDENTITY_PROBLEMS } from "./identity.ts";
import { IMAGE_PROBLEMS } from "./images.ts";
import { KERNEL_PROBLEMS } from "./kernel.ts";
import { KUBERNETES_PROBLEMS } from "./kubernetes.ts";
import { NETWORK_PROBLEMS } from "./network.ts";
import { PLATFORM_PROBLEMS } from "./platform.ts";
import { SERVICE_PROBLEMS } from "./services.ts";
import { TIME_PROBLEMS } from "./time.ts";
import type { ProblemFacts, ProblemTexts, TIMEOUTS } from "./type.ts";
import { POD_PROBLEMS } from "./pods.ts";
import { type Phrase, phraseText } from "./wording.ts";

const TABLES = {
  ...NETWORK_PROBLEMS,
  ...TIME_PROBLEMS,
  ...DISK_PROBLEMS,
  ...IMAGE_PROBLEMS,
  ...ETCD_PROBLEMS,
  ...KUBERNETES_PROBLEMS,
  ...POD_PROBLEMS,
  ...IDENTITY_PROBLEMS,
  ...SERVICE_PROBLEMS,
  ...PLATFORM_PROBLEMS,
  ...CONFIG_PROBLEMS,
  ...KERNEL_PROBLEMS,
  ...HARDWARE_PROBLEMS,
};

/** The stable name of a kind of problem, such as `dhcp.noAnswer`. */
export type ProblemCode = keyof typeof TABLES;

/** An entry of `explains`. `ProblemFacts` describes the forms. */
type Consequence = `${"" | "cluster:"}${ProblemCode}${"" | `/${string}`}` | typeof TIMEOUTS;

/** With this type, the compiler refuses a row that explains a code that does not exist. */
type Row = ProblemTexts & Partial<ProblemFacts> & { readonly explains?: readonly Consequence[] };

/** What all problems with one code have in common. */
export interface ProblemType extends ProblemTexts, ProblemFacts {
  readonly area: ProblemArea;
}

/** All kinds of problems. Of two root causes, the one that comes first here is shown first. */
export const PROBLEM_TYPES = Object.fromEntries(
  Object.entries<Row>(TABLES).map((
    [code, row],
  ): [string, ProblemType] => [code, { ...areaFacts(code), ...row }]),
) as Readonly<Record<ProblemCode, ProblemType>>;

/** Whether this release has a row for a code. */
export function isProblemCode(code: string): code is ProblemCode {
  return Object.hasOwn(PROBLEM_TYPES, code);
}

/** Returns the row of a code. A code of a newer release gets the facts of its area. */
export function problemType(code: string): ProblemType {
  if (isProblemCode(code)) return PROBLEM_TYPES[code];
  return {
    ...areaFacts(code),
    summary: "The node has a problem that this talosctl does not recognize",
    remedy: "use the talosctl version that matches the node's release",
  };
}

/** Returns the row for the ID of a problem, which is a code or `<code>/<subject>`. */
export function problemTypeOfId(id: string): ProblemType {
  const [code = ""] = id.split("/");
  return problemType(code);
}

/** Whether a change of `field`, such as `machine.network.hostname`, can cause a problem. */
export function canCause(field: string, code: string): boolean {
  const section = /^(machine|cluster)\.\w+/.exec(field)?.[0];
  if (section === undefined) return true;
  const { causedByFields, unrelatedFields } = problemType(code);
  return causedByFields?.includes(section) ??
    !unrelatedFields.some((start) => field.startsWith(start));
}

/** Something that is wrong on a node. It stays the same problem while code and subject do. */
export interface Problem {
  readonly code: ProblemCode;
  /** What has the problem: an interface, a service, an image. Empty for the whole node. */
  readonly subject: string;
  /** The facts, for people. It may change at any time, and must not contain secrets. */
  readonly detail: string;
  /**
   * Replaces the remedy of the type, if the facts allow a better one. A string is only for text
   * that no table can have. It has no command, and talosctl shows it as a quotation.
   */
  readonly remedy?: Advice | string;
  /** Consequences in addition to those of the type, such as the service that it stops. */
  readonly explains?: readonly string[];
  /** The value of the configuration that the node does not use because of this problem. */
  readonly field?: readonly (string | number)[];
  /** The line of that value, from 1. */
  readonly line?: number;
}

/** Returns the ID of a problem's resource. */
export function problemId({ code, subject }: { code: string; subject: string }): string {
  return subject === "" ? code : `${code}/${subject}`;
}

/** Returns the remedy in the row of a code, for one subject. */
export function tableRemedy(code: string, subject: string): Phrase {
  return { wording: problemType(code).remedy, kinds: { subject: "word" }, args: { subject } };
}

/** Returns what the user can do about a problem. Its commands name no node. */
export function problemRemedy({ code, subject, remedy }: Problem): string {
  if (typeof remedy === "string") return remedy;
  return phraseText(remedy ? advicePhrase(remedy) : tableRemedy(code, subject));
}

/** Returns a problem in the form of an error message: the facts, then the remedy. */
export function problemText(problem: Problem): string {
  return `${problem.detail}; ${problemRemedy(problem)}`;
}

/** Returns the valid problems in a list that another process has sent. */
export function readProblems(value: unknown): Problem[] {
  return (Array.isArray(value) ? value : []).flatMap((item): Problem[] => {
    const { code, subject, detail, remedy } = item ?? {};
    const isValid = typeof code === "string" && Object.hasOwn(PROBLEM_TYPES, code) &&
      typeof subject === "string" && typeof detail === "string";
    if (!isValid) return [];
    const problem = { code: code as ProblemCode, subject, detail };
    const known = typeof remedy === "string" ? remedy : readAdvice(remedy);
    return [known === undefined ? problem : { ...problem, remedy: known }];
  });
}

/** An error with a known cause. Errors that wrap it keep it as their `cause`. */
export class ProblemError extends Error {
  override readonly name: string = "ProblemError";

  constructor(readonly problem: Problem, options?: ErrorOptions) {
    super(problemText(problem), options);
  }
}

/** Limits the search in a chain of causes, which may be a cycle. */
const MAX_CAUSES = 16;

/** Returns the problem of the first error that has one, among an error and its causes. */
export function problemIn(error: unknown): Problem | undefined {
  for (let depth = 0; error instanceof Error && depth < MAX_CAUSES; depth++) {
    if (error instanceof ProblemError) return error.problem;
    error = error.cause;
  }
  return undefined;
}

/** Returns `problem` as the cause of more problems, which are given like `ProblemType.explains`. */
export function explaining(problem: Problem, ...consequences: readonly string[]): Problem {
  return { ...problem, explains: [...problem.explains ?? [], ...consequences] };
}

/** What the node can repair, and the decision when it does. */
import { type Advice, advice, type Problem } from "$lib/problems/mod.ts";

/** Lost or damaged state that the node can rebuild. */
export interface Damage {
  /** What is damaged, such as `kube-flannel`. Repairs are counted for each subject. */
  readonly subject: string;
  readonly detail: string;
  /** What the repair does, as the end of the sentence "the node has …". */
  readonly done: string;
  /** The problems that follow from it, given like `ProblemType.explains`. */
  readonly explains: readonly string[];
  /** What the user can do when the node has given up. Without it, the advice is to wait. */
  readonly remedy?: Advice;
  /** How long it has to last before the repair, because it can be a part of normal work. */
  readonly delayMs: number;
  /** Its start on the monotonic clock. Default: when a search has first found its subject. */
  readonly sinceMs?: number;
  repair(signal: AbortSignal): Promise<void>;
}

/** What a search for damage can use. */
export interface Search {
  /** The current problems of the node. */
  readonly problems: readonly Problem[];
  /** The monotonic time. */
  readonly nowMs: number;
  readonly signal: AbortSignal;
  /** Repeats the search in a few seconds, instead of a minute. */
  repeatSoon(): void;
}

/** Looks for one kind of damage. If it throws, nothing of that kind is repaired. */
export type DamageFinder = (search: Search) => Promise<readonly Damage[]>;

/** The node repairs one thing at most so many times in this period, and reports that as long. */
export const REPAIR_LIMIT = { times: 3, periodMs: 3_600_000 } as const;

export type Decision = "repair" | "wait" | "onTrial" | "exhausted";

export interface Circumstances {
  readonly lastedMs: number;
  /** The number of repairs of the same subject within the period of `REPAIR_LIMIT`. */
  readonly repairs: number;
  /** A repair during a trial would hide the harm of its change. */
  readonly isOnTrial: boolean;
}

export function decide({ delayMs }: Damage, now: Circumstances): Decision {
  if (now.repairs >= REPAIR_LIMIT.times) return "exhausted";
  if (now.isOnTrial) return "onTrial";
  return now.lastedMs >= delayMs ? "repair" : "wait";
}

/** Returns the problem for damage that is still there. */
export function damageProblem(damage: Damage, decision: Decision): Problem {
  const { subject, detail, explains, remedy = advice("repair.wait") } = damage;
  const problem = { code: "node.damaged", subject, detail, explains } as const;
  if (decision !== "exhausted") return problem;
  const limit = `the node gave up after ${REPAIR_LIMIT.times} repairs in an hour`;
  return { ...problem, detail: `${detail}; ${limit}`, remedy };
}

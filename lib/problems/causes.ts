/** Finds the root causes among the problems of one node or of many. */
import { PROBLEM_TYPES, problemId, problemType } from "./problem.ts";
import { TIMEOUTS } from "./type.ts";

/** A problem on a node. Its code can be one of a newer release. */
export interface Observation {
  /** Absent if all problems are of one node. */
  readonly node?: string;
  readonly code: string;
  readonly subject: string;
  readonly detail?: string;
  /** The problems that this one explains: those that its type lists, and those that it adds. */
  readonly explains: readonly string[];
  /** Whether it has outlasted its grace period. */
  readonly isConfirmed: boolean;
}

/** A problem that no other one explains, and all that follow from it, the nearest first. */
export interface Cause<P> {
  readonly root: P;
  readonly consequences: readonly P[];
  /** Whether the problem or one of its consequences is confirmed. */
  readonly isConfirmed: boolean;
}

const CODES: readonly string[] = Object.keys(PROBLEM_TYPES);

/** Returns the root causes, the most important first. Each problem is in at least one of them. */
export function rootCauses<P extends Observation>(problems: readonly P[]): Cause<P>[] {
  const ranked = problems.toSorted((a, b) => rank(a) - rank(b));
  const isRoot = (one: P) => !ranked.some((other) => explains(other, one));
  const covered = new Set<P>();
  const causes: Cause<P>[] = [];
  // Problems that explain each other have no root, so the first of them becomes one.
  for (const root of [...ranked.filter(isRoot), ...ranked]) {
    if (covered.has(root)) continue;
    const reached = new Set([root]);
    for (const cause of reached) {
      covered.add(cause);
      for (const other of ranked) if (explains(cause, other)) reached.add(other);
    }
    const all = [...reached];
    causes.push({ root, consequences: all.slice(1), isConfirmed: all.some((p) => p.isConfirmed) });
  }
  const isMinor = ({ root, consequences }: Cause<P>) =>
    [root, ...consequences].every(({ code }) => problemType(code).isMinor);
  return causes.toSorted((a, b) =>
    Number(isMinor(a)) - Number(isMinor(b)) || Number(b.isConfirmed) - Number(a.isConfirmed)
  );
}

function rank({ code }: Observation): number {
  return CODES.includes(code) ? CODES.indexOf(code) : CODES.length;
}

function explains(cause: Observation, effect: Observation): boolean {
  if (cause === effect) return false;
  const names = [`cluster:${effect.code}`, `cluster:${problemId(effect)}`];
  if (cause.node === effect.node) names.push(effect.code, problemId(effect));
  if (names.some((name) => cause.explains.includes(name))) return true;
  return cause.node === effect.node && cause.explains.includes(TIMEOUTS) && isTimeout(effect);
}

/** How Go, gRPC and the runtime report a timeout. */
const TIMED_OUT = /timed? ?out|deadline/i;
/** An error that has an address as its target has needed no name server, or has had its answer. */
const AT_ADDRESS = /(\/\/|dial tcp |from )(\d+\.\d+\.\d+\.\d+|\[[\da-f:]+\])/;

/** A program that gives up before its resolver does reports only a timeout, under any code. */
function isTimeout({ code, detail = "" }: Observation): boolean {
  if (!problemType(code).callsRemoteHost) return false;
  return TIMED_OUT.test(detail) && !AT_ADDRESS.test(detail);
}

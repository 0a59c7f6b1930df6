/** The problems of a node as resources. Controllers put them; everything else only reads. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import {
  type Controller,
  type Input,
  isStateError,
  type Pass,
  shared,
  type StateReader,
} from "$lib/cosi/mod.ts";
import {
  type Problem,
  PROBLEM_TYPES,
  problemId,
  problemRemedy,
  type ProblemType,
  problemType,
} from "$lib/problems/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { define } from "./definition.ts";

/** A problem with its start on the monotonic clock, because the wall clock may be set meanwhile. */
export interface ProblemSpec extends Problem {
  readonly startedMs: number;
}

/** A problem that a node has now. */
export interface CurrentProblem extends Problem {
  /** `<code>/<subject>`. */
  readonly id: string;
  readonly type: ProblemType;
  /** The problems that this one explains: those that its type lists, and those that it adds. */
  readonly explains: readonly string[];
  /** Wall time of its start in milliseconds. */
  readonly sinceMs: number;
  readonly ageMs: number;
  /** Whether it has outlasted the grace period of its type. */
  readonly isConfirmed: boolean;
}

/** A controller declares `shared(ProblemResource)` and calls `putProblems()`. */
export const ProblemResource = define<ProblemSpec>({
  type: "Problems.v1alpha1.talos.dev",
  namespace: "runtime",
  printColumns: [{ name: "Since", jsonPath: "{.since}" }, {
    name: "Detail",
    jsonPath: "{.detail}",
  }],
  view(spec) {
    const { code, subject, detail, explains, ...rest } = current(spec, systemClock);
    const remedy = problemRemedy(spec);
    const since = new Date(rest.sinceMs).toISOString().replace(/\.\d+/, "");
    const { type: { summary }, isConfirmed: confirmed } = rest;
    return { code, subject, summary, detail, remedy, since, confirmed, explains };
  },
});

/** Maximum length of a detail, which may quote another program. */
const MAX_DETAIL_LENGTH = 1_000;

/** Returns a problem without logins, and with a detail of limited length. */
function forReaders(problem: Problem): Problem {
  const detail = hideSecrets(problem.detail).slice(0, MAX_DETAIL_LENGTH);
  return { ...problem, subject: hideSecrets(problem.subject), detail };
}

/**
 * Reports the problems that a pass has found. Those that an earlier pass has put keep their start
 * time, and those that this pass does not put end with it.
 */
export async function putProblems(
  pass: Pick<Pass, "find" | "put">,
  problems: Iterable<Problem>,
  clock: Pick<Clock, "monotonic"> = systemClock,
): Promise<void> {
  for (const problem of Array.from(problems, forReaders)) {
    const id = problemId(problem);
    const known = await pass.find(ProblemResource, id);
    // An event that happens again has the same ID, but another detail.
    const isRepeated = problemType(problem.code).isHistory && known?.detail !== problem.detail;
    const startedMs = known && !isRepeated ? known.startedMs : clock.monotonic();
    try {
      await pass.put(ProblemResource, id, { ...problem, startedMs });
    } catch (error) {
      // Another controller reports the same problem.
      if (!isStateError(error, "owner") && !isStateError(error, "conflict")) throw error;
    }
  }
}

/** Looks for problems that no event announces. */
export interface ProblemCheck {
  readonly name: string;
  /** A change of one of these inputs repeats the check at once. */
  readonly inputs: readonly Input[];
  /** Time until the next check in milliseconds, with and without problems. */
  readonly periodMs: { readonly failing: number; readonly healthy: number };
  find(pass: Pass, signal: AbortSignal): Promise<readonly Problem[]>;
  /**
   * While `find` waits for a late answer, returns the problem that its time limit would show. A
   * client cannot wait for that limit.
   */
  overdue?(): Problem | undefined;
}

/** Runs checks as controllers. They are rare at rest, so a client that asks repeats them. */
export class ProblemChecks {
  /** For each running check, a function that repeats it and resolves afterwards. */
  readonly #repeats = new Map<string, () => Promise<void>>();
  readonly #overdue: (() => Problem | undefined)[] = [];

  /** Returns a controller that repeats a check and reports what it finds. */
  controller({ name, inputs, periodMs, find, overdue }: ProblemCheck): Controller {
    if (overdue) this.#overdue.push(overdue);
    let next = Promise.withResolvers<void>();
    const repeats = this.#repeats;
    return {
      name,
      inputs,
      outputs: [shared(ProblemResource)],
      async run(rt) {
        repeats.set(name, () => (rt.wake(), next.promise));
        for await (const pass of rt.passes()) {
          const ended = next.resolve;
          next = Promise.withResolvers();
          const problems = await find(pass, rt.signal);
          await putProblems(pass, problems);
          if (problems.length > 0) pass.requeueAfter(periodMs.failing);
          else pass.pollAfter(periodMs.healthy);
          // The engine ends the problems that were not put only after the pass.
          setTimeout(ended, 0);
        }
      },
    };
  }

  /**
   * Returns `known`, and as new problems those of checks that wait for a late answer, and those in
   * `found` that are no resources yet.
   */
  withOverdue(known: readonly CurrentProblem[], found: readonly Problem[] = []): CurrentProblem[] {
    const all = [...known];
    for (const problem of [...this.#overdue.flatMap((overdue) => overdue() ?? []), ...found]) {
      const late = current(
        { ...forReaders(problem), startedMs: systemClock.monotonic() },
        systemClock,
      );
      if (!all.some(({ id }) => id === late.id)) all.push(late);
    }
    return all;
  }

  /** Repeats checks. Resolves when they have ended, which a failing one never does. */
  async repeat(names: readonly string[] = [...this.#repeats.keys()]): Promise<void> {
    await Promise.all(names.map((name) => this.#repeats.get(name)?.()));
  }
}

/**
 * Returns the problems of a node, sorted by ID. `unconfirmed` adds those in their grace period,
 * which may still end by themselves.
 */
export async function currentProblems(
  state: Pick<StateReader, "list">,
  { clock = systemClock, unconfirmed = false }: {
    readonly clock?: Pick<Clock, "monotonic" | "now">;
    readonly unconfirmed?: boolean;
  } = {},
): Promise<CurrentProblem[]> {
  return (await state.list(ProblemResource)).map(({ spec }) => current(spec, clock))
    .filter(({ isConfirmed }) => isConfirmed || unconfirmed);
}

function current(
  { startedMs, ...problem }: ProblemSpec,
  clock: Pick<Clock, "monotonic" | "now">,
): CurrentProblem {
  const type = PROBLEM_TYPES[problem.code];
  const ageMs = Math.max(0, clock.monotonic() - startedMs);
  const isConfirmed = ageMs >= type.graceMs;
  return {
    ...problem,
    explains: [...type.explains, ...problem.explains ?? []],
    id: problemId(problem),
    type,
    sinceMs: clock.now() - ageMs,
    ageMs,
    isConfirmed,
  };
}

/** Repairs the state that the node can rebuild, and reports each repair for an hour. */
import type { Clock } from "$lib/clock/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { currentProblems, type ProblemCheck, ProblemResource } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Damage, type DamageFinder, damageProblem, decide, REPAIR_LIMIT } from "./damage.ts";

export interface RepairDeps {
  readonly finders: readonly DamageFinder[];
  /** Whether the containerd of pods runs. Without it, there is nothing to repair. */
  readonly isRunning: () => boolean;
  readonly isOnTrial: () => Promise<boolean>;
  readonly clock: Pick<Clock, "monotonic">;
  readonly log: (line: string) => void;
}

/** One attempt. A failed one counts for the limit, but has no `report`. */
interface Repair {
  readonly subject: string;
  readonly atMs: number;
  readonly report?: string;
}

const PERIOD_MS = 60_000;
const SOON_MS = 5_000;
const CALLS_MS = 30_000;

export function repairCheck(deps: RepairDeps): ProblemCheck {
  let repairs: Repair[] = [];
  let firstSeenMs = new Map<string, number>();
  return {
    name: "problems.RepairController",
    inputs: [weak(ProblemResource)],
    periodMs: { failing: PERIOD_MS, healthy: PERIOD_MS },
    async find(pass, stopped) {
      const nowMs = deps.clock.monotonic();
      const search = {
        problems: await currentProblems(pass, { unconfirmed: true }),
        nowMs,
        signal: AbortSignal.any([stopped, AbortSignal.timeout(CALLS_MS)]),
        repeatSoon: () => pass.requeueAfter(SOON_MS),
      };
      // Other checks report a containerd or an API server that does not answer.
      const finders = deps.isRunning() ? deps.finders : [];
      const found = (await Promise.all(finders.map((find) => find(search).catch(() => [])))).flat();
      firstSeenMs = new Map(
        found.map((
          { subject, sinceMs },
        ) => [subject, sinceMs ?? firstSeenMs.get(subject) ?? nowMs]),
      );
      repairs = repairs.filter(({ atMs }) => nowMs - atMs < REPAIR_LIMIT.periodMs);
      const problems: Problem[] = [];
      for (const damage of found) {
        const earlier = repairs.filter(({ subject }) => subject === damage.subject).length;
        const decision = decide(damage, {
          lastedMs: nowMs - (firstSeenMs.get(damage.subject) ?? nowMs),
          repairs: earlier,
          isOnTrial: await deps.isOnTrial(),
        });
        if (decision !== "exhausted") search.repeatSoon();
        if (decision === "repair") {
          repairs.push(await attempt(damage, earlier, deps, search.signal));
          firstSeenMs.delete(damage.subject);
        } else if (decision !== "onTrial") problems.push(damageProblem(damage, decision));
      }
      return [...problems, ...reports(repairs)];
    },
  };
}

/** @param earlier the number of attempts for the same subject in the last hour */
async function attempt(
  damage: Damage,
  earlier: number,
  { clock, log }: RepairDeps,
  signal: AbortSignal,
): Promise<Repair> {
  const { subject, detail, done } = damage;
  const atMs = clock.monotonic();
  log(`repairing ${subject}: ${detail}`);
  try {
    await damage.repair(signal);
    const count = earlier === 0 ? "" : ` (repair ${earlier + 1} within an hour)`;
    return { subject, atMs, report: `${detail}, so the node ${done}${count}` };
  } catch (error) {
    log(`Cannot repair ${subject}: ${messageOf(error)}`);
    return { subject, atMs };
  }
}

/** Returns a problem for the last repair of each subject. */
function reports(repairs: readonly Repair[]): Problem[] {
  const last = new Map<string, Problem>();
  for (const { subject, report } of repairs) {
    if (report) last.set(subject, { code: "node.repaired", subject, detail: report });
  }
  return [...last.values()];
}

/** Finds what does not work at the end of a run or a restore, whether or not it has caused that. */
import { isSerious } from "$lib/diagnosis/mod.ts";
import { lossText } from "$lib/rollout/mod.ts";
import { hostOfNode, newProblems } from "$lib/rollout/state.ts";
import { type Observation, problemText, type Symptom } from "$lib/rollout/symptoms.ts";
import { hasUnavailableReplicas, workloadId } from "$lib/workloads/mod.ts";
import { callFault, ClusterCalls } from "./cluster.ts";
import { type Member, readStates } from "./state.ts";

/**
 * Reads the nodes and the workloads once.
 *
 * @throws only when the calls are aborted
 */
export async function observe(
  members: readonly Member[],
  checksWorkloads: boolean,
): Promise<Observation> {
  const readWorkloads = () =>
    new ClusterCalls(() => members).workloads({ reasons: true }).then(
      ({ workloads, skipped }) => ({ workloads, skipped }),
      (error) => ({ workloads: [], workloadsFault: callFault(error) }),
    );
  const [states, workloads] = await Promise.all([
    readStates(members),
    checksWorkloads ? readWorkloads() : { workloads: [] },
  ]);
  return { states, ...workloads };
}

/** Returns a line for each symptom, each serious problem, and each workload with a failed pod. */
export function brokenLines(now: Observation, symptoms: readonly Symptom[] = []): string[] {
  const problems = newProblems([], now.states).causes.filter(isSerious).map(problemText);
  const hostOf = (node: string) => hostOfNode(node, now.states);
  const named = symptoms.flatMap((symptom) => symptom.kind === "workload" ? [symptom.id] : []);
  const workloads = now.workloads
    .filter((workload) => hasUnavailableReplicas(workload) && !named.includes(workloadId(workload)))
    .filter(({ failing }) => failing.some(({ starting }) => !starting))
    .map((workload) => lossText({ workload, needed: workload.wanted }, hostOf));
  return [...new Set([...symptoms.map(({ text }) => text), ...problems, ...workloads])];
}

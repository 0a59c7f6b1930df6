/** Checks a new release on trial: node health, probes and DaemonSet pods. */
import type { ProbeName } from "$lib/config/mod.ts";
import type { HealthyParts, ProbeBaseline } from "../config/state.ts";
import type { ProbedMachine } from "../probes/context.ts";
import { ProbePod } from "../probes/pod.ts";
import { type Outcome, runProbes } from "../probes/table.ts";
import { healthyParts, missingFrom, type Regression } from "./health.ts";
import { type CheckedMachine, nodeHealth } from "./measure.ts";
import { failedProbe, probeBaseline, probeRegressions } from "./probing.ts";
import { afterReboot, checksWorkloads, measurePods, podRegressions } from "./user_pods.ts";
import { FAILING_PROBE } from "./verdict.ts";

type TriedMachine = CheckedMachine & ProbedMachine & { readonly log: (line: string) => void };

/**
 * The probes that depend on the kernel, containerd and the CNI plugins, which a release replaces.
 */
const PROBES: readonly ProbeName[] = ["podStart", "podNetwork", "service", "dns", "transport"];
/**
 * How long to wait for a pod that neither starts nor fails. An emulated machine can need a minute.
 */
const START_MS = 120_000;

async function probe(machine: TriedMachine, names: readonly ProbeName[], signal: AbortSignal) {
  await using pod = new ProbePod(machine);
  const errors: Regression[] = [];
  const onError = (name: string, error: unknown) => errors.push(failedProbe(name, error));
  const round = { names, isTrial: true, pod, startMs: START_MS, onError };
  return { outcomes: await runProbes(machine, round, signal), errors };
}

/** Returns what works before an upgrade. */
export async function releaseBaseline(
  machine: TriedMachine,
  signal: AbortSignal,
): Promise<HealthyParts> {
  const parts = await healthyParts(nodeHealth(machine), signal);
  if (parts.node === undefined) return parts;
  const { outcomes, errors } = await probe(machine, PROBES, signal);
  // Fail if the probes were interrupted, because an incomplete baseline would require too little.
  signal.throwIfAborted();
  const passed = outcomes.filter(({ problems }) => problems.length === 0);
  const failures = outcomes.flatMap(({ problems }) => problems.map(({ detail }) => detail));
  for (const text of [...failures, ...errors.map(({ text }) => text)]) {
    machine.log(`already failing before the upgrade, so the trial will ignore it: ${text}`);
  }
  machine.log(`the new release must pass these probes: ${listNames(passed) || "none"}`);
  const isChecked = checksWorkloads(machine.config.running.value?.config);
  const pods = isChecked ? await measurePods(machine, signal) : undefined;
  const userPods = pods && afterReboot(pods);
  signal.throwIfAborted();
  return { ...parts, userPods, ...passed.length > 0 && { probes: probeBaseline(passed) } };
}

/** Returns why a new release is not healthy yet. */
export async function releaseFaults(
  machine: TriedMachine,
  before: HealthyParts | undefined,
  signal: AbortSignal,
): Promise<string[]> {
  const faults = await missingFrom(nodeHealth(machine), before, signal);
  if (faults.length > 0) return faults;
  const failed = before?.probes ? await probeFaults(machine, before.probes, signal) : [];
  if (failed.length > 0) return failed;
  const lost = await podRegressions(machine, before?.userPods, signal);
  return lost.filter(({ id }) => id !== FAILING_PROBE).map(({ text }) => text);
}

async function probeFaults(machine: TriedMachine, before: ProbeBaseline, signal: AbortSignal) {
  const { failing } = before;
  const { outcomes, errors } = await probe(machine, PROBES.filter((one) => one in failing), signal);
  const found = [...probeRegressions(before, outcomes), ...errors];
  if (found.length === 0) {
    machine.log(`the release has passed these probes: ${listNames(outcomes) || "none applicable"}`);
  }
  return found.map(({ text }) => text);
}

function listNames(outcomes: readonly Outcome[]): string {
  return outcomes.map(({ name }) => name).join(", ");
}

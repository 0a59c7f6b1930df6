/** Measures what works in a cluster before a run, and decides what the run has to check. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { retry } from "$lib/clock/mod.ts";
import { hasRisk } from "$lib/config/mod.ts";
import { hasQuorum, isTalos, listedMembers } from "$lib/diagnosis/mod.ts";
import { requiredWorkloads, RUNNING_SECONDS, STABLE_SECONDS } from "$lib/rollout/mod.ts";
import { answers, type NodeState } from "$lib/rollout/state.ts";
import type { Baseline } from "$lib/rollout/symptoms.ts";
import {
  exemptHint,
  hasUnavailableReplicas,
  skippedText,
  skippedTextWithHint,
  type WorkloadList,
} from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { failureOf, type StatusName } from "../client/errors.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { type ConfigEdit, probesOfFields } from "./change.ts";
import { callFault, type ClusterCalls } from "./cluster.ts";
import { RECENT_SECONDS } from "./spread.ts";
import { type Member, POLL_MS, readStates } from "./state.ts";
import { probeDelayMs } from "./symptoms.ts";

/** Besides the control planes, this many workers run the probes. */
const PROBED_WORKERS = 3;
/** After an error with one of these statuses, another attempt to read the workloads can succeed. */
const TEMPORARY: readonly StatusName[] = ["Unavailable", "ResourceExhausted", "Aborted"];
const READ_ATTEMPTS = 5;

export const ONLY_TALOS_WARNING =
  "warning: your workloads will not be checked, because all control plane nodes run Talos";

/** How the checks of a run reach the cluster. */
export interface GateDeps {
  readonly members: () => readonly Member[];
  readonly cluster: ClusterCalls;
  readonly wait: WaitOptions;
  /** Reports why the rollout is waiting. An empty string means that the wait is over. */
  readonly waiting: (reason: string) => void;
  /** False with `--skip-workload-check`. */
  readonly checksWorkloads: boolean;
}

/** The planned changes of a run. */
export interface RunIntent {
  /** The new configurations by host, as far as they are known before the run. */
  readonly edits: ReadonlyMap<string, ConfigEdit>;
  /** Whether it also reboots nodes or replaces their programs, which any probe can show. */
  readonly isBroad: boolean;
  /** Whether it changes the version of Kubernetes. Those steps are not in `edits`. */
  readonly changesKubernetes?: boolean;
}

export interface Measurement {
  readonly baseline: Baseline;
  /** The hosts that run the probes before the run and at its end. */
  readonly probedHosts: readonly string[];
  /** Whether the run checks that the API server would still accept new pods. */
  readonly checksAdmission: boolean;
  /** How long after the last change the probes of the user's pods can still begin to fail. */
  readonly probeDelayMs: number;
  /** Whether a workload had unavailable replicas. */
  readonly hadUnavailableReplicas: boolean;
}

/**
 * Measures the cluster before the first step.
 *
 * @param states the states of the nodes, read a moment ago and without probes
 * @throws {Error} if Kubernetes works, but the workloads cannot be read
 */
export async function measure(
  deps: GateDeps,
  { edits, isBroad, changesKubernetes = false }: RunIntent,
  states: readonly NodeState[],
): Promise<Measurement> {
  const fields = [...edits.values()].flatMap((edit) => edit.fields);
  const hasSteps = fields.length > 0 || isBroad;
  // A run without steps checks what the recent changes can have broken.
  const checkedFields = hasSteps ? fields : recentFields(states);
  const needsProbes = isBroad || probesOfFields(checkedFields).length > 0;
  const hasKubernetes = states.some(({ listed }) => listed !== undefined);
  const probedHosts = needsProbes && hasKubernetes ? chooseHosts(states, [...edits.keys()]) : [];
  const checksAdmission = changesKubernetes || fields.some((field) => hasRisk(field, "admission"));

  // A worker can make the list of Nodes fail although Kubernetes is up.
  const mayHaveWorkloads = hasKubernetes || states.some(hasQuorum);
  const needsWorkloads = deps.checksWorkloads && mayHaveWorkloads && hasSteps;
  const [probedStates, workloads] = await Promise.all([
    probedHosts.length > 0 ? readStates(deps.members(), probedHosts) : states,
    needsWorkloads ? readWorkloads(deps, { hasKubernetes, checksAdmission }) : [],
  ]);

  // A workload with a recent restart is exempt, unless an earlier attempt at this very change can
  // have caused the restart.
  const isRetry = workloads.some(hasRecentRestart) && await wasTried(deps.members(), edits);
  const required = requiredWorkloads(workloads, isRetry ? RUNNING_SECONDS : STABLE_SECONDS);
  const addOns = states.flatMap(({ answer }) => answer?.state?.addons ?? []);
  return {
    baseline: { states: probedStates, workloads: required },
    probedHosts,
    checksAdmission,
    probeDelayMs: needsProbes && required.length > 0 ? probeDelayMs(workloads, addOns) : 0,
    hadUnavailableReplicas: workloads.some(hasUnavailableReplicas),
  };
}

/** Returns the fields that nodes have changed in the last minutes. */
function recentFields(states: readonly NodeState[]): string[] {
  return states.flatMap(({ answer }) => answer?.changes ?? [])
    .filter(({ age }) => age && durationMs(age) < RECENT_SECONDS * 1_000)
    .flatMap(({ fields }) => fields);
}

/** Returns the control planes and a few workers, preferably of those that the run changes. */
export function chooseHosts(
  states: readonly NodeState[],
  changedHosts: readonly string[],
): string[] {
  const running = states.filter((state) => answers(state) && !isTalos(state));
  const controlPlanes = running.filter(({ isControlPlane }) => isControlPlane);
  const workers = running.filter(({ isControlPlane }) => !isControlPlane);
  const changed = workers.filter(({ name }) => changedHosts.includes(name));
  const unchanged = workers.filter(({ name }) => !changedHosts.includes(name));
  const chosenWorkers = [...changed, ...unchanged].slice(0, PROBED_WORKERS);
  return [...controlPlanes, ...chosenWorkers].map(({ name }) => name);
}

/**
 * Returns no workloads if Kubernetes is down, because the run may be the repair.
 *
 * @throws {Error} if Kubernetes works, but some of them cannot be read
 */
async function readWorkloads(
  { members, cluster, wait: { signal, say } }: GateDeps,
  { hasKubernetes, checksAdmission }: { hasKubernetes: boolean; checksAdmission: boolean },
): Promise<Workload[]> {
  if (cluster.hasOnlyTalos) {
    say(ONLY_TALOS_WARNING);
    return [];
  }
  const request = { restarts: true, probes: true, admission: checksAdmission };
  let list: WorkloadList;
  try {
    list = await retry(() => cluster.workloads(request), {
      isRetriable: (error) => hasKubernetes && isTemporary(error),
      times: READ_ATTEMPTS,
      pauseMs: POLL_MS,
      signal,
    });
  } catch (error) {
    signal.throwIfAborted();
    // A control plane gives this status only if its API server is ready.
    const isApiServerReady = failureOf("", error).status === "Aborted";
    if (isApiServerReady || hasKubernetes && await listsNodes(members())) {
      throw new Error(
        `Cannot check your workloads: ${callFault(error)}; to skip this check, ` +
          `add --skip-workload-check; ${exemptHint()}`,
      );
    }
    say("warning: your workloads will not be checked, because Kubernetes is not responding");
    return [];
  }
  const incomplete = list.skipped.find(({ incomplete }) => incomplete);
  if (incomplete) {
    throw new Error(
      `Cannot check all of your workloads: ${skippedTextWithHint(incomplete)}; ` +
        "to skip this check, add --skip-workload-check",
    );
  }
  for (const object of list.skipped) say(`warning: not fully checked: ${skippedText(object)}`);
  return list.workloads;
}

function isTemporary(error: unknown): boolean {
  const { status } = failureOf("", error);
  return status !== undefined && TEMPORARY.includes(status);
}

/** Whether Kubernetes lists its Nodes for any control plane. */
async function listsNodes(members: readonly Member[]): Promise<boolean> {
  return listedMembers(await readStates(members)) !== undefined;
}

function hasRecentRestart({ restartAgeSeconds = Infinity }: Workload): boolean {
  return restartAgeSeconds < STABLE_SECONDS;
}

/** Whether the first node of the run has had its new configuration in the last minutes. */
async function wasTried(members: readonly Member[], edits: RunIntent["edits"]): Promise<boolean> {
  const firstEdited = [...edits].find(([, { fields }]) => fields.length > 0);
  const [host, edit] = firstEdited ?? [];
  const member = members.find(({ name }) => name === host);
  if (!member || !edit) return false;
  const history = await readChanges(member.client()).catch(() => []);
  const isRecent = ({ time = "" }) => Date.now() - Date.parse(time) < RECENT_SECONDS * 1_000;
  for (const { number } of history.filter(isRecent)) {
    const [answer] = await member.client()
      .unary(ConfigurationService.method.read, { change: number }).catch(() => []);
    if (new TextDecoder().decode(answer?.message.data) === edit.after) return true;
  }
  return false;
}

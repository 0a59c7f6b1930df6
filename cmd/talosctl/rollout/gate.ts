/** Measures a cluster before a run, and waits after each step until it works as it did then. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import { pollUntil, retry, systemClock } from "$lib/clock/mod.ts";
import { hasQuorum } from "$lib/diagnosis/etcd_clusters.ts";
import { listedMembers } from "$lib/diagnosis/evidence.ts";
import { requiredWorkloads, RUNNING_SECONDS, STABLE_SECONDS } from "$lib/rollout/mod.ts";
import { answers, newProblems, type NodeState } from "$lib/rollout/state.ts";
import {
  type Baseline,
  type CheckScope,
  findSymptoms,
  type Observation,
  type Symptom,
} from "$lib/rollout/symptoms.ts";
import { formatDuration, logChanges } from "$lib/text/mod.ts";
import { exemptHint, hasUnavailableReplicas, skippedText } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { failureOf } from "../client/errors.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { type ConfigEdit, probesOfFields } from "./change.ts";
import { callFault, type ClusterCalls } from "./cluster.ts";
import {
  earlierChanges,
  type EarlierHarm,
  earlierHarm,
  type Intent,
  type KeptChange,
  lastKept,
  RECENT_SECONDS,
} from "./spread.ts";
import { type Member, readStates } from "./state.ts";
import { probeDelayMs, symptomError, type SymptomTimes, track } from "./symptoms.ts";

export const POLL_MS = 2_000;
const MAX_PAUSE_MS = 20_000;
/** Besides the control planes, this many workers run the probes. */
const PROBED_WORKERS = 3;
/** The harm of an earlier run has to last this long to stop the next one. */
const EARLIER_HARM_MS = 30_000;
/** The fields that can make the API server refuse the pods of a workload. */
const OF_ADMISSION = /^cluster\.(apiServer|extraManifests|inlineManifests)\b/;

/** The planned changes of a run. */
export interface RunIntent {
  /** The new configurations by host, as far as they are known before the run. */
  readonly edits: ReadonlyMap<string, ConfigEdit>;
  /** Whether it also reboots nodes or replaces their programs, which any probe can show. */
  readonly isBroad: boolean;
}

export class Gate {
  baseline: Baseline = { states: [], workloads: [] };
  /** How long after the last change its harm to the user's pods can still show. */
  probeDelayMs = 0;
  /** The hosts that run the probes before the run and at its end. */
  #probed: readonly string[] = [];
  #checksAdmission = false;
  /** Whether a workload lacked pods before the run. */
  #lacksPods = false;

  constructor(
    readonly members: () => readonly Member[],
    readonly cluster: ClusterCalls,
    readonly wait: WaitOptions,
    readonly checksWorkloads: boolean,
  ) {}

  /**
   * Takes the baseline. `known` are states that were read just before.
   *
   * @throws {Error} if the workloads cannot be measured
   */
  async measure({ edits, isBroad }: RunIntent, known?: readonly NodeState[]): Promise<void> {
    const states = known ?? await readStates(this.members());
    const fields = [...edits.values()].flatMap((edit) => edit.fields);
    const isIdle = fields.length === 0 && !isBroad;
    const checkedFields = isIdle ? recentFields(states) : fields;
    const hasProbes = isBroad || probesOfFields(checkedFields).length > 0;
    const hasKubernetes = states.some(({ listed }) => listed !== undefined);
    this.#probed = hasProbes && hasKubernetes ? probedHosts(states, [...edits.keys()]) : [];
    this.#checksAdmission = fields.some((field) => OF_ADMISSION.test(field));
    // A worker can make the list of Nodes fail although Kubernetes is up.
    const mayHaveWorkloads = hasKubernetes || states.some(hasQuorum);
    const needsWorkloads = this.checksWorkloads && mayHaveWorkloads && !isIdle;
    const [probed, workloads] = await Promise.all([
      this.#probed.length > 0 ? readStates(this.members(), this.#probed) : states,
      needsWorkloads ? this.#firstWorkloads(hasKubernetes) : [],
    ]);
    const isExcused = ({ restartAgeSeconds = Infinity }: Workload) =>
      restartAgeSeconds < STABLE_SECONDS;
    // The last attempt at the same change can have made pods restart, which does not excuse them.
    const isRetry = workloads.some(isExcused) && await this.#wasTried(edits);
    const required = requiredWorkloads(workloads, isRetry ? RUNNING_SECONDS : STABLE_SECONDS);
    this.baseline = { states: probed, workloads: required };
    const addOns = states.flatMap(({ answer }) => answer?.state?.addons ?? []);
    this.probeDelayMs = hasProbes && required.length > 0 ? probeDelayMs(workloads, addOns) : 0;
    this.#lacksPods = workloads.some(hasUnavailableReplicas);
  }

  /**
   * Returns the workloads before the run. It returns none if Kubernetes is down, because the run
   * may be the repair.
   *
   * @throws {Error} if Kubernetes works, but they cannot be read
   */
  async #firstWorkloads(hasKubernetes: boolean): Promise<Workload[]> {
    const request = { restarts: true, admission: this.#checksAdmission };
    const { signal, say } = this.wait;
    const statusOf = (error: unknown) => failureOf("", error).status ?? "";
    const isRetriable = (error: unknown) =>
      hasKubernetes && ["Unavailable", "ResourceExhausted", "Aborted"].includes(statusOf(error));
    try {
      const attempts = { isRetriable, times: 5, pauseMs: POLL_MS, signal };
      const { workloads, skipped } = await retry(() => this.cluster.workloads(request), attempts);
      for (const object of skipped) say(`warning: not fully checked: ${skippedText(object)}`);
      return workloads;
    } catch (error) {
      signal.throwIfAborted();
      // A control plane gives this status if its API server is ready.
      const isUp = statusOf(error) === "Aborted" ||
        hasKubernetes && listedMembers(await readStates(this.members())) !== undefined;
      if (isUp) {
        throw new Error(
          `Cannot measure your workloads: ${callFault(error)}; to run without this check, add ` +
            `--skip-workload-check; ${exemptHint()}`,
        );
      }
      say("warning: this run does not check your workloads, because Kubernetes does not answer");
      return [];
    }
  }

  /** Whether the first node of the run has had its new configuration in the last minutes. */
  async #wasTried(edits: RunIntent["edits"]): Promise<boolean> {
    const [host, edit] = [...edits].find(([, { fields }]) => fields.length > 0) ?? [];
    const member = this.members().find(({ name }) => name === host);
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

  /** Returns the changes that an earlier run of the same command may have left on other nodes. */
  async earlierChanges(intent: Intent): Promise<KeptChange[]> {
    const kept = await Promise.all(
      this.members().map(async ({ name, client }) => {
        const history = await readChanges(client()).catch(() => []);
        return lastKept(name, history, Date.now()) ?? [];
      }),
    );
    return earlierChanges(kept.flat(), intent);
  }

  /** Returns lasting harm that the changes of an earlier run can have done. */
  async earlierHarm(intent: Intent): Promise<EarlierHarm | undefined> {
    let { states } = this.baseline;
    if (newProblems([], states).causes.length === 0 && !this.#lacksPods) return undefined;
    const changes = await this.earlierChanges(intent);
    if (changes.length === 0) return undefined;
    const { signal } = this.wait;
    const report = logChanges(this.wait.say);
    const endMs = performance.now() + EARLIER_HARM_MS;
    for (;;) {
      const workloads = this.#lacksPods
        ? await this.cluster.workloads({ reasons: true }).then(
          ({ workloads }) => workloads,
          () => [],
        )
        : [];
      const harm = earlierHarm(changes, newProblems([], states).causes, workloads);
      if (!harm) return undefined;
      // A problem that is not confirmed yet is so after its grace period, or has ended.
      if (harm.isConfirmed && performance.now() >= endMs) return harm;
      report(`waiting to see whether this lasts: ${harm.text}`);
      await systemClock.sleep(POLL_MS, signal);
      states = await readStates(this.members());
      this.baseline = { ...this.baseline, states };
    }
  }

  /**
   * Waits until the cluster works as it did before the run.
   *
   * @param options.isFinal whether to run the probes, and to look for pods that keep restarting
   * @param options.notBeforeMs the monotonic time until which harm can still begin to show
   * @throws {Error} with the symptom that has lasted too long
   */
  async verify(
    scope: CheckScope,
    say: WaitOptions["say"],
    { isFinal = false, notBeforeMs = 0 } = {},
  ): Promise<void> {
    const { timeoutMs, signal } = this.wait;
    const report = logChanges(say);
    let times: SymptomTimes = new Map();
    let symptoms: readonly Symptom[] = [];
    let needsProbes = isFinal;
    let pauseMs = POLL_MS;
    const works = async () => {
      const askedMs = performance.now();
      const now = await this.#observe(needsProbes, isFinal);
      // Poll slow nodes less often. Each request makes a node repeat its checks, and it needs time
      // to recover from that.
      const busyMs = needsProbes ? 0 : 2 * (performance.now() - askedMs);
      pauseMs = Math.min(Math.max(POLL_MS, busyMs), MAX_PAUSE_MS);
      symptoms = findSymptoms(this.baseline, now, scope);
      // A node runs no probe while it starts, and repeats by itself those that have failed.
      needsProbes &&= now.states.some((one) => this.#isStarting(one));
      const tracked = track(times, symptoms, performance.now());
      times = tracked.times;
      if (tracked.overdue) throw symptomError("since this change", tracked.overdue);
      // The progress line of a step already begins with its host.
      const known = isFinal ? "" : `${scope.hosts.join()}: `;
      const text = symptoms[0]?.text;
      if (text) report(`waiting: ${text.startsWith(known) ? text.slice(known.length) : text}`);
      return symptoms.length === 0 && askedMs >= notBeforeMs;
    };
    if (await pollUntil(works, { pauseMs: () => pauseMs, limitMs: timeoutMs, signal })) return;
    if (symptoms[0]) throw symptomError(`after ${formatDuration(timeoutMs)}`, symptoms[0]);
  }

  #isStarting({ name, listed, machine }: NodeState): boolean {
    const was = this.baseline.states.find((one) => one.name === name);
    const wasReady = !!was?.listed?.ready && !!was.machine?.status?.ready;
    return this.#probed.includes(name) && wasReady && !(listed?.ready && machine?.status?.ready);
  }

  async #observe(runsProbes: boolean, isFinal: boolean): Promise<Observation> {
    const request = {
      reasons: true,
      restarts: isFinal,
      admission: isFinal && this.#checksAdmission,
    };
    // The probes come first, because the workloads would be out of date after them.
    const probed = runsProbes ? await readStates(this.members(), this.#probed) : undefined;
    const [states, read] = await Promise.all([
      probed ?? readStates(this.members()),
      this.baseline.workloads.length === 0
        ? { workloads: [] }
        : this.cluster.workloads(request).then(
          ({ workloads }) => ({ workloads }),
          (error) => ({ workloads: [], workloadsFault: callFault(error) }),
        ),
    ]);
    return { states, ...read };
  }
}

/** Returns the fields that nodes have changed in the last minutes. */
function recentFields(states: readonly NodeState[]): string[] {
  return states.flatMap(({ answer }) => answer?.changes ?? [])
    .filter(({ age }) => age && durationMs(age) < RECENT_SECONDS * 1_000)
    .flatMap(({ fields }) => fields);
}

/** Returns the control planes and a few workers, preferably of those that the run changes. */
function probedHosts(states: readonly NodeState[], changed: readonly string[]): string[] {
  const isChanged = ({ name }: NodeState) => Number(changed.includes(name));
  const running = states.filter(answers);
  const workers = running.filter(({ isControlPlane }) => !isControlPlane)
    .sort((a, b) => isChanged(b) - isChanged(a)).slice(0, PROBED_WORKERS);
  return [...running.filter(({ isControlPlane }) => isControlPlane), ...workers]
    .map(({ name }) => name);
}

/** Decides the outcome of a configuration trial by running health checks on the node. */
import { pollUntil, systemClock, unlessAborted } from "$lib/clock/mod.ts";
import { isControlPlane, type PlannedChange } from "$lib/config/mod.ts";
import {
  ConfigChange,
  type CurrentProblem,
  currentProblems,
  type ProblemChecks,
} from "$lib/resources/mod.ts";
import { STABLE_SECONDS } from "$lib/rollout/mod.ts";
import { limitItems } from "$lib/text/mod.ts";
import type { HealthyParts, Trial } from "../config/state.ts";
import { ownNodeName } from "../identity/names.ts";
import {
  type ElectedComponent,
  readLeaderLease,
  standbyWarnings,
} from "../kubernetes/control_plane/leaders.ts";
import type { AddonHost } from "../kubernetes/manifests/host.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import { readsStaticPods } from "../probes/pod.ts";
import type { Settings } from "../settings/setting.ts";
import { covers, joined, joinedPods, limited } from "./baseline.ts";
import { lockedOut } from "./connections.ts";
import { findRegressions, type HealthDeps, type Regression, rollbackCause } from "./health.ts";
import { ManifestEffect } from "./manifest_effect.ts";
import {
  endpointOf,
  type MeasuredMachine,
  measureHealth,
  measureNode,
  nodeHealth,
} from "./measure.ts";
import { probesFor, Probing } from "./probing.ts";
import { afterReboot, checksWorkloads, podRegressions } from "./user_pods.ts";
import { PENDING, type TrialWait, untilVerdict, type Verdict } from "./verdict.ts";
import type { BaselineOptions, Judge } from "./watch.ts";

/** How long to wait for the controllers to pass a change on. Some also wait for other machines. */
const CONTROLLERS_MS = 10_000;
/** Timeouts for the API calls in one check, and for the whole check. */
const CHECK_MS = { calls: 10_000, all: 20_000 } as const;
/** Maximum number of changed fields that a message names. */
const MAX_NAMED = 3;
const PROBLEMS_MS = 3_000;
const POLL_MS = 100;
/** For this long after a change, a failing probe may still be recovering from that change. */
const SETTLE_MS = 75_000;
/** How long a new static pod needs to start and, if it is broken, exit. */
const STATIC_PODS_MS = 4_000;
/**
 * How long the kubelet can take to report a resource shortage. It checks its eviction thresholds
 * every 10 seconds, updates the Node every 10 seconds, and may lack statistics for its first check.
 */
const EVICTION_MS = 30_000;
/**
 * For this long after a rollback, the baseline of the next change includes what worked before the
 * change that was rolled back.
 */
const RECOVERY_MS = 180_000;

type JudgedMachine = MeasuredMachine & AddonHost & {
  readonly log: (line: string) => void;
  readonly settings: Pick<Settings, "pending">;
  readonly checks: Pick<ProblemChecks, "repeat">;
};

/** Measures the node before a change of its configuration, and judges the trial after it. */
export class ConfigJudge implements Judge {
  readonly #health: HealthDeps;
  readonly #probing: Probing;
  readonly #manifests: ManifestEffect;
  /**
   * The last rolled-back change's baseline. Components and pods need time to recover, and a
   * baseline measured meanwhile would be so weak that the same change would pass on a retry.
   */
  #undone: { readonly baseline: HealthyParts; readonly atMs: number } | undefined;

  /** @param totalMs limits each trial */
  constructor(readonly machine: JudgedMachine, readonly totalMs: number) {
    this.#health = nodeHealth(machine);
    this.#probing = new Probing(machine);
    this.#manifests = new ManifestEffect(machine);
  }

  async baseline(plan: readonly PlannedChange[], options: BaselineOptions): Promise<HealthyParts> {
    const covering = probesFor(plan);
    const undone = this.#undoneWithin(RECOVERY_MS);
    const known = options.earlier ?? (undone && limited(undone, covering));
    let settleMs = options.earlier ? 0 : await this.#settleMs();
    if (known?.node !== undefined && !covers(known, plan)) {
      settleMs = await this.#waitForRecovery(known);
    }
    await this.#manifests.measure(plan, options.earlier !== undefined);
    const [probes, early] = await Promise.all([
      this.#probing.baseline(covering, settleMs),
      measureHealth(this.#health),
    ]);
    // Probes take time, so measure again after them. If none could run, don't wait a second time
    // for an API server that is down.
    const health = probes.measured?.length ? measureHealth(this.#health) : Promise.resolve(early);
    const now = await measureNode(this.machine, health, plan, options.client);
    const baseline = joined({ ...now, probes }, known);
    if (options.skipWorkloadCheck) return { ...baseline, userPods: undefined };
    // The last trial may have caused these pods' restarts, so the restarts don't exempt them.
    const fromUndoneTrial = now.userPods && this.#undoneWithin(STABLE_SECONDS * 1_000)?.userPods;
    return { ...baseline, userPods: joinedPods(baseline.userPods, fromUndoneTrial) };
  }

  async verdict(
    { baseline, afterBoot }: Trial,
    onWait: (wait: TrialWait) => void,
    signal: AbortSignal,
  ): Promise<Verdict> {
    const { machine, totalMs } = this;
    const isChecked = checksWorkloads(machine.config.running.value?.config);
    const all = isChecked ? baseline.userPods : undefined;
    const userPods = all && afterBoot ? afterReboot(all) : all;
    await using probes = this.#probing.begin(baseline.probes, afterBoot);
    await this.#waitForControllers(baseline, signal);
    // Each step runs only if those before it have passed. Probes start pods, and would only repeat
    // what the node's health checks found.
    const check = async () => {
      const found = await this.#checkNode(baseline);
      if (found.length > 0) {
        probes.reset();
        return found;
      }
      const blocked = await this.#manifests.regressions(baseline, signal);
      if (blocked.length > 0) return blocked;
      const failed = await probes.regressions(signal);
      if (failed.length > 0) return failed;
      const calls = AbortSignal.any([signal, AbortSignal.timeout(CHECK_MS.calls)]);
      return await podRegressions(machine, userPods, calls);
    };
    const staticPodsMs = baseline.probes?.failing["staticPods"] ? STATIC_PODS_MS : 0;
    const evictionMs = baseline.risksEviction ? EVICTION_MS : 0;
    const verdict = await untilVerdict({ check, onWait, clock: systemClock }, {
      totalMs,
      afterBoot,
      changesNetwork: Object.keys(baseline.hosts ?? {}).length > 0,
      risksEndpoint: baseline.risksEndpoint || baseline.endpoint !== endpointOf(machine),
      probeMs: baseline.probes?.slowestMs,
      // After a boot, a pod is ready only once its probes have passed.
      watchMs: Math.max(staticPodsMs, evictionMs, afterBoot ? 0 : userPods?.watchMs ?? 0),
    }, signal);
    this.#undone = undefined;
    if (verdict.cause === undefined) {
      const warnings = [
        verdict.warning ?? this.#probePodWarning(baseline),
        ...await this.#standbyWarnings(baseline, signal),
      ];
      return { cause: undefined, warning: warnings.filter(Boolean).join("; ") || undefined };
    }
    this.#undone = { baseline, atMs: systemClock.monotonic() };
    // Add the new problems to the cause. They have details, such as a flag that was refused.
    await this.#refreshProblems();
    const added = (await currentProblems(machine.runtime.state, { unconfirmed: true }))
      .filter(({ id, type }) => type.failsTrial && !baseline.problems?.includes(id));
    return { ...verdict, cause: fullCause(verdict, added, baseline.fields) };
  }

  /** Times out, so that a configuration that keeps apid from starting is still rolled back. */
  untilApiIsUp(): Promise<void> {
    return this.machine.services.waitUp(["apid"], { timeoutMs: this.totalMs }).catch(() => {});
  }

  #probePodWarning({ probes }: HealthyParts): string | undefined {
    const running = this.machine.config.running.value?.config;
    if (!running || readsStaticPods(running) || !probes?.measured?.includes("podStart")) return;
    return "the trial could not check that pods work, because the kubelet ignores the test pod " +
      "when pod-manifest-path is set in machine.kubelet.extraArgs";
  }

  /** The probes pass with the leader's settings, even if a standby's settings are broken. */
  async #standbyWarnings(baseline: HealthyParts, signal: AbortSignal): Promise<string[]> {
    const running = this.machine.config.running.value?.config;
    // Without a Ready Node, the trial has already warned that it doesn't check pods.
    if (!running || !isControlPlane(running) || baseline.node === undefined) return [];
    const readLease = async (component: ElectedComponent) => {
      using own = await ownKube(this.machine);
      return await readLeaderLease(own.kube, component, signal);
    };
    return await standbyWarnings(baseline.elected ?? [], Deno.hostname(), readLease);
  }

  #undoneWithin(ms: number): HealthyParts | undefined {
    const isRecent = this.#undone && systemClock.monotonic() - this.#undone.atMs < ms;
    return isRecent ? this.#undone?.baseline : undefined;
  }

  /** Returns how long the probes may still be recovering from the last change. */
  async #settleMs(): Promise<number> {
    const changes = await this.machine.runtime.state.list(ConfigChange);
    const times = changes.map(({ spec }) => Date.parse(spec.time ?? "")).filter(Number.isFinite);
    return SETTLE_MS - Math.abs(systemClock.now() - Math.max(0, ...times));
  }

  /** Runs every check except the probes and the user's pods. */
  async #checkNode(baseline: HealthyParts): Promise<readonly Regression[]> {
    const isPending = this.machine.settings.pending().length > 0;
    const running = this.machine.config.running.value?.config;
    const refused = running ? lockedOut(running, baseline.connections ?? []) : [];
    if (refused.length > 0) return refused;
    // The change may rename the node. The old Node stays Ready for a while.
    const renamed = baseline.node !== undefined && running ? { node: ownNodeName(running) } : {};
    const moved = baseline.endpoint === endpointOf(this.machine) ? {} : { isEndpointDown: false };
    const calls = AbortSignal.timeout(CHECK_MS.calls);
    const work = findRegressions(this.#health, { ...baseline, ...renamed, ...moved }, calls);
    const found = await unlessAborted(work, AbortSignal.timeout(CHECK_MS.all))
      .catch((error): Regression[] => [{ layer: "service", id: "checks", text: `${error}` }]);
    // Only problems remain, and they may already be resolved, so refresh them.
    if (found[0]?.layer === "problem") await this.#refreshProblems();
    // A pending setting may be waiting for the network or a service, whose regressions say more.
    if (found.length > 0 || !isPending) return found;
    const text = `not applied yet: ${this.machine.settings.pending().join(", ")}`;
    return [{ layer: "setting", id: PENDING, text, progress: "the node is applying the change" }];
  }

  #refreshProblems(): Promise<void> {
    return unlessAborted(this.machine.checks.repeat(), AbortSignal.timeout(PROBLEMS_MS))
      .catch(() => {});
  }

  /**
   * Waits until the controllers are idle. A static pod gets its new version only at the end of a
   * chain of controllers, and an earlier check would see the old pod.
   */
  async #waitForControllers({ programs }: HealthyParts, signal?: AbortSignal): Promise<void> {
    const limitMs = programs?.some((name) => name !== "kubelet") ? CONTROLLERS_MS : 0;
    for (let ms = 0; ms < limitMs && !signal?.aborted; ms += POLL_MS) {
      await systemClock.sleep(POLL_MS, signal);
      if (this.machine.runtime.controllers.idle) break;
    }
  }

  /**
   * Waits until the node works again, because nothing can be measured while the previous change or
   * its rollback restarts Kubernetes. Returns the milliseconds that are left for the probes to
   * recover.
   */
  async #waitForRecovery(known: HealthyParts): Promise<number> {
    const endMs = systemClock.monotonic() + SETTLE_MS;
    const leftMs = () => endMs - systemClock.monotonic();
    await this.#waitForControllers(known);
    // Other hosts are not checked, because the client of the previous change may have left.
    const works = async () => (await this.#checkNode({ ...known, hosts: {} })).length === 0;
    await pollUntil(works, { pauseMs: 1_000, limitMs: leftMs() });
    return leftMs();
  }
}

/**
 * Returns the cause of a rollback: the regressions, up to two new problems, and the changed fields.
 * A problem replaces a regression that says the same.
 */
export function fullCause(
  { cause = "", findings }: Verdict,
  added: readonly CurrentProblem[],
  fields: readonly string[] = [],
): string {
  const named = added.filter((one) => !cause.includes(rollbackCause(one))).slice(0, 2);
  const isReplaced = ({ id }: Regression) =>
    named.some(({ type, subject }) => subject === id || type.area === id);
  const own = findings?.filter((one) => !isReplaced(one)).map(({ text }) => text) ?? [cause];
  const changed = limitItems(fields, MAX_NAMED).join(", ");
  return [...own, ...named.map(rollbackCause), ...changed ? [`changed: ${changed}`] : []].join(
    "; ",
  );
}

/** Changes nodes one at a time, and stops at the first new problem on any node. */
import { pollUntil } from "$lib/clock/mod.ts";
import { formatDuration, logChanges } from "$lib/text/mod.ts";
import { diagnosisLines } from "../output/diagnosis.ts";
import { type WaitOptions, waitUntil } from "../nodes/upgrade_wait.ts";
import { ClusterLock } from "./lock.ts";
import { type Member, newProblems, type NodeState, readStates, turnFault, unmet } from "./state.ts";
import { hasQuorum } from "../output/etcd_clusters.ts";

/** How long to wait for a node that an earlier, interrupted run may have rebooted. */
export const RETURN_MS = 3 * 60_000;
/**
 * How long a new problem may last before it stops the run. Some are brief: pods of other nodes exit
 * once when etcd elects a leader.
 */
const PATIENCE_MS = 90_000;
export const POLL_MS = 2_000;
const MAX_PAUSE_MS = 20_000;

type Say = WaitOptions["say"];

export class Rollout implements AsyncDisposable {
  /** The states of the nodes before the run. The problems that they already had do not stop it. */
  before: readonly NodeState[] = [];
  readonly #lock: ClusterLock;
  readonly #warn: Say;

  constructor(readonly members: () => readonly Member[], readonly wait: WaitOptions) {
    this.#lock = new ClusterLock(() =>
      members().filter(({ isControlPlane }) => isControlPlane).map((one) => one.client())
    );
    this.#warn = logChanges(wait.say);
  }

  /**
   * Waits until no other run has the lock, and takes it. Without etcd there is no lock, and the run
   * continues, because it may be the repair.
   */
  async lock(): Promise<void> {
    await waitUntil("the end of the other run", async () => {
      const holder = await this.#lock.take() ?? this.#lock.name;
      if (holder !== this.#lock.name) {
        return `waiting for the lock of the cluster: ${holder} has it`;
      }
    }, this.wait);
  }

  /**
   * Waits until a node may be changed.
   *
   * @param stops whether the change stops the node's etcd member, if it has one
   */
  async awaitTurn(name: string, stops: boolean, say: Say): Promise<void> {
    if (this.members().some((one) => one.name === name && one.isControlPlane)) {
      await waitUntil(
        "that the other control planes work",
        async () => turnFault(name, stops, await readStates(this.members())),
        { ...this.wait, timeoutMs: Math.min(this.wait.timeoutMs, RETURN_MS), say },
      );
    }
    const holder = await this.#lock.take();
    this.wait.signal.throwIfAborted();
    if (holder === this.#lock.name) return;
    if (holder) throw new Error(`Cannot continue: ${holder} has taken the lock of the cluster`);
    if (this.before.some(hasQuorum)) {
      this.#warn("warning: no control plane grants the lock of the cluster; start no second run");
    }
  }

  /**
   * Waits until a node works as before, and no node has a new problem.
   *
   * @param isNew whether the node is new. It must then meet all conditions, and gets the whole
   * timeout for that.
   * @throws {Error} with the causes
   */
  async verify(name: string, say: Say, isNew = false): Promise<void> {
    const { timeoutMs, signal } = this.wait;
    const report = logChanges(say);
    let reason = "";
    let details: string[] = [];
    let cleanAtMs = performance.now();
    let pauseMs = POLL_MS;
    const isWell = await pollUntil(async () => {
      const askedMs = performance.now();
      const now = await readStates(this.members());
      // Poll slow nodes less often. Each request makes a node repeat its checks, and it needs time
      // to recover from that.
      pauseMs = Math.min(Math.max(POLL_MS, 2 * (performance.now() - askedMs)), MAX_PAUSE_MS);
      const [own, was] = [now, this.before].map((all) => all.find((one) => one.name === name));
      const awaited = own && unmet(own, isNew ? undefined : was);
      const diagnosis = newProblems(this.before, now);
      const [cause] = diagnosis.causes;
      details = diagnosisLines(diagnosis);
      if (!cause?.confirmed) cleanAtMs = performance.now();
      const lasts = performance.now() - cleanAtMs > PATIENCE_MS;
      if (lasts && !isNew) {
        throw new Error(["the cluster has a new problem after this change", ...details].join("\n"));
      }
      if (!cause && !awaited) return true;
      reason = cause && (lasts || !awaited)
        ? `waiting for ${cause.nodes.join(", ")}: ${cause.summary} [${cause.code}]`
        : `waiting for ${awaited}`;
      report(reason);
      return false;
    }, { pauseMs: () => pauseMs, limitMs: timeoutMs, signal });
    if (isWell) return reason ? say("ready, and no node has a new problem") : undefined;
    throw new Error([`after ${formatDuration(timeoutMs)}, still ${reason}`, ...details].join("\n"));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#lock[Symbol.asyncDispose]();
  }
}

/** Says how far a run has come before it stopped. */
export function stopLine(done: readonly string[], left: readonly string[]): string {
  return `Stopped. Done: ${done.join(", ") || "none"}. Not started: ${left.join(", ") || "none"}.`;
}

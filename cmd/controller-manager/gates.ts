/**
 * The checks before and after the upgrade of a node, as in the rollouts of talosctl: the
 * user's conditions, the lock of the cluster, no new problem, and the workloads ready as before.
 */
import type { KubeClient } from "$lib/kube/mod.ts";
import { CONTROLLER_MANAGER, type PoolBaseline, type PoolSpec } from "$lib/pool/mod.ts";
import {
  ClusterLock,
  conditionFault,
  lossText,
  lostWorkloads,
  requiredWorkloads,
} from "$lib/rollout/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { exemptHint, skippedText, type WorkloadList } from "$lib/workloads/mod.ts";
import type { MemberFacts } from "./members.ts";
import type { NodeApi } from "./node_api.ts";
import type { PoolState } from "./plan.ts";

type Host = Pick<MemberFacts, "name" | "address">;

export interface GateDeps {
  readonly kube: Pick<KubeClient, "list" | "typeOf">;
  readonly controlPlanes: () => readonly Host[];
  readonly api: (address: string) => Promise<NodeApi>;
  readonly log: (line: string) => void;
}

const SKIP_HINT = "if that is intended, set healthChecks.workloads to false";

export class Gates {
  /** Its name is fixed, so that the next instance of the manager continues to hold it. */
  readonly lock: ClusterLock;

  constructor(readonly deps: GateDeps) {
    this.lock = new ClusterLock(
      CONTROLLER_MANAGER,
      () =>
        deps.controlPlanes().map(({ address }) => async (request, timeoutMs) =>
          (await deps.api(address)).lock(request, timeoutMs)
        ),
    );
  }

  /** Returns why no upgrade may start now. If one may, the manager has the lock. */
  async obstacle({ waitFor = [] }: PoolSpec, signal: AbortSignal): Promise<PoolState | undefined> {
    for (const condition of waitFor) {
      const message = await conditionFault(this.deps.kube, condition, { signal });
      if (message !== undefined) return { reason: "WaitingForCondition", message };
    }
    if (this.deps.controlPlanes().length === 0) return undefined;
    const holder = await this.lock.take();
    if (holder === this.lock.name) return undefined;
    const message = holder === undefined
      ? "no control plane grants the lock of the cluster"
      : `${holder} has the lock of the cluster`;
    return { reason: "WaitingForLock", message };
  }

  /**
   * Returns what works before these nodes are upgraded.
   *
   * @param earlier the baseline of upgrades that are still in progress
   * @throws {Error} if the workloads cannot be read
   */
  async measure(
    nodes: readonly Host[],
    { healthChecks }: PoolSpec,
    earlier: PoolBaseline | undefined,
    signal: AbortSignal,
  ): Promise<PoolBaseline> {
    const asked = earlier ? nodes : [...this.deps.controlPlanes(), ...nodes];
    const problems = (await this.#problems(asked, signal)).map(({ id }) => id);
    const workloads = earlier?.workloads ??
      (healthChecks.workloads ? await this.#requiredWorkloads(signal) : []);
    return { workloads, problems: [...new Set([...earlier?.problems ?? [], ...problems])] };
  }

  /** Returns what has worked before the upgrade of a node and does not work now, or undefined. */
  async regression(
    node: Host,
    { healthChecks }: PoolSpec,
    baseline: PoolBaseline | undefined,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    // The manager of an earlier release has started this upgrade.
    if (!baseline) return undefined;
    const problems = await this.#problems([...this.deps.controlPlanes(), node], signal);
    const added = problems.find(({ id }) => !baseline.problems.includes(id));
    if (added) return added.text;
    if (!healthChecks.workloads || baseline.workloads.length === 0) return undefined;
    return await this.#workloads(signal).then(({ workloads }) => {
      const [loss] = lostWorkloads(baseline.workloads, workloads);
      return loss && `${lossText(loss)}; ${SKIP_HINT}; ${exemptHint(loss.workload.namespace)}`;
    }, messageOf);
  }

  /** Returns the serious problems of these nodes. That a node does not answer is one of them. */
  async #problems(
    nodes: readonly Host[],
    signal: AbortSignal,
  ): Promise<{ readonly id: string; readonly text: string }[]> {
    // A node answers only two such requests at a time, so it is asked once.
    const distinct = new Map(nodes.map(({ name, address }) => [name, address]));
    const found = await Promise.all([...distinct].map(async ([name, address]) => {
      const problems = await this.deps.api(address).then((api) => api.problems(signal))
        .catch((error) => [{ code: "node.unreachable", subject: "", summary: messageOf(error) }]);
      return problems.map(({ code, subject, summary }) => (
        { id: `${name} ${code} ${subject}`, text: `${name}: ${summary} [${code}]` }
      ));
    }));
    return found.flat();
  }

  async #requiredWorkloads(signal: AbortSignal): Promise<PoolBaseline["workloads"]> {
    const { workloads, skipped } = await this.#workloads(signal);
    for (const object of skipped) this.deps.log(`not fully checked: ${skippedText(object)}`);
    return requiredWorkloads(workloads);
  }

  /** @throws {Error} if there are control planes, and none of them answers */
  async #workloads(signal: AbortSignal): Promise<WorkloadList> {
    const faults: string[] = [];
    for (const { address } of this.deps.controlPlanes()) {
      try {
        return await (await this.deps.api(address)).workloads(signal);
      } catch (error) {
        faults.push(messageOf(error));
      }
    }
    if (faults.length > 0) {
      throw new Error(`cannot read the workloads: ${faults[0]}; ${SKIP_HINT}; ${exemptHint()}`);
    }
    return { workloads: [], skipped: [] };
  }
}

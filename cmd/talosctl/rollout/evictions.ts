/** Finds the pods that a rollout's changes have evicted. An undo doesn't bring them back. */
import { hasRisk } from "$lib/config/mod.ts";
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { limitedList, quoted } from "$lib/text/mod.ts";
import { evictionText, readChanges } from "../nodes/config_verdict.ts";
import type { ClusterCalls } from "./cluster.ts";
import { nodeEdit } from "./node_edit.ts";
import type { RunResult } from "./result.ts";
import type { Member } from "./state.ts";
import { changedFields, type Step } from "./step.ts";

export interface EvictionDeps {
  readonly members: () => readonly Member[];
  readonly cluster: Pick<ClusterCalls, "placement">;
  /** The states of the nodes before the first step. */
  readonly states: () => readonly NodeState[];
}

const MAX_WORKLOADS = 10;

/** Compares each changed node's history with the one that it had before the rollout changed it. */
export class Evictions {
  /** For each changed host, the number of its last change before the rollout. */
  readonly #lastChange = new Map<string, number>();
  /** For each host, the workloads whose pods its new taints evict. */
  readonly #tainted = new Map<string, readonly string[]>();

  constructor(readonly deps: EvictionDeps) {}

  async beforeStep(step: Step): Promise<void> {
    if (step.kind !== "configure") return;
    const { host, edit } = step;
    const history = this.#lastChange.has(host) ? undefined : await this.#history(host);
    if (history) this.#lastChange.set(host, history.at(-1)?.number ?? 0);
    const node = this.#state(host)?.listed?.name;
    const setsTaints = changedFields(step).some((field) => hasRisk(field, "eviction"));
    const placement = setsTaints && edit.parsed ? nodeEdit(edit.parsed) : undefined;
    if (!node || !placement) return;
    const effects = await this.deps.cluster.placement([{ node, ...placement }]).catch(() => []);
    const evicted = effects.filter(({ evictedFrom }) => evictedFrom.length > 0);
    if (evicted.length > 0) this.#tainted.set(host, evicted.map(({ workload }) => workload));
  }

  /**
   * Skips nodes that were evicting pods before the rollout, which may be their repair.
   *
   * @throws {Error} if the kubelet has evicted pods on one of these hosts
   */
  async verify(hosts: readonly string[]): Promise<void> {
    const hadPressure = (host: string) =>
      this.#state(host)?.answer?.problems
        .some(({ code }) => code === "node.pressure" || code === "disk.full");
    const changes = await Promise.all(
      hosts.filter((host) => !hadPressure(host)).map((host) => this.#ownChanges(host)),
    );
    if (evictionText(changes.flat())) throw new Error("the kubelet evicted pods after the change");
  }

  /** Returns the result of a failed rollout. If pods were evicted, it is stopped and names them. */
  async addTo(result: RunResult): Promise<RunResult> {
    const hosts = [...this.#lastChange.keys()];
    const lines = (await Promise.all(hosts.map((host) => this.#describe(host)))).flat();
    if (lines.length === 0) return result;
    const cause = [result.cause, ...lines].join("\n");
    if (result.end !== "undone") return { ...result, cause };
    const summary = "the nodes are back on their previous configurations, but pods were evicted " +
      "and lost their emptyDir data; recreate any that have no controller";
    return { ...result, end: "stopped", summary, cause };
  }

  async #describe(host: string): Promise<string[]> {
    const changes = await this.#ownChanges(host);
    if (changes.length === 0) return [];
    const workloads = this.#tainted.get(host)?.map(quoted);
    const byTaints = workloads &&
      `the new taints evicted the pods of ${limitedList(workloads, MAX_WORKLOADS)}`;
    return [evictionText(changes), byTaints].flatMap((text) => text ? [`${host}: ${text}`] : []);
  }

  /** Returns the changes that a node has accepted from this rollout, including its undo. */
  async #ownChanges(host: string): Promise<ConfigChangeSpec[]> {
    const last = this.#lastChange.get(host);
    if (last === undefined) return [];
    // A node without a history adds an entry for its boot along with the first change.
    return (await this.#history(host) ?? [])
      .filter(({ number, mode }) => number > last && mode !== "boot");
  }

  /** Undefined for a node that doesn't respond. The health check reports that. */
  async #history(host: string): Promise<ConfigChangeSpec[] | undefined> {
    const member = this.deps.members().find(({ name }) => name === host);
    return member && await readChanges(member.client()).catch(() => undefined);
  }

  #state(host: string): NodeState | undefined {
    return this.deps.states().find(({ name }) => name === host);
  }
}

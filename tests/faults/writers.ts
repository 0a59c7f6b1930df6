/** Clients that create ConfigMaps all the time, one for the API server of each control plane. */
import { systemClock } from "$lib/clock/mod.ts";
import type { KubeAccess } from "$lib/kube/kubeconfig.ts";
import { KubeClient, pages } from "$lib/kube/mod.ts";
import type { NodeState } from "../../cmd/talosctl/cluster/state.ts";
import { eventually } from "../cluster/containers.ts";
import { lossFault, orderFault, type Write } from "./history.ts";

const CONFIG_MAPS = { apiVersion: "v1", plural: "configmaps", namespaced: true };
const PLACE = { namespace: "default" };
const PAUSE_MS = 1_000;

interface Stored {
  readonly metadata: { readonly name: string; readonly resourceVersion: string };
}

export class Writers implements AsyncDisposable {
  /** The client of each control plane by its name. */
  readonly clients: ReadonlyMap<string, KubeClient>;
  readonly acknowledged: (Write & { readonly round: number })[] = [];
  /** The number of requests without a successful response. */
  failed = 0;
  /** Becomes a label of new objects, so that a check can read only the recent ones. */
  round = 0;
  #revision = 0;
  readonly #stop = new AbortController();
  readonly #running: Promise<unknown>;

  constructor(access: KubeAccess, masters: readonly NodeState[]) {
    this.clients = new Map(masters.map(({ name, address }) => [
      name,
      new KubeClient({ ...access, url: `https://${address}:6443` }),
    ]));
    this.#running = Promise.all([...this.clients].map(([node, kube]) => this.#write(node, kube)));
  }

  async #write(node: string, kube: KubeClient): Promise<void> {
    const { signal } = this.#stop;
    for (let count = 0; !signal.aborted; count++) {
      const name = `${node}-${count}`;
      const after = this.#revision;
      const round = this.round;
      const object = { metadata: { name, labels: { round: `${round}` } } };
      try {
        const { metadata } = await kube.create<Stored>(CONFIG_MAPS, PLACE, object, { signal });
        const revision = Number(metadata.resourceVersion);
        this.acknowledged.push({ name, node, revision, after, round });
        this.#revision = Math.max(this.#revision, revision);
      } catch {
        this.failed++;
      }
      await systemClock.sleep(PAUSE_MS, signal);
    }
  }

  /** Returns the control planes that have acknowledged nothing after the first `count` writes. */
  silentSince(count: number): string[] {
    const heard = new Set(this.acknowledged.slice(count).map(({ node }) => node));
    return [...this.clients.keys()].filter((node) => !heard.has(node));
  }

  /** @throws {Error} if the acknowledged writes are not from one history */
  checkOrder(): void {
    const fault = orderFault(this.acknowledged);
    if (fault !== undefined) throw new Error(fault);
  }

  /** @throws {Error} unless these API servers have all acknowledged writes from this round on */
  async checkStored(
    firstRound = 0,
    nodes: readonly string[] = [...this.clients.keys()],
  ): Promise<void> {
    const writes = this.acknowledged.filter(({ round }) => round >= firstRound);
    const select = {
      ...PLACE,
      labelSelector: firstRound > 0 ? `round>${firstRound - 1}` : "round",
    };
    for (const node of nodes) {
      const kube = this.clients.get(node)!;
      const stored = new Map<string, number>();
      await eventually(async () => {
        stored.clear();
        const list = pages((page) => kube.list<Stored>(CONFIG_MAPS, { ...select, ...page }));
        for await (const { items } of list) {
          for (const { metadata } of items) stored.set(metadata.name, +metadata.resourceVersion);
        }
      });
      const fault = lossFault(writes, stored);
      if (fault !== undefined) throw new Error(`${node}: ${fault}`);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#running;
    for (const client of this.clients.values()) client[Symbol.dispose]();
  }
}

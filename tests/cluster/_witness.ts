/** Uses a cluster while its version changes, and remembers what has gone wrong. */
import assert from "node:assert/strict";
import { pollUntil } from "$lib/clock/mod.ts";
import { minorOfImage } from "$lib/config/mod.ts";
import { eachObject, type KubeClient, type KubeObject, type Pod, TYPES } from "$lib/kube/mod.ts";
import { type Shop, workload } from "./_shop.ts";

const CALLER = workload("caller", {
  script: "while true; do timeout 20 wget -qO /dev/null http://web/ && echo ok || echo failed; " +
    "sleep 1; done",
});
const FOLLOWERS = ["kube-controller-manager", "kube-scheduler", "kube-proxy"];
const WRITTEN = { namespace: "default" };

export class Witness implements AsyncDisposable {
  /** The names of the ConfigMaps that the API server has acknowledged. */
  readonly #written: string[] = [];
  /** The pods that were seen with a newer minor version than the API server. */
  readonly #tooNew = new Set<string>();
  readonly #stop = new AbortController();
  readonly #sampling: Promise<unknown>;
  #count = 0;

  private constructor(readonly shop: Shop, readonly kube: KubeClient) {
    const { signal } = this.#stop;
    // The API server of a single control plane is down at times.
    const sample = () => this.#sample().then(() => false, () => false);
    this.#sampling = pollUntil(sample, { pauseMs: 2_000, signal }).catch(() => {});
  }

  static async start(shop: Shop): Promise<Witness> {
    await shop.apply([CALLER]);
    await shop.untilReady([CALLER]);
    return new Witness(shop, await shop.cluster.kubeClient());
  }

  async #sample(): Promise<void> {
    const name = `write-${++this.#count}`;
    await this.kube.create(TYPES.configMaps, WRITTEN, { metadata: { name } });
    this.#written.push(name);
    const { items } = await this.kube.list<Pod>(TYPES.pods, { namespace: "kube-system" });
    const podsOf = (app: string) => items.filter((pod) => pod.metadata.labels?.["k8s-app"] === app);
    const minorOf = (pod: Pod) => minorOfImage(pod.spec?.containers?.[0]?.image ?? "")!;
    const oldest = Math.min(...podsOf("kube-apiserver").map(minorOf));
    for (const pod of FOLLOWERS.flatMap(podsOf)) {
      if (minorOf(pod) > oldest) this.#tooNew.add(pod.metadata.name);
    }
  }

  /** @throws {Error} if a write is lost, a call of the Service has failed, or a pod was too new */
  async check(): Promise<void> {
    const written = new Set(this.#written);
    const stored = await Array.fromAsync(
      eachObject<KubeObject>(this.kube, TYPES.configMaps, WRITTEN),
      ({ metadata }) => metadata.name,
    );
    assert.ok(written.size > 0);
    assert.deepEqual([...written.difference(new Set(stored))], []);
    assert.deepEqual([...this.#tooNew], []);
    assert.match(await this.shop.kubectl("logs", "deployment/caller"), /^(ok\s*)+$/);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#sampling;
    this.kube[Symbol.dispose]();
  }
}

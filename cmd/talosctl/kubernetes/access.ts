/** Connects to the Kubernetes API of a cluster. */
import { type KubeReader, kubeReader } from "$lib/health/mod.ts";
import { KubeClient, kubeUrl } from "$lib/kube/mod.ts";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import type { Client } from "../client/client.ts";
import { fetchKubeconfig } from "./kubeconfig.ts";

/** Timeout for reading the kubeconfig. */
const KUBECONFIG_MS = 10_000;

/** Access to the Kubernetes API of a cluster, with the kubeconfig of a node. */
export class KubeAccess implements Disposable {
  #client: KubeClient | undefined;

  /** `endpoint` replaces the server in the kubeconfig, unless it is empty. */
  constructor(readonly talos: Client, readonly endpoint: string) {}

  /** Returns the client. @throws {Error} if no kubeconfig is available yet */
  async client(): Promise<KubeClient> {
    if (this.#client) return this.#client;
    const talos = this.talos.withSignal(this.talos.signal);
    const access = accessOf(await fetchKubeconfig(talos, KUBECONFIG_MS));
    const url = this.endpoint === "" ? access.url : kubeUrl(this.endpoint);
    return this.#client ??= new KubeClient({ ...access, url });
  }

  /** Reads nodes and pods for health checks. Connects with the first request. */
  get reader(): KubeReader {
    const { signal } = this.talos;
    return {
      nodes: async () => await kubeReader(await this.client(), signal).nodes(),
      pods: async (selector) => await kubeReader(await this.client(), signal).pods(selector),
      isWithoutDns: async () => await kubeReader(await this.client(), signal).isWithoutDns(),
    };
  }

  [Symbol.dispose](): void {
    this.#client?.[Symbol.dispose]();
  }
}

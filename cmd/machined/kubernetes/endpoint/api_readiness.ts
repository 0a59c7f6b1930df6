/** Compares the API server of this machine with those of the other control planes. */
import * as https from "node:https";
import { cancellableTimeout } from "$lib/clock/mod.ts";
import { get, type StateReader } from "$lib/cosi/mod.ts";
import { listMembers, memberStatus } from "$lib/etcd/mod.ts";
import { SecureHttp, type SecureTarget } from "$lib/http/mod.ts";
import { KubeClient, KubeConnection } from "$lib/kube/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import {
  type ApiServerConfig,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { type EtcdAccess, kubeTarget, localApiUrl } from "../../etcd/access.ts";

/** Time for an API server to report that it is ready. */
const READY_MS = 4_000;

/** Finds out whether another control plane would serve the clients of Kubernetes better. */
export class ApiReadiness implements Disposable {
  readonly #own = new KubeConnection((target) => new KubeClient(target));

  constructor(readonly state: StateReader, readonly access: Pick<EtcdAccess, "local">) {}

  /**
   * Returns the host of a ready API server if the one on this machine is not ready. Undefined if
   * this one is ready, or none is, or if that cannot be found out.
   */
  async findBetter(signal: AbortSignal): Promise<string | undefined> {
    using limit = cancellableTimeout(READY_MS);
    const check = this.checkOwn(AbortSignal.any([signal, limit.signal]));
    const isReady = await check.then(() => true, () => false);
    return isReady ? undefined : await this.findOther(signal);
  }

  /** Returns the host of a ready API server on another control plane, if it finds one. */
  async findOther(signal: AbortSignal): Promise<string | undefined> {
    try {
      const target = await this.#target();
      const search = AbortSignal.any([signal, AbortSignal.timeout(READY_MS)]);
      return await Promise.any((await this.#otherHosts(search)).map(async (host) => {
        await checkReadyAt(host, target, search);
        return host;
      }));
    } catch {
      return undefined;
    }
  }

  /** @throws {Error} unless the API server on this machine is ready */
  async checkOwn(signal: AbortSignal): Promise<void> {
    await this.#own.to(await this.#target()).ready({ signal });
  }

  /** Returns the answer of the API server on this machine for a path that is not an object. */
  async readOwn(path: string, signal: AbortSignal): Promise<string> {
    using http = new SecureHttp(await this.#target());
    return await http.text("GET", path, { signal });
  }

  [Symbol.dispose](): void {
    this.#own[Symbol.dispose]();
  }

  async #target(): Promise<SecureTarget> {
    const root = await get(this.state, RootSecrets, ROOT_K8S) as RootKubernetesSpec;
    const config = await get(this.state, KubernetesControlPlaneConfig, "kube-apiserver");
    const certificates = await get(this.state, KubernetesSecrets, K8S_CERTS);
    return kubeTarget(localApiUrl(config as ApiServerConfig), root, certificates);
  }

  /** Asks etcd, because the endpoint of Kubernetes may be this machine. */
  async #otherHosts(signal: AbortSignal): Promise<string[]> {
    using etcd = await this.access.local();
    const { memberId } = await memberStatus(etcd, { signal });
    return (await listMembers(etcd, { signal })).filter(({ id }) => id !== memberId)
      .flatMap(({ clientUrls }) => clientUrls)
      .map((url) => new URL(url).hostname.replace(/^\[|\]$/g, ""));
  }
}

/**
 * Rejects unless the API server at `host` is ready. Its certificate may not list that address, and
 * `fetch` cannot verify a different name.
 */
export function checkReadyAt(
  host: string,
  { url, ca, client }: SecureTarget,
  signal: AbortSignal,
): Promise<void> {
  const tls = { servername: "kubernetes", ca, cert: client?.crt, key: tlsKey(client?.key ?? "") };
  const port = Number(new URL(url).port || 443);
  return new Promise((resolve, reject) => {
    https.get({ host, port, path: "/readyz", agent: false, signal, ...tls }, (response) => {
      response.on("error", reject).destroy();
      if (response.statusCode === 200) resolve();
      else reject(new Error(`the API server at ${host} is not ready`));
    }).on("error", reject);
  });
}

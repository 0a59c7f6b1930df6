/** Learns the addresses of the API servers from Kubernetes. */
import { hostAndPort } from "$lib/codec/ip.ts";
import { type Controller, type ControllerRuntime, exclusive, weak } from "$lib/cosi/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import {
  Endpoint,
  K8S_CERTS,
  KUBERNETES_ENDPOINT,
  KubernetesSecrets,
  MACHINE_TYPE,
  MachineType,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
  Service,
} from "$lib/resources/mod.ts";
import { type ApiServer, kubeTarget } from "../../etcd/access.ts";
import type { ControlPlaneNames } from "../../identity/trust.ts";

export interface EndpointDeps {
  /** Returns the URL and the credentials of the kubelet. Undefined before it has a certificate. */
  readonly asKubelet: () => Promise<SecureTarget | undefined>;
  /** Returns the URL of KubePrism, if it is on. */
  readonly balancerUrl?: () => string | undefined;
  /** Saves the servers for KubePrism. */
  readonly apiServers?: Pick<ControlPlaneNames, "read" | "save">;
  readonly list: (target: SecureTarget, signal: AbortSignal) => Promise<readonly ApiServer[]>;
  /** Saves the addresses on a worker, which needs a control plane for its API certificate. */
  readonly save: (addresses: readonly string[]) => Promise<void>;
}

/** How often to update the addresses of the API servers. */
const ENDPOINTS_MS = 60_000;
/** How often to try while no address is known, or more control planes may be joining. */
const FIRST_ENDPOINTS_MS = 10_000;
const GROWING_MS = 3 * 60_000;
/** Fewer servers probably mean that some are off, or have not joined yet. */
const USUAL_SERVERS = 3;

/** Returns the servers to remember: those that run, and former ones while there are only a few. */
export function serversToKeep(found: readonly ApiServer[], former: readonly string[]): string[] {
  const running = found.map(({ ip, port }) => hostAndPort(ip, port));
  return [...new Set([...running, ...former])].slice(0, Math.max(running.length, USUAL_SERVERS));
}

/** Updates the addresses of the control planes. Keeps the last ones while none responds. */
export class EndpointController implements Controller {
  readonly name = "k8s.EndpointController";
  readonly inputs = [
    weak(MachineType, MACHINE_TYPE),
    weak(RootSecrets, ROOT_K8S),
    weak(KubernetesSecrets, K8S_CERTS),
    weak(Service, "kubelet"),
  ];
  readonly outputs = [exclusive(Endpoint)];

  constructor(readonly deps: EndpointDeps) {}

  async run(rt: ControllerRuntime): Promise<void> {
    const { apiServers, balancerUrl } = this.deps;
    let known: readonly string[] = [];
    let quickPasses = GROWING_MS / FIRST_ENDPOINTS_MS;
    for await (const pass of rt.passes()) {
      pass.keepOutputs();
      const type = await pass.find(MachineType, MACHINE_TYPE);
      if (type === undefined || type === "unknown") continue;
      const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
      const certificates = await pass.find(KubernetesSecrets, K8S_CERTS);
      const target = root && certificates
        ? kubeTarget(balancerUrl?.() ?? root.endpoint, root, certificates)
        : await this.deps.asKubelet();
      // Do not log errors, because they are normal while the cluster starts.
      const found = target ? await this.deps.list(target, rt.signal).catch(() => []) : [];
      if (found.length > 0) {
        known = found.map(({ ip }) => ip).toSorted();
        await pass.put(Endpoint, KUBERNETES_ENDPOINT, { addresses: known });
        // STATE may be full. The next pass tries again.
        if (type === "join") await this.deps.save(known).catch(() => {});
        await apiServers?.read().then((former) => apiServers.save(serversToKeep(found, former)))
          .catch(() => {});
      }
      // The period varies by 20 %, so that nodes that started together do not all ask at once.
      const spread = 0.8 + 0.4 * Math.random();
      const mayGrow = known.length === 0 || (known.length < USUAL_SERVERS && quickPasses-- > 0);
      if (!mayGrow) pass.pollAfter(ENDPOINTS_MS * spread);
      else pass.requeueAfter(FIRST_ENDPOINTS_MS * spread);
    }
  }
}

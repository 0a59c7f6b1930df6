/** KubePrism: the Kubernetes API on a loopback port of each node, even without the endpoint. */
import { systemClock } from "$lib/clock/mod.ts";
import { hostAndPort } from "$lib/codec/ip.ts";
import {
  isControlPlane,
  kubePrismPort,
  kubePrismUrl,
  type MachineConfig,
} from "$lib/config/mod.ts";
import { type Controller, exclusive, weak } from "$lib/cosi/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { ACTIVE_CONFIG, KubePrismEndpoint, Service } from "$lib/resources/mod.ts";
import type { Setting } from "../../settings/setting.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { acceptedCas, hostNames } from "../../identity/names.ts";
import type { ControlPlaneNames } from "../../identity/trust.ts";
import { localApiPort } from "../../config/cluster_network.ts";
import { NODE_KUBECONFIG, podKubeconfig } from "../manifests/kube_proxy.ts";
import { Balancer } from "./balancer.ts";

export interface KubePrismDeps {
  /** The API servers as `host:port`, which Kubernetes has reported in this or an earlier boot. */
  readonly apiServers: Pick<ControlPlaneNames, "read" | "changed">;
  /** Restarts the containers with these names. */
  readonly restart: (names: readonly string[], signal: AbortSignal) => Promise<void>;
}

/** Returns `host:port` of the cluster's endpoint. */
function endpointOf(config: MachineConfig): string | undefined {
  const url = URL.parse(config.cluster.controlPlane.endpoint);
  return url ? `${url.hostname}:${url.port || 443}` : undefined;
}

/** Returns the servers of the balancer, and the one on this machine. */
export function kubePrismServers(
  config: MachineConfig,
  { known, own }: { readonly known: readonly string[]; readonly own: readonly string[] },
): { readonly servers: readonly string[]; readonly local?: string } {
  const port = kubePrismPort(config);
  if (port === undefined) return { servers: [] };
  const endpoint = endpointOf(config);
  const isItself = (address: string) =>
    /^(localhost\.?|127\.[\d.]+|0\.0\.0\.0):/.test(address) && address.endsWith(`:${port}`);
  const all = [...endpoint ? [endpoint] : [], ...known]
    .filter((address) => !isItself(address));
  if (!isControlPlane(config)) return { servers: all };
  const local = hostAndPort("127.0.0.1", localApiPort(config));
  const aliases = own.map((address) => hostAndPort(address, localApiPort(config)));
  // The API server can be bound to one address, so the endpoint stays even if it is this machine.
  const others = all.filter((address, i) => i === 0 || !aliases.includes(address));
  return { servers: [local, ...others], local };
}

/** Minimum time between two checks, because each TLS handshake is work for a slow API server. */
const PAUSE_MS = { usual: 3_000, starting: 10_000 } as const;
/** Interval of checks without a doubt. Failures of servers that are in use cause one. */
const CHECK_MS = 60_000;

/** Returns the setting that opens the port, and the controller that checks the servers. */
export function kubePrism(
  deps: KubePrismDeps,
): { readonly setting: Setting; readonly controller: Controller } {
  const balancer = new Balancer();
  let requestCheck = () => {};
  balancer.onDoubt = () => requestCheck();
  const plan = async (config: MachineConfig) => {
    const known = await deps.apiServers.read().catch(() => []);
    const hosts = { known, own: hostNames(config).addresses };
    const url = kubePrismUrl(config);
    const endpoint = endpointOf(config);
    return { port: kubePrismPort(config), url, endpoint, ...kubePrismServers(config, hosts) };
  };
  const setting: Setting<Awaited<ReturnType<typeof plan>>> = {
    name: "kubePrism",
    changes: [deps.apiServers.changed],
    plan,
    async apply({ port, url, servers, local, endpoint }, previous, signal) {
      // When a virtual IP moves, the watches that use it fall silent instead of being closed.
      balancer.setServers(servers, local, endpoint);
      balancer.listen(port);
      requestCheck();
      const text = url === undefined ? "" : podKubeconfig(url);
      if (await readIfPresent(NODE_KUBECONFIG) !== text) {
        await Deno.writeTextFile(NODE_KUBECONFIG, text, { mode: 0o644 });
      }
      if (previous && previous.url !== url) {
        await deps.restart(["kube-proxy", "kube-flannel"], signal);
      }
    },
  };
  const controller: Controller = {
    name: "k8s.KubePrismController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG), weak(Service, "kubelet")],
    outputs: [exclusive(KubePrismEndpoint)],
    async run(rt) {
      let checkedMs = -Infinity;
      requestCheck = () => rt.wake();
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        const hasServer = balancer.servers.some(({ health }) => health === "ready");
        const waitMs = checkedMs + PAUSE_MS[hasServer ? "usual" : "starting"] -
          systemClock.monotonic();
        if (waitMs > 0) pass.requeueAfter(waitMs);
        else if (config && await pass.find(Service, "kubelet")) {
          await balancer.check(acceptedCas(config.cluster));
          checkedMs = systemClock.monotonic();
          pass.pollAfter(CHECK_MS);
        }
        for (const { address, health } of balancer.servers) {
          await pass.put(KubePrismEndpoint, address, { health });
        }
      }
    },
  };
  return { setting, controller };
}

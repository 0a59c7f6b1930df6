/** The state that flannel and kube-proxy keep up on a node. */
import { exists, readIfPresent } from "$lib/files/mod.ts";
import { damageSymptoms } from "$lib/problems/mod.ts";
import type { Container } from "$proto/runtime/runtime_pb.ts";
import { flannelPeers, listGateways } from "../probes/peers.ts";
import { proxyHealth } from "../probes/proxy.ts";
import type { Addon } from "./addon_pods.ts";

export interface FlannelDeps {
  /** The annotations of this Node when it was last read, or undefined. */
  readonly nodeAnnotations: () => Readonly<Record<string, string>> | undefined;
  readonly hasNatTable: (signal: AbortSignal) => Promise<boolean>;
  /** Whether a signal has stopped the process of a container. */
  readonly isStopped: (container: Container, signal: AbortSignal) => Promise<boolean>;
}

const TUNNEL = "flannel.1";

export function flannelAddon({ nodeAnnotations, hasNatTable, isStopped }: FlannelDeps): Addon {
  return {
    name: "kube-flannel",
    explains: damageSymptoms("kube-flannel"),
    parts: [{
      loss: "the flannel process is stopped",
      isIntact: async ({ signal }, container) => !await isStopped(container, signal),
    }, {
      loss: "/run/flannel/subnet.env is missing",
      isIntact: () => exists("/run/flannel/subnet.env"),
    }, {
      loss: "flannel's CNI configuration is missing",
      isIntact: hasCniConfig,
    }, {
      loss: `the ${TUNNEL} tunnel is down`,
      isIntact: isTunnelUp,
    }, {
      loss: `the ${TUNNEL} tunnel has lost routes or entries for other nodes`,
      isIntact: hasRouteForEachPeer,
    }, {
      loss: "the Node has lost its flannel annotations",
      async isIntact() {
        const annotations = nodeAnnotations();
        return annotations && "flannel.alpha.coreos.com/backend-type" in annotations;
      },
    }, {
      loss: "flannel has lost its NAT rules",
      // Asking starts a program, so it waits for the symptom.
      isIntact: async ({ problems, signal }) =>
        !problems.some(({ code }) => code === "pods.noEgress") || await hasNatTable(signal),
    }],
  };
}

export const PROXY_ADDON: Addon = {
  name: "kube-proxy",
  explains: damageSymptoms("kube-proxy"),
  parts: [{
    loss: "kube-proxy is not responding to its health check",
    async isIntact({ problems, signal }) {
      // A restart would only add to the load.
      if (problems.some(({ code }) => code === "node.starved")) return undefined;
      const health = await proxyHealth(signal);
      return health === "absent" ? undefined : health !== "silent";
    },
  }],
};

/** Any configuration counts, because a pod network that replaces flannel renames its file. */
async function hasCniConfig(): Promise<boolean> {
  const files = await Array.fromAsync(Deno.readDir("/etc/cni/net.d")).catch(() => []);
  return files.some(({ name }) => /\.(conf|conflist|json)$/.test(name));
}

async function isTunnelUp(): Promise<boolean> {
  const state = await readIfPresent(`/sys/class/net/${TUNNEL}/operstate`);
  return state !== undefined && state !== "down\n";
}

async function hasRouteForEachPeer(): Promise<boolean> {
  const peers = (await flannelPeers()).filter(({ address }) => !address.includes(":"));
  const routes = (await listGateways()).filter(({ device }) => device === TUNNEL);
  const known = new Set(peers.map(({ address }) => address));
  const routed = new Set(routes.map(({ address }) => address));
  return known.symmetricDifference(routed).size === 0;
}

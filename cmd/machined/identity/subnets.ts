/** Chooses the addresses of the Node and of etcd on a machine with several networks. */
import { isInNetwork, parseHostCidr } from "$lib/codec/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { NodeAddress } from "$lib/resources/mod.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import { keepsFields, type Setting } from "../settings/setting.ts";
import { hostNames } from "./names.ts";

const isIpv6 = (text: string) => text.includes(":");

/**
 * Returns the addresses in the subnets, in the order of the subnets. One with `!` removes those
 * found so far. If there are only such subnets, they are removed from all addresses.
 */
export function inSubnets(addresses: readonly string[], subnets: readonly string[]): string[] {
  const all = subnets.every((subnet) => subnet.startsWith("!")) ? ["0.0.0.0/0", "::/0"] : [];
  return [...all, ...subnets].reduce<string[]>((found, subnet) => {
    const network = parseHostCidr(subnet.replace(/^!/, ""));
    const isInside = (address: string) => isInNetwork(address, network);
    return subnet.startsWith("!")
      ? found.filter((address) => !isInside(address))
      : [...new Set([...found, ...addresses.filter(isInside)])];
  }, []);
}

/**
 * Returns the addresses of the Node, at most one of each family. Undefined if the kubelet chooses
 * them, and empty if none fits. With a cloud provider the kubelet does not choose, and the API
 * server would have no address until that provider runs.
 */
export function nodeAddresses(
  config: MachineConfig,
  addresses: readonly string[],
): string[] | undefined {
  const { nodeIP: { validSubnets = [] } = {}, extraArgs = {} } = config.machine.kubelet ?? {};
  const isChosen = validSubnets.length > 0 || config.cluster.externalCloudProvider?.enabled;
  if (!isChosen || "node-ip" in extraArgs) return undefined;
  const found = inSubnets(addresses, validSubnets);
  // The API server starts only with an address in the family of the first service network.
  const named = validSubnets.filter((subnet) => !subnet.startsWith("!"));
  const families = new Set([...clusterNetwork(config).serviceSubnets, ...named].map(isIpv6));
  return [...families].flatMap((family) => found.find((one) => isIpv6(one) === family) ?? []);
}

/** The fields of `cluster.etcd` that select addresses. */
export type EtcdSubnets = Pick<
  NonNullable<MachineConfig["cluster"]["etcd"]>,
  "advertisedSubnets" | "listenSubnets"
>;

/** Returns the addresses that etcd may advertise and listen on. Undefined lists mean all. */
export function etcdAddresses(
  { advertisedSubnets = [], listenSubnets = [] }: EtcdSubnets = {},
  addresses: readonly string[],
): { readonly advertised?: string[]; readonly listen?: string[] } {
  const [first, second] = [advertisedSubnets, listenSubnets].filter(({ length }) => length > 0)
    .map((subnets) => inSubnets(addresses, subnets));
  return first ? { advertised: first, listen: second ?? first } : {};
}

/** Returns a problem for each list of subnets that has no address of the machine. */
export function subnetProblems(config: MachineConfig, addresses: readonly string[]): Problem[] {
  const etcd = isControlPlane(config) ? config.cluster.etcd : undefined;
  const isUnused = (subnets: readonly string[] = []) =>
    subnets.length > 0 && inSubnets(addresses, subnets).length === 0;
  const hasSubnets = (config.machine.kubelet?.nodeIP?.validSubnets ?? []).length > 0;
  return Object.entries({
    "machine.kubelet.nodeIP.validSubnets": hasSubnets &&
      nodeAddresses(config, addresses)?.length === 0,
    "cluster.etcd.advertisedSubnets": isUnused(etcd?.advertisedSubnets),
    "cluster.etcd.listenSubnets": isUnused(etcd?.listenSubnets),
  }).filter(([, isWrong]) => isWrong).map(([subject]) => ({
    code: "config.noAddress",
    subject,
    detail: `${subject} does not match any of this node's addresses` +
      (addresses.length > 0 ? ` (${addresses.join(", ")})` : ""),
  }));
}

/** Reports subnets without an address. The kubelet and etcd do not start until there is one. */
export function subnetsSetting(): Setting<readonly Problem[]> {
  return {
    name: "subnets",
    inputs: [weak(NodeAddress)],
    plan: (config) => subnetProblems(config, hostNames(config).addresses),
    apply: (problems) => problems,
    // A sysctl or a static pod can also give the machine an address.
    predict: (next, running) =>
      keepsFields(next, running, "network", "sysctls", "pods")
        ? subnetProblems(next, hostNames(next).addresses)
        : [],
  };
}

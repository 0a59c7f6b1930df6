/** Checks a folder as a whole. A node cannot: it knows only its own configuration. */
import { isIP } from "node:net";
import { canonicalIp, isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { isCidr } from "$lib/config/endpoint.ts";
import {
  currentConfig,
  effectiveInstaller,
  localApiPort,
  type MachineConfig,
  splitUrl,
} from "$lib/config/mod.ts";
import { addressed, staticAddresses } from "$lib/config/validate/network_rules.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import type { FolderNode } from "./cluster_file.ts";

/** A node of the folder with its rendered configuration. */
export interface ConfiguredNode {
  readonly node: FolderNode;
  readonly config: MachineConfig;
}

/**
 * Returns the warnings about the rendered nodes, each once.
 *
 * @param all all nodes of the folder, also those that were not rendered
 */
export function folderWarnings(
  rendered: readonly ConfiguredNode[],
  all: readonly FolderNode[],
): string[] {
  const ofNodes = rendered.flatMap((configured) => [
    ...endpointWarnings(configured.config, all),
    ...endpointPortWarnings(configured, all),
    ...subnetWarnings(configured),
    ...virtualIpWarnings(configured.config, all),
  ]);
  return [...new Set([...ofNodes, ...duplicateWarnings(rendered), ...quorumWarnings(all)])];
}

/** Whether a node needs images of a build that no registry has, and has no mirror for them. */
export function lacksMirror(config: MachineConfig): boolean {
  // A node replaces Talos' images with ours.
  const { machine } = currentConfig(config).config;
  const mirrors = machine.registries?.mirrors ?? {};
  const isUnpublished = [effectiveInstaller(machine.install?.image), machine.kubelet?.image]
    .some((image) => image?.startsWith(`${IMAGE_PREFIX}/`));
  return isUnpublished && !(IMAGE_PREFIX in mirrors) && !("*" in mirrors);
}

/** Returns the node that has this name or address. */
export function nodeAt(name: string, nodes: readonly FolderNode[]): FolderNode | undefined {
  const wanted = comparable(name);
  return nodes.find(({ host, address }) => [host, address].map(comparable).includes(wanted));
}

function comparable(name: string): string {
  return isIP(name) ? canonicalIp(name) : name.toLowerCase();
}

function endpointWarnings({ cluster }: MachineConfig, all: readonly FolderNode[]): string[] {
  const { endpoint } = cluster.controlPlane;
  const owner = nodeAt(splitUrl(endpoint).host, all);
  if (!owner) return [];
  if (owner.role === "worker") {
    return [
      `the endpoint ${endpoint} points to worker ${owner.host}, which does not run an API server`,
    ];
  }
  if (all.filter(({ role }) => role === "control-plane").length === 1) return [];
  return [
    `the endpoint ${endpoint} points to control plane node ${owner.host}, so the kubeconfig and ` +
    "new nodes depend on that one machine; use a load balancer or a virtual IP " +
    '("gen cluster --vip")',
  ];
}

/** A load balancer can use any port, but a node or a virtual IP has only the API server's. */
function endpointPortWarnings(
  { node, config }: ConfiguredNode,
  all: readonly FolderNode[],
): string[] {
  if (node.role === "worker") return [];
  const { endpoint } = config.cluster.controlPlane;
  const { host, port } = splitUrl(endpoint);
  const isVirtualIp = linksOf(config).some(({ vip }) =>
    vip?.ip && comparable(vip.ip) === comparable(host)
  );
  const isDirect = isVirtualIp || nodeAt(host, all)?.host === node.host;
  const used = Number(port || 443);
  const listening = localApiPort(config);
  if (!isDirect || used === listening) return [];
  return [
    `the endpoint ${endpoint} uses port ${used}, but the API server listens on port ` +
    `${listening}; change the endpoint to use that port`,
  ];
}

function quorumWarnings(all: readonly FolderNode[]): string[] {
  const count = all.filter(({ role }) => role === "control-plane").length;
  if (count === 0 || count % 2 === 1) return [];
  return [
    `with ${count} control plane nodes, etcd tolerates no more failures than with ${count - 1}, ` +
    `because it needs a majority; use ${count - 1} or ${count + 1}`,
  ];
}

/** Not among `folderWarnings()`, because a folder that was just generated may be incomplete. */
export function schedulingWarnings(
  rendered: readonly ConfiguredNode[],
  all: readonly FolderNode[],
): string[] {
  const acceptsPods = ({ node, config }: ConfiguredNode) =>
    node.role === "worker" || config.cluster.allowSchedulingOnControlPlanes;
  // A node that wasn't rendered may accept them.
  if (rendered.length < all.length || rendered.some(acceptsPods)) return [];
  return [
    "the cluster folder has no workers, and no control plane node accepts ordinary pods; add a " +
    "worker, or set cluster.allowSchedulingOnControlPlanes: true in a control-plane patch",
  ];
}

/** The address can come from DHCP, so that the rule for static addresses does not see it. */
function subnetWarnings({ node, config }: ConfiguredNode): string[] {
  const { ip } = node;
  if (!ip || ownAddresses(config).includes(comparable(ip))) return [];
  const { podSubnets = [], serviceSubnets = [] } = config.cluster.network ?? {};
  return [...podSubnets, ...serviceSubnets]
    .filter((subnet) => isCidr(subnet) && isInNetwork(ip, parseCidr(subnet)))
    .map((subnet) =>
      `${node.host}: ${ip} is inside the pod or service subnet ${subnet}; ` +
      "change the address or the subnet"
    );
}

function virtualIpWarnings(config: MachineConfig, all: readonly FolderNode[]): string[] {
  const { podSubnets = [], serviceSubnets = [] } = config.cluster.network ?? {};
  const subnets = [...podSubnets, ...serviceSubnets].filter(isCidr);
  return linksOf(config).flatMap(({ vip }) => vip?.ip || []).flatMap((ip) => {
    const owner = nodeAt(ip, all);
    if (owner) {
      return `the virtual IP ${ip} is already assigned to ${owner.host}; choose an unused address`;
    }
    const subnet = subnets.find((subnet) => isInNetwork(ip, parseCidr(subnet)));
    return subnet ? `the virtual IP ${ip} is inside the pod or service subnet ${subnet}` : [];
  });
}

/** A patch in `all/` that was meant for one node gives each node the same name or address. */
function duplicateWarnings(rendered: readonly ConfiguredNode[]): string[] {
  const addresses = new Set(rendered.map(({ node }) => comparable(node.address)));
  const claims = rendered.flatMap(({ node, config }) => {
    const hostname = config.machine.network?.hostname;
    // Nodes may share other addresses on purpose, such as one on a dummy interface.
    const claimed = new Set(ownAddresses(config).filter((address) => addresses.has(address)));
    const values = [...claimed].map((address) => `the address ${address}`);
    if (hostname) values.push(`the hostname ${hostname}`);
    return values.map((value) => ({ value, host: node.host }));
  });
  return [...Map.groupBy(claims, ({ value }) => value)]
    .filter(([, owners]) => owners.length > 1)
    .map(([value, owners]) =>
      `${owners.map(({ host }) => host).join(" and ")} would share ${value}; ` +
      "give each node its own value with a patch in node/HOST"
    );
}

function linksOf({ machine }: MachineConfig): ReturnType<typeof addressed> {
  return addressed(machine.network?.interfaces ?? []);
}

function ownAddresses(config: MachineConfig): string[] {
  return linksOf(config).flatMap(staticAddresses)
    .map(([, cidr]) => comparable(parseCidr(cidr).address));
}

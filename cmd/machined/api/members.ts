/** The members of the cluster: the Nodes of Kubernetes, or else those that were last seen. */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { isControlPlaneNode, type KubeNode, listNodeSummaries } from "$lib/kube/mod.ts";
import type { MemberSpec } from "$lib/resources/mod.ts";
import { hostNames, ownNodeName } from "../identity/names.ts";
import type { KnownNodes } from "../kubernetes/approval/known_nodes.ts";
import { ownKube } from "../kubernetes/node/node.ts";
import type { Machine } from "../machine.ts";

const KUBERNETES_MS = 10_000;

export async function members(
  machine: Machine,
  config: MachineConfig,
): Promise<Record<string, MemberSpec>> {
  const own: MemberSpec = {
    hostname: ownNodeName(config),
    machineType: isControlPlane(config) ? "controlplane" : "worker",
    operatingSystem: `Talos (${machine.host.version})`,
    addresses: hostNames(config).addresses,
  };
  // A kubelet may read only its own Node.
  if (own.machineType === "worker") return { [own.hostname]: own };
  const hasEtcd = machine.services.status("etcd")?.up;
  const nodes = hasEtcd ? await listNodes(machine).catch(() => undefined) : undefined;
  return await clusterMembers(own, nodes, machine.etcd.knownNodes);
}

/** @param nodes undefined if Kubernetes does not answer */
export async function clusterMembers(
  own: MemberSpec,
  nodes: readonly KubeNode[] | undefined,
  known: KnownNodes,
): Promise<Record<string, MemberSpec>> {
  if (!nodes) return byName([...await rememberedMembers(known), own]);
  await known.update(nodes, Date.now());
  const listed = nodes.map(nodeMember);
  const self = listed.find(({ hostname }) => hostname === own.hostname) ?? own;
  // A new Node has no labels yet.
  return byName([...listed, { ...self, machineType: own.machineType }]);
}

function byName(all: readonly MemberSpec[]): Record<string, MemberSpec> {
  return Object.fromEntries(all.map((member) => [member.hostname, member]));
}

async function rememberedMembers(known: KnownNodes): Promise<MemberSpec[]> {
  return (await known.lastListed()).map(({ name, address, isControlPlane }) => ({
    hostname: name,
    machineType: isControlPlane ? "controlplane" : "worker",
    operatingSystem: "",
    addresses: [address],
  }));
}

function nodeMember(node: KubeNode): MemberSpec {
  const { addresses = [], nodeInfo } = node.status ?? {};
  return {
    hostname: node.metadata.name,
    machineType: isControlPlaneNode(node) ? "controlplane" : "worker",
    operatingSystem: nodeInfo?.osImage ?? "",
    addresses: addresses.filter(({ type }) => type.endsWith("IP")).map(({ address }) => address),
  };
}

async function listNodes(machine: Machine): Promise<KubeNode[]> {
  using client = await ownKube(machine);
  return await listNodeSummaries(client.kube, { signal: AbortSignal.timeout(KUBERNETES_MS) });
}

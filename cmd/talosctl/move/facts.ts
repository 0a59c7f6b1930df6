/** Reads what `check-move` needs from a Talos node and its cluster. It changes nothing. */
import { lookup } from "node:dns/promises";
import { fromBinary } from "@bufbuild/protobuf";
import { BytesValueSchema } from "@bufbuild/protobuf/wkt";
import { parse } from "yaml";
import { canonicalIp } from "$lib/codec/mod.ts";
import { type MachineConfig, parseConfig, splitUrl, virtualIps } from "$lib/config/mod.ts";
import type { EtcdMember } from "$lib/diagnosis/mod.ts";
import {
  eachObject,
  isControlPlaneNode,
  type KubeNode,
  nodeAddress,
  TYPES,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Resource, State } from "$proto/cosi/state_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { hostOf } from "../client/route.ts";
import { talosVersionOf } from "../client/talos.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import type { Device } from "../erase/erasure.ts";
import { DISCOVERED_VOLUMES } from "../erase/node.ts";
import { type BoundVolume, readBoundVolumes } from "../erase/volumes.ts";
import { withoutUnsupported } from "../folder/import/unsupported.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { withEndpoint } from "../nodes/direct.ts";
import { isSameHost, listEtcdMembers, readEtcdService } from "../nodes/talos_nodes.ts";

const CALL = { timeoutMs: 10_000 };
const KUBERNETES_MS = 30_000;
const CONFIGS = { namespace: "config", type: "MachineConfigs.config.talos.dev" };
const SYSTEM_DISKS = { namespace: "runtime", type: "SystemDisks.block.talos.dev" };

/** Something that the check needs, or the reason why it couldn't be read. */
export type Fact<T> = T | Error;

export interface TalosNode {
  /** The IP address that `--nodes` names. */
  readonly address: string;
  readonly hostname: string;
  readonly talosVersion: string;
  readonly isContainer: boolean;
  /** The device that Talos is installed on, such as `/dev/sda`, if it has reported one. */
  readonly systemDisk: string | undefined;
  /** The running configuration, exactly as it was submitted. */
  readonly liveText: string;
  /** Whether the node has saved a different configuration for its next boot. */
  readonly hasPendingChange: boolean;
}

export interface Member extends EtcdMember {
  /** An address at which this computer has reached the member's node. */
  readonly endpoint?: string | undefined;
}

export interface EtcdFacts {
  /** The version that the cluster's data has, such as `3.7.0`. */
  readonly version: string;
  readonly members: readonly Member[];
}

export interface KubernetesFacts {
  /** The API server's version, such as `v1.35.4`. */
  readonly version: string;
  readonly nodes: readonly KubeNode[];
  readonly volumes: readonly BoundVolume[];
}

export interface ClusterFacts {
  readonly etcd: Fact<EtcdFacts>;
  readonly kubernetes: Fact<KubernetesFacts>;
  /** What the host of the cluster endpoint resolves to on this computer. */
  readonly endpointAddresses: Fact<readonly string[]>;
  /** The virtual IPs in the configurations of the other healthy control plane nodes. */
  readonly otherVirtualIps: Fact<readonly string[]>;
  /** The host names of the nodes that respond at the talosconfig's endpoints. */
  readonly clientEndpoints: readonly string[];
}

/** @throws {Error} if the node is unreachable, doesn't run Talos, or withholds its configuration */
export async function readTalosNode(client: Client, node: string): Promise<TalosNode> {
  using direct = withEndpoint(client, node, []);
  const [answer] = await direct.unary(MachineService.method.version, {}, CALL);
  const talosVersion = answer && talosVersionOf(answer.message);
  if (!talosVersion) throw new Error(`Cannot check ${node}: the node does not run Talos`);
  const configs = await readConfigs(direct);
  const liveText = configs.get("v1alpha1");
  if (!liveText) throw new Error(`Cannot check ${node}: the node has no configuration`);
  // Behind a proxy, this computer may be unable to resolve the name.
  const [address = hostOf(node)] = await resolve(hostOf(node)).catch(() => []);
  return {
    address,
    hostname: await readHostname(direct),
    talosVersion,
    isContainer: answer.message.platform?.mode === "container",
    systemDisk: await readSystemDisk(direct).catch(() => undefined),
    liveText,
    hasPendingChange: (configs.get("persistent") ?? liveText) !== liveText,
  };
}

async function listResources(direct: Client, kind: typeof CONFIGS): Promise<Resource[]> {
  const answers = await Array.fromAsync(direct.stream(State.method.list, kind, CALL));
  return answers.flatMap(({ message }) => message.resource ?? []);
}

/** Returns a node's configurations by ID. Both systems serve them as this resource. */
async function readConfigs(direct: Client): Promise<Map<string, string>> {
  const resources = await listResources(direct, CONFIGS);
  return new Map(resources.map(({ metadata, spec }) => {
    // The spec has the same encoding as this wrapper: the text is its first field.
    const { value } = fromBinary(BytesValueSchema, spec?.protoSpec ?? new Uint8Array());
    return [metadata?.id ?? "", new TextDecoder().decode(value)];
  }));
}

async function readSystemDisk(direct: Client): Promise<string | undefined> {
  const [disk] = await listResources(direct, SYSTEM_DISKS);
  return parse(disk?.spec?.yamlSpec ?? "")?.devPath;
}

export async function readDevices(direct: Client): Promise<Device[]> {
  const resources = await listResources(direct, DISCOVERED_VOLUMES);
  return resources.flatMap(({ spec }) => parse(spec?.yamlSpec ?? "") ?? []);
}

async function readHostname(direct: Client): Promise<string> {
  const [answer] = await direct.unary(MachineService.method.hostname, {}, CALL);
  return answer?.message.hostname ?? "";
}

/** Returns the part of a configuration that this OS understands, if it can be parsed at all. */
export function supportedPart(text: string): MachineConfig | undefined {
  const { config, unsupported = [] } = parseConfig(withoutUnsupported(text).text);
  // One unusable document keeps all of them from being merged into the result.
  return unsupported.length === 0 ? config : undefined;
}

/**
 * Reads as much as it can, and never rejects.
 *
 * @param config the node's running configuration
 * @param endpoints the talosconfig's own endpoints, even if `client` uses others
 */
export async function readCluster(
  client: Client,
  node: TalosNode,
  config: MachineConfig,
  endpoints: readonly string[],
): Promise<ClusterFacts> {
  const controlPlane = findControlPlane(client);
  const [kubernetes, endpointAddresses, atEndpoints] = await Promise.all([
    attempt(async () => await readKubernetes(await controlPlane)),
    attempt(() => resolve(splitUrl(config.cluster.controlPlane.endpoint).host)),
    askHosts(client, endpoints),
  ]);
  const listed = kubernetes instanceof Error ? [] : kubernetes.nodes.filter(isControlPlaneNode);
  const addresses = [
    ...client.nodes,
    ...endpoints,
    ...listed.flatMap((one) => nodeAddress(one) || []),
  ];
  const etcd = await attempt(async () => await readEtcd(client, await controlPlane, addresses));
  const clientEndpoints = atEndpoints.map(({ hostname }) => hostname);
  const otherVirtualIps = await attempt(() => readOtherVirtualIps(client, node, config, etcd));
  return { etcd, kubernetes, endpointAddresses, otherVirtualIps, clientEndpoints };
}

export function attempt<T>(read: () => Promise<T>): Promise<Fact<T>> {
  return read().catch((error) => new Error(messageOf(error)));
}

/** Returns a client for a proven control plane node of either system. */
async function findControlPlane(client: Client): Promise<Client> {
  const talos = await findTalosControlPlane([client.withoutNodes(), client]);
  return talos?.client ?? client.withoutNodes().asControlPlane();
}

/**
 * Talos doesn't check other members, so each one is asked for its own health.
 *
 * @param addresses where the members may respond, in case etcd is on another network
 */
async function readEtcd(
  client: Client,
  controlPlane: Client,
  addresses: readonly string[],
): Promise<EtcdFacts> {
  const [answer] = await controlPlane.unary(MachineService.method.etcdStatus, {}, CALL);
  const status = answer?.message.memberStatus;
  const version = status?.storageVersion || status?.protocolVersion;
  if (!version) throw new Error("etcd did not report its version");
  const listed = await listEtcdMembers(controlPlane);
  const hosts = await askHosts(client, [...addresses, ...listed.map(({ address }) => address)]);
  // A member keeps its node's old host name until etcd restarts.
  const unlisted = hosts
    .filter(({ hostname }) => !listed.some(({ name }) => isSameHost(hostname, name)));
  const members = listed.map((member) => {
    const named = hosts.find(({ hostname }) => isSameHost(hostname, member.name));
    const renamed = unlisted.find(({ endpoint }) => endpoint === member.address);
    const own = named ?? renamed;
    const name = own?.hostname ?? member.name;
    return { ...member, name, isHealthy: own?.hasHealthyEtcd ?? false, endpoint: own?.endpoint };
  });
  return { version, members };
}

async function readKubernetes(controlPlane: Client): Promise<KubernetesFacts> {
  using access = new KubeAccess(controlPlane, "");
  const kube = await access.client();
  const signal = AbortSignal.any([controlPlane.signal, AbortSignal.timeout(KUBERNETES_MS)]);
  return {
    version: await kube.version({ signal }),
    nodes: await Array.fromAsync(eachObject<KubeNode>(kube, TYPES.nodes, {}, { signal })),
    volumes: await readBoundVolumes(kube, { signal }),
  };
}

async function resolve(host: string): Promise<string[]> {
  return (await lookup(host, { all: true })).map(({ address }) => canonicalIp(address));
}

/** Calls each address directly, and leaves out those that don't respond. */
async function askHosts(client: Client, endpoints: readonly string[]) {
  const hosts = await Promise.all([...new Set(endpoints)].map(async (endpoint) => {
    using direct = withEndpoint(client, endpoint, []);
    const hostname = await readHostname(direct).catch(() => undefined);
    if (hostname === undefined) return [];
    return { endpoint, hostname, hasHealthyEtcd: (await readEtcdService(direct)).isHealthy };
  }));
  return hosts.flat();
}

export function virtualIpsOf({ machine }: MachineConfig): string[] {
  return virtualIps(machine.network?.interfaces ?? []).map(canonicalIp);
}

/** Asks the other nodes only if this one has a virtual IP that they would have to take over. */
async function readOtherVirtualIps(
  client: Client,
  node: TalosNode,
  config: MachineConfig,
  etcd: Fact<EtcdFacts>,
): Promise<string[]> {
  if (virtualIpsOf(config).length === 0) return [];
  if (etcd instanceof Error) throw etcd;
  const lists = await Promise.all(
    healthyPeers(node, etcd).map(async ({ address, endpoint = address }) => {
      using direct = withEndpoint(client, endpoint, []);
      const other = supportedPart((await readConfigs(direct)).get("v1alpha1") ?? "");
      if (!other) throw new Error(`the configuration of ${address} cannot be parsed`);
      return virtualIpsOf(other);
    }),
  );
  return lists.flat();
}

/** etcd can be on a different network than the API, so this also compares names. */
export function isMemberOf({ address, hostname }: TalosNode, member: EtcdMember): boolean {
  return member.address === address || isSameHost(member.name, hostname);
}

/** Returns the other members that could keep the cluster running. */
export function healthyPeers(node: TalosNode, { members }: EtcdFacts): Member[] {
  return members.filter((one) => one.isHealthy && !one.isLearner && !isMemberOf(node, one));
}

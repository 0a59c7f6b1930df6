/** Judges Talos nodes, which don't report problems, by what Kubernetes and etcd know about them. */
import { isExpectedNode } from "$lib/access/mod.ts";
import { isIP } from "node:net";
import { create } from "@bufbuild/protobuf";
import {
  asWorkerAnswer,
  type EtcdMember,
  hasQuorum,
  isNamed,
  isTalos,
  listedMembers,
  type NodeReport,
  withEtcdMembership,
} from "$lib/diagnosis/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Members,
  MembersSchema,
  type NodeProblems,
  NodeProblemsSchema,
} from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { Client } from "../client/client.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";

const CALL = { timeoutMs: 10_000 };
/** No real etcd cluster has more members. */
const MAX_MEMBERS = 9;

/** Returns a client for the node of a report. */
type ClientOf<R> = (report: R) => Client;

/** Returns the report of a Talos node. It counts as a worker until etcd lists it as a member. */
export async function talosReport(
  client: Client,
  node: string,
  talosVersion: string,
): Promise<NodeReport> {
  return { node, talosVersion, answer: await answerFor(client, node) };
}

/** Writes the answer to `Problems` that a Talos node can't give. */
async function answerFor(client: Client, node: string): Promise<NodeProblems> {
  const [named] = await client.unary(MachineService.method.hostname, {}, CALL).catch(() => []);
  const hostname = named?.message.hostname ?? "";
  return asWorkerAnswer(create(NodeProblemsSchema, { hostname, addresses: [node], state: {} }));
}

/** Returns the report of a Talos control plane among the endpoints, with the cluster's Nodes. */
export async function askTalosEndpoint(endpoints: Client): Promise<NodeReport | undefined> {
  const controlPlane = await findTalosControlPlane([endpoints]);
  if (!controlPlane) return undefined;
  const { client, address, talosVersion } = controlPlane;
  const [answer, members] = await Promise.all([answerFor(client, address), listNodes(client)]);
  // The endpoint can be a virtual IP or a DNS name, which neither Kubernetes nor etcd lists.
  const node = members.nodes.find((one) => one.controlPlane && isNamed(one, answer))?.address ||
    address;
  return { node, target: address, talosVersion, answer: { ...answer, addresses: [node], members } };
}

/**
 * Returns the addresses of etcd's members according to a Talos endpoint. It may be lying, which is
 * harmless, because a node at one of them still has to prove that it's a control plane.
 */
export async function claimedEtcdAddresses({ balancer, signal }: Client): Promise<string[]> {
  const router = async () => ({ connection: await balancer.connection() });
  const endpoint = new Client(balancer, [], signal, undefined, router);
  const members = await listEtcdMembers(endpoint).catch(() => []);
  return members.slice(0, MAX_MEMBERS).map(({ address }) => address).filter((one) => isIP(one));
}

/** Adds what Kubernetes and etcd know about the Talos nodes. Without any, it makes no call. */
export async function judgeTalosNodes<R extends NodeReport>(
  given: readonly R[],
  clientOf: ClientOf<R>,
): Promise<R[]> {
  if (!given.some(isTalos)) return [...given];
  const reports = await withNodeList(given, clientOf);
  const members = await readMembership(reports, clientOf).catch(() => undefined);
  if (!members) return reports;
  return reports.map((one) => isTalos(one) ? withEtcdMembership(one, members, reports) : one);
}

/** Lists the Nodes through a Talos control plane, unless one of our control planes has done so. */
async function withNodeList<R extends NodeReport>(
  reports: readonly R[],
  clientOf: ClientOf<R>,
): Promise<R[]> {
  const talos = reports.filter(isTalos);
  const isListed = listedMembers(reports) || talos.some(({ answer }) => answer?.members);
  const controlPlane = isListed ? undefined : await findTalosControlPlane(talos.map(clientOf));
  if (!controlPlane) return [...reports];
  const members = await listNodes(controlPlane.client);
  return reports.map((one) =>
    one === talos[0] ? { ...one, answer: { ...one.answer, members } } : one
  );
}

async function listNodes(controlPlane: Client): Promise<Members> {
  // Only clusters whose control planes all run Talos need these modules.
  const { KubeAccess } = await import("../kubernetes/access.ts");
  const { readNodeList } = await import("$lib/health/mod.ts");
  const signal = AbortSignal.any([controlPlane.signal, AbortSignal.timeout(CALL.timeoutMs)]);
  try {
    using access = new KubeAccess(controlPlane, "");
    const { members } = await readNodeList(await access.client(), signal);
    return members;
  } catch (error) {
    return create(MembersSchema, { error: messageOf(error) });
  }
}

/** Asks one of our control planes for etcd's members and their health, or else Talos. */
async function readMembership<R extends NodeReport>(
  reports: readonly R[],
  clientOf: ClientOf<R>,
): Promise<EtcdMember[] | undefined> {
  const witness = reports.find((one) => one.isProven && hasQuorum(one));
  if (witness) return await listEtcdMembers(clientOf(witness), { checkHealth: true });
  const talos = reports.filter(isTalos);
  const controlPlane = await findTalosControlPlane(talos.map(clientOf));
  if (!controlPlane) return undefined;
  const members = await listEtcdMembers(controlPlane.client);
  // Talos doesn't check other members, so each one has to speak for itself.
  return await Promise.all(members.map(async (member) => {
    const own = talos.find((one) => withEtcdMembership(one, [member], reports).isControlPlane);
    const service = own && await readEtcdService(clientOf(own));
    return { ...member, isHealthy: service?.isHealthy ?? false };
  }));
}

/** Returns the state of a Talos node's etcd service. Both are false if the node doesn't respond. */
export async function readEtcdService(
  client: Client,
): Promise<{ isRunning: boolean; isHealthy: boolean }> {
  const [answer] = await client.unary(MachineService.method.serviceList, {}, CALL).catch(() => []);
  const etcd = answer?.message.services.find(({ id }) => id === "etcd");
  const isRunning = etcd?.state === "Running";
  return { isRunning, isHealthy: isRunning && etcd.health?.healthy === true };
}

/** Returns etcd's members. Without `checkHealth`, they all count as healthy. */
export async function listEtcdMembers(
  controlPlane: Client,
  { checkHealth = false } = {},
): Promise<EtcdMember[]> {
  const [answer] = await controlPlane
    .unary(MachineService.method.etcdMemberList, { queryLocal: true, checkHealth }, CALL);
  const { details = [], unhealthy = [] } = answer?.message ?? {};
  return details.map(({ id, hostname, isLearner, peerUrls: [url = ""] }) => {
    const address = URL.parse(url)?.hostname.replace(/[[\]]/g, "") ?? "";
    return {
      id,
      name: hostname || address,
      address,
      isLearner,
      isHealthy: !unhealthy.includes(id),
    };
  });
}

/** Compares two host names, either of which may lack its domain. */
export function isSameHost(a: string, b: string): boolean {
  const first = a.toLowerCase();
  const second = b.toLowerCase();
  return isExpectedNode(first, second) || isExpectedNode(second, first);
}

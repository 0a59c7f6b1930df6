/** Asks the nodes of a cluster for their problems and their state. */
import { durationMs } from "@bufbuild/protobuf/wkt";
import {
  asWorkerAnswer,
  isTalos,
  isUntrusted,
  kubernetesNodeOf,
  listedMembers,
  listFault,
  needsEvidence,
  type NodeReport,
  withoutForeignAddresses,
  withoutMixups,
} from "$lib/diagnosis/mod.ts";
import {
  EtcdState,
  InspectService,
  type NodeProblems,
  type RemovedNode,
} from "$proto/inspect/inspect_pb.ts";
import type { Answer, Client } from "../client/client.ts";
import { isUnproven } from "../client/control_plane.ts";
import { endpointName, parseEndpoint } from "../client/endpoints.ts";
import { failureOf, NodesError, type StatusName } from "../client/errors.ts";
import {
  askTalosEndpoint,
  claimedEtcdAddresses,
  judgeTalosNodes,
  talosReport,
} from "./talos_nodes.ts";

const ANSWER_MS = 20_000;
/** A node runs so many probes at once. Each can take 10 s. */
const MAX_PROBES = 4;
/** For this long, reports still name a deleted node that does not answer. */
const REMOVED_MS = 3_600_000;

/** The answers of the nodes that the user has asked about. */
export interface Reports {
  readonly reports: readonly NodeReport[];
  /** The whole cluster, if it was asked only to compare. */
  readonly others?: readonly NodeReport[];
  /** What the user has to know about the list of nodes. */
  readonly notes: readonly string[];
}

/**
 * Asks these nodes, or the whole cluster if there are none.
 *
 * @param wantsOthers whether to ask the cluster about a node even if its own answer is enough
 * @param probes whether the nodes first try what pods do, for which they start one
 * @param measure whether the probes also ping running pods, and measure the loss of packets
 * @throws {Error} if the talosconfig fits no node
 */
export async function askNodes(
  client: Client,
  nodes: readonly string[],
  { wantsOthers = false, probes = false, measure = false } = {},
): Promise<Reports> {
  if (nodes.length === 0) return await askCluster(client, [], { probes, measure });
  const reports = await askEach(client, nodes, { members: true, probes, measure });
  if (reports.every(({ hasNoEndpoint }) => hasNoEndpoint)) return { reports, notes: [] };
  // Only control planes list the nodes of Kubernetes.
  const others = wantsOthers || reports.some(needsEvidence)
    ? (await askCluster(client, reports)).reports
    : reports.some(({ answer }) => answer?.members)
    ? []
    : [await askEndpoint(client)];
  const judged = await judgeTalosNodes([...reports, ...others], (one) => clientOf(client, one));
  const listed = listedMembers([...judged.slice(reports.length), ...judged])?.nodes;
  const all = withoutForeignAddresses(judged);
  const own = withoutMixups(all.slice(0, reports.length), listed);
  return { reports: own, others: all.slice(reports.length), notes: roleNotes(own) };
}

/** Lets the endpoint, which forwards the calls, test its way to the nodes that do not answer. */
export async function withProbes(client: Client, asked: Reports): Promise<Reports> {
  const { reports, others = [] } = asked;
  const endpoint = [...reports, ...others].find(({ target, isProven }) => target && isProven);
  const from = endpoint?.answer?.hostname;
  const silent = reports.filter(isSilent).slice(0, MAX_PROBES);
  const probe = async (report: NodeReport): Promise<NodeReport> => {
    if (!endpoint?.target || from === undefined || !silent.includes(report)) return report;
    try {
      const target = endpointName(parseEndpoint(report.node));
      const [reply] = await client.only(endpoint.target).asControlPlane()
        .unary(InspectService.method.probe, { target }, { timeoutMs: ANSWER_MS });
      return { ...report, probe: { from, steps: reply?.message.steps ?? [] } };
    } catch {
      // The role os:reader may not probe.
      client.signal.throwIfAborted();
      return report;
    }
  };
  return { ...asked, reports: await Promise.all(reports.map(probe)) };
}

function isSilent(report: NodeReport): boolean {
  return report.error !== undefined && !isUntrusted(report);
}

function askEach(client: Client, nodes: readonly string[], request = {}) {
  return Promise.all([...new Set(nodes)].map((node) => ask(client.only(node), node, request)));
}

/** Asks an endpoint for the cluster's nodes. If it runs Talos, one of our control planes may. */
async function askEndpoint(
  client: Client,
  { probes = false, measure = false } = {},
): Promise<NodeReport> {
  const endpoints = client.withoutNodes();
  const request = { members: true, probes, measure };
  const report = await ask(endpoints, client.balancer.first, request);
  if (!isTalos(report)) return report;
  const ours = (await askEach(client, await claimedEtcdAddresses(endpoints), request))
    .filter(({ isProven }) => isProven);
  const listsNodes = ({ answer }: NodeReport) => answer?.members?.complete;
  const listing = ours.find(listsNodes);
  if (listing) return listing;
  const talos = await askTalosEndpoint(endpoints) ?? report;
  // While Kubernetes is down, only our control planes still know the others.
  return listsNodes(talos) ? talos : ours[0] ?? talos;
}

function clientOf(client: Client, { node, target = node }: NodeReport): Client {
  return client.only(target);
}

/** Asks an endpoint, the nodes that it knows, and those of the context, except the `known` ones. */
export async function askCluster(
  client: Client,
  known: readonly NodeReport[] = [],
  probing: { readonly probes?: boolean; readonly measure?: boolean } = {},
): Promise<Reports> {
  const first = await askEndpoint(client, probing);
  if (!first.answer) return { reports: [first], notes: [] };
  // A worker could name the addresses of other nodes, so that they are not asked.
  const addresses = first.isProven ? first.answer.addresses : [first.node];
  let { members } = first.answer;
  const listed = () => [...members?.controlPlanes ?? [], ...members?.workers ?? []];
  const own = kubernetesNodeOf({ ...first, node: "" }, [first])?.address;
  const target = own || listed().find((node) => addresses.includes(node));
  const asked: NodeReport[] = [{
    ...first,
    node: target ?? first.node,
    target: first.target ?? target ?? addresses[0],
  }];
  const isListed = (node: string) => members?.nodes.some(({ address }) => address === node);
  const askNew = async (nodes: readonly string[]) => {
    const isAsked = (node: string) =>
      (node === first.node || addresses.includes(node)) && !isListed(node) ||
      [...asked, ...known].some((one) => one.node === node);
    asked.push(...await askEach(client, nodes.filter((node) => !isAsked(node)), probing));
  };
  await askNew([...listed(), ...client.nodes]);
  // The endpoint may be the node that is cut off. And while a node did not answer, its last
  // heartbeat has aged.
  const healthy = asked.find(({ answer }) => answer?.state?.etcd === EtcdState.QUORUM);
  if (healthy && (!members?.complete || asked.some(({ answer }) => !answer))) {
    const [again] = await askEach(client, [healthy.target ?? healthy.node], { members: true });
    if (again?.answer?.members?.complete) {
      members = again.answer.members;
      for (const { answer } of asked) {
        if (answer) {
          answer.members = answer === healthy.answer ? members : undefined;
        }
      }
      await askNew(listed());
    }
  }
  const removed = (members?.removed ?? []).filter(({ address }) =>
    ![...asked, ...known].some(({ node }) => node === address)
  );
  asked.push(...(await Promise.all(removed.map((one) => askRemoved(client, one)))).flat());
  const separate = withoutMixups(asked, members?.nodes);
  const machines = separate.filter((one, at) =>
    // A worker could give the name of another one to hide it.
    !separate.slice(0, at).some((other) => isSameMachine(one, other)) ||
    !one.isProven && isListed(one.node)
  );
  const withRoles = withoutForeignAddresses(machines).map((one) => {
    const isListedAsOne = members?.controlPlanes.includes(one.node) ?? false;
    return { ...one, isControlPlane: one.answer ? !!one.isProven : isListedAsOne };
  });
  const reports = await judgeTalosNodes(withRoles, (one) => clientOf(client, one));
  const notes = members?.complete
    ? []
    : [`${listFault([first])}, so workers may be missing; specify them with --nodes.`];
  return { reports, notes: [...notes, ...roleNotes(reports)] };
}

/**
 * Returns whether two reports come from one machine. The talosconfig can know a node by another
 * address than the cluster does.
 */
function isSameMachine(a: NodeReport, b: NodeReport): boolean {
  const identity = ({ node, answer }: NodeReport) =>
    answer ? `${answer.hostname} ${answer.addresses[0]}` : node;
  return a.isProven === b.isProven && identity(a) === identity(b);
}

/** Warns about each node that falsely claims to be a control plane. */
export function roleNotes(reports: readonly NodeReport[]): string[] {
  return reports.filter(({ hasFalseRole }) => hasFalseRole).map(({ node }) =>
    `warning: ${node} claims to be a control plane node, but this could not be verified, so it ` +
    "is treated as a worker. If it is a control plane node, use it as the endpoint; " +
    "otherwise it may be compromised."
  );
}

/**
 * Asks a node that Kubernetes no longer has. One that does not answer was probably removed on
 * purpose.
 */
async function askRemoved(
  client: Client,
  { name, address, age, listens }: RemovedNode,
): Promise<NodeReport[]> {
  // The address can belong to another machine by now, which refuses this client.
  const [report] = listens ? await askEach(client, [address]).catch(() => []) : [];
  if (report?.answer) return [report];
  if (!age || durationMs(age) > REMOVED_MS) return [];
  const detail = `Node ${name} used to be registered in Kubernetes at this address`;
  return [{ node: address, absence: { code: "node.removed", detail } }];
}

/** Errors that are about this client, not about the node. */
const REFUSALS: readonly StatusName[] = ["Unauthenticated", "PermissionDenied"];

/** Asks one node. */
export async function ask(
  client: Client,
  node: string,
  request = {},
): Promise<NodeReport> {
  try {
    const { reply, isProven } = await askWithProof(client, request);
    if (!reply) return { node, error: "no response" };
    const name = reply.named ? node : reply.node;
    if (isProven) return { node: name, answer: reply.message, isProven };
    const hasFalseRole = claimsControlPlane(reply);
    return { node: name, answer: asWorkerAnswer(reply.message), hasFalseRole };
  } catch (error) {
    client.signal.throwIfAborted();
    const failure = failureOf(node, error);
    const { reason, status, talosVersion, lacksRoute } = failure;
    if (talosVersion) return await talosReport(client, failure.node, talosVersion);
    const hasNoEndpoint = !(error instanceof NodesError);
    // The endpoint checks the client first. A refusal by another node must not hide the rest.
    if (hasNoEndpoint && status && REFUSALS.includes(status)) throw error;
    // With the talosconfig of another cluster, nothing can be said about the node.
    if (hasNoEndpoint && isUntrusted({ error: reason, status })) throw error;
    return { node, error: reason, status, hasNoEndpoint, ...lacksRoute && { lacksRoute } };
  }
}

interface Reply {
  readonly reply: Answer<NodeProblems> | undefined;
  readonly isProven: boolean;
}

/** Calls a node as a control plane, and if it is none, as a worker. */
async function askWithProof(client: Client, request: object): Promise<Reply> {
  const call = async (one: Client) => {
    const [reply] = await one
      .unary(InspectService.method.problems, request, { timeoutMs: ANSWER_MS });
    return reply;
  };
  try {
    const reply = await call(client.asControlPlane());
    return { reply, isProven: claimsControlPlane(reply) };
  } catch (error) {
    if (!isUnproven(error)) throw error;
  }
  return { reply: await call(client), isProven: false };
}

function claimsControlPlane(reply: Answer<NodeProblems> | undefined): boolean {
  return reply?.message.state?.machineType === "controlplane";
}

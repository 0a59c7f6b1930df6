/** Checks an erasure for the commands that take their nodes from the talosconfig or `--nodes`. */
import { COPY_VAR } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { Balancer } from "../client/balancer.ts";
import { Client } from "../client/client.ts";
import { parseEndpoint } from "../client/endpoints.ts";
import { NodesError } from "../client/errors.ts";
import { talosFailure, talosVersionOf, VERSION_MS } from "../client/talos.ts";
import { localKubernetes } from "../cluster/state.ts";
import { isSameHost, listEtcdMembers } from "../nodes/talos_nodes.ts";
import type { Session } from "../session.ts";
import { checkErasure, type EraseRequest } from "./check.ts";

/** @throws {Error} unless all nodes of `client` may be erased */
export async function approveErasure(
  session: Session,
  client: Client,
  order: Pick<EraseRequest, "erasure" | "allowsDataLoss" | "graceful">,
): Promise<void> {
  await requireOwnNodes(client);
  using known = await knownEndpoints(session, client);
  const endpoints = [client.withoutNodes(), known];
  if (order.graceful) await requireRemainingMember(client, endpoints);
  const nodes = new Map(client.nodeNames.map((node) => [node, client.forNode(node)]));
  const request = {
    ...order,
    nodes,
    endpoints,
    kubernetesEndpoint: await localKubernetes(session),
  };
  const { refusal, warnings } = await session.heartbeat
    .during(client.label, "checking for volumes", () => checkErasure(request));
  if (refusal !== undefined) throw new Error(refusal);
  for (const line of warnings) session.out.note(`warning: ${line}`);
}

/** @throws {Error} if a node doesn't respond, runs Talos, or isn't the expected machine */
async function requireOwnNodes(client: Client): Promise<void> {
  const own = client.withSignal(client.signal);
  const answers = await own.unary(MachineService.method.version, {}, { timeoutMs: VERSION_MS });
  const talos = answers.flatMap(({ node, message }) => {
    const version = talosVersionOf(message);
    return version ? [talosFailure(node, version)] : [];
  });
  const failures = [...own.failures, ...talos];
  if (failures.length > 0) throw new NodesError(failures);
  await client.confirmNames();
}

/** Returns a client for all known nodes, because `--endpoints` may name only a worker. */
async function knownEndpoints({ selection }: Session, client: Client): Promise<Client> {
  const known = (await selection.knownNodes()).filter((node) => node.isControlPlane !== false);
  const endpoints = known.map(({ endpoint }) => parseEndpoint(endpoint));
  const balancer = new Balancer({ ...client.balancer.options, endpoints, order: "ordered" });
  return new Client(balancer, [], client.signal);
}

/**
 * Refuses a graceful reset of all etcd members. The nodes themselves would only refuse for the last
 * one, after the others have been erased.
 */
async function requireRemainingMember(client: Client, endpoints: readonly Client[]): Promise<void> {
  // If etcd doesn't respond, its members refuse a graceful reset anyway.
  const members = await Promise.any(endpoints.map((one) => listEtcdMembers(one))).catch(() => []);
  if (members.length === 0) return;
  const selected = await client.withSignal(client.signal).unary(MachineService.method.hostname, {});
  const remaining = members.filter(({ name, address, isLearner }) =>
    !isLearner &&
    !selected.some(({ node, message }) => node === address || isSameHost(message.hostname, name))
  );
  if (remaining.length > 0) return;
  throw new Error(
    `Cannot reset ${client.label}: etcd would have no members left, which destroys the cluster; ` +
      `to do that anyway, run "talosctl etcd snapshot FILE", ${COPY_VAR}, and add --graceful=false`,
  );
}

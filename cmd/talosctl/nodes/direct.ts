/** Asks nodes for their problems over direct connections, for when the endpoints don't respond. */
import {
  areControlPlanesDown,
  isClientCutOff,
  isUntrusted,
  type NodeReport,
  withoutForeignAddresses,
} from "$lib/diagnosis/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import { Balancer } from "../client/balancer.ts";
import { Client } from "../client/client.ts";
import { endpointName, parseEndpoint } from "../client/endpoints.ts";
import { failureOf } from "../client/errors.ts";
import { hasAddress, type KnownNode } from "../client/known_nodes.ts";
import { ask, type Reports, roleNotes } from "./reports.ts";
import type { Unchecked } from "./unchecked.ts";

export type DirectReport = NodeReport & {
  readonly endpoint: string;
  /** Whether the node is one of the client's endpoints. */
  readonly isEndpoint: boolean;
};

/** Tries all endpoints in parallel, and returns as soon as one accepts a connection. */
export function connectToAnyEndpoint({ balancer }: Client): Promise<boolean> {
  const attempts = balancer.connections.map(({ channel }) => channel.connect());
  return Promise.any(attempts).then(() => true, () => false);
}

/** Returns a client with the same credentials and another endpoint. The caller disposes of it. */
export function withEndpoint(client: Client, endpoint: string, nodes = client.nodes): Client {
  const options = { ...client.balancer.options, endpoints: [parseEndpoint(endpoint)] };
  return new Client(new Balancer(options), nodes, client.signal);
}

/**
 * Asks all of these nodes in parallel. No node forwards a call, or can add a node to the list.
 *
 * @throws {Error} if the credentials seem to belong to another cluster
 */
export async function askDirectly(
  client: Client,
  known: readonly KnownNode[],
  request: object,
): Promise<DirectReport[]> {
  const endpoints = client.balancer.options.endpoints.map(endpointName);
  const reports = await Promise.all(known.map(async (node): Promise<DirectReport> => {
    const { address, endpoint, host, isControlPlane = false } = node;
    using own = withEndpoint(client, endpoint, []);
    const report = await ask(own, address, request).catch((error): NodeReport => {
      client.signal.throwIfAborted();
      // One node that refuses this client must not hide the others.
      const { reason, status } = failureOf(address, error);
      return { node: address, error: reason, status };
    });
    const isEndpoint = endpoints.some((one) => hasAddress(node, one));
    // Only endpoints have to be reachable from this computer.
    const lacksRoute = !report.answer && report.status === undefined && !isEndpoint;
    const identity = { node: address, endpoint, isEndpoint, isControlPlane };
    return { ...report, ...identity, ...host && { name: host }, lacksRoute, isDirect: true };
  }));
  const ofEndpoints = reports.filter(({ isEndpoint }) => isEndpoint);
  if (ofEndpoints.every(isUntrusted) && !reports.some(({ answer }) => answer)) {
    throw new Error(ofEndpoints.map(({ error }) => error).join("\n"));
  }
  return withoutForeignAddresses(reports);
}

/** Returns the result for a cluster in which no control plane node could be asked. */
export function outageReports(reports: readonly NodeReport[]): Reports {
  const responding = reports.filter(({ answer }) => answer);
  const others = reports.filter(({ answer }) => !answer);
  const names = (some: readonly NodeReport[]) => some.map(({ node }) => node).join(", ") || "none";
  const notes = [
    "No endpoint is working, so talosctl connected directly to every node that it knows.",
    `Reported: ${names(responding)}. Did not report: ${names(others)}.`,
  ];
  if (areControlPlanesDown(reports)) notes.push("All control plane nodes are unreachable.");
  if (isClientCutOff(reports)) {
    notes.push("Nothing responds at all, so check this computer's network first.");
  }
  if (responding.length > 0) {
    notes.push(
      "To run another command on a node, pass its address to both --endpoints and --nodes.",
    );
  }
  return { reports, notes: [...notes, ...roleNotes(reports)] };
}

/**
 * Returns the reports for `nodes` if all of them are endpoints. Another node can't be asked about
 * these, because an endpoint's address may only work on this computer.
 */
export function selectedEndpoints(
  direct: readonly DirectReport[],
  nodes: readonly string[],
): Reports | undefined {
  const isSelected = ({ node: address, endpoint }: DirectReport) =>
    nodes.some((node) => hasAddress({ address, endpoint }, node));
  const reports = direct.filter(isSelected);
  if (reports.length === 0 || !reports.every(({ isEndpoint }) => isEndpoint)) return undefined;
  return { reports, others: direct.filter((one) => !isSelected(one)), notes: roleNotes(reports) };
}

/** Lists the endpoints that failed, so that a broken load balancer doesn't go unnoticed. */
export function failedEndpoints(direct: readonly DirectReport[], substitute: string): Unchecked[] {
  return direct.flatMap(({ node, isEndpoint, error }): Unchecked[] => {
    if (!isEndpoint || error === undefined) return [];
    const reason = `the endpoint ${node} failed, so ${substitute} was used instead: ${
      quoted(error)
    }`;
    return [{ check: "node", reason, node, namespace: "", exempt: false }];
  });
}

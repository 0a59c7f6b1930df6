import { ExitStatus, flag } from "$lib/cli/mod.ts";
import { InspectService, type NodeProblems } from "$proto/inspect/inspect_pb.ts";
import type { Client } from "../client/client.ts";
import { NodesError, reasonOf, RpcError } from "../client/errors.ts";
import { diagnose, diagnosisLines, type NodeReport } from "../output/diagnosis.ts";
import { encoding } from "../output/printer.ts";
import { command, type Session } from "../session.ts";

/** The exit status if there is a problem. 1 means that talosctl could not find out. */
const HAS_PROBLEM = 2;
const ANSWER_MS = 20_000;

export const whyCommand = command({
  description: `Explain the problems of nodes or of the cluster

Prints the root causes on the nodes in --nodes, or else in the whole cluster.
The exit status is 0 without problems, 2 with problems, and 1 after an error.`,
  flags: {
    all: flag.boolean("explain every cause, also minor ones", { short: "a" }),
    insecure: flag.boolean("ask the insecure (encrypted with no auth) maintenance service", {
      short: "i",
    }),
    output: flag.string("output mode (text, json, yaml)", {
      short: "o",
      fallback: "text",
      choices: ["text", "json", "yaml"],
    }),
  },
  async run({ all, insecure, output }, session: Session) {
    const client = insecure ? await session.maintenanceClient([]) : await session.client();
    const { nodes } = session.target;
    const { reports, notes } = insecure
      ? { reports: [await ask(client, nodes[0] ?? "")], notes: [] }
      : nodes.length > 0
      ? { reports: await askEach(client, nodes), notes: [] }
      : await askCluster(client);
    const diagnosis = diagnose(reports, Date.now());
    const encode = await encoding(output);
    if (encode) session.out.write(encode(diagnosis));
    else for (const line of diagnosisLines(diagnosis, { all })) session.out.line(line);
    for (const note of notes) session.out.note(note);
    if (diagnosis.causes.length > 0) throw new ExitStatus(HAS_PROBLEM);
    if (encode) return;
    const asked = reports.length === 1 ? reports[0]?.node : `${reports.length} nodes`;
    session.out.note(`No known problem on ${asked}.`);
    session.out.note(
      'If something fails anyway, see "talosctl logs kubelet", "talosctl logs machined" and, ' +
        'unless the node is a container, "talosctl dmesg".',
    );
  },
});

function askEach(client: Client, nodes: readonly string[]): Promise<NodeReport[]> {
  return Promise.all([...new Set(nodes)].map((node) => ask(client.only(node), node)));
}

/** Asks an endpoint, the nodes that it knows, and those of the context. */
export async function askCluster(
  client: Client,
): Promise<{ reports: NodeReport[]; notes: string[] }> {
  const endpoint = client.balancer.connections[0]?.endpoint.host ?? "";
  const first = await ask(client.withoutNodes(), endpoint, { members: true });
  if (!first.answer) return { reports: [first], notes: [] };
  const { addresses, members } = first.answer;
  const { controlPlanes = [], workers = [] } = members ?? {};
  const others = [...controlPlanes, ...workers, ...client.nodes]
    .filter((node) => node !== first.node && !addresses.includes(node));
  const name = controlPlanes.find((node) => addresses.includes(node)) ?? first.node;
  const asked = [{ ...first, node: name }, ...await askEach(client, others)];
  // The context can know a node by another address than the cluster does.
  const machineOf = ({ node, answer }: NodeReport) =>
    answer ? `${answer.hostname} ${answer.addresses[0]}` : node;
  const reports = asked
    .filter((one, at) => asked.findIndex((other) => machineOf(other) === machineOf(one)) === at)
    .map((one) => ({ ...one, isControlPlane: controlPlanes.includes(one.node) }));
  const notes = members?.complete
    ? []
    : ["Kubernetes has not listed the nodes, so workers may be missing; name them with --nodes."];
  return { reports, notes };
}

/** Errors that are about this client, not about the node. */
const REFUSALS = ["Unauthenticated", "PermissionDenied"];

async function ask(client: Client, node: string, request = {}): Promise<NodeReport> {
  try {
    const options = { timeoutMs: ANSWER_MS };
    const [reply] = await client.unary(InspectService.method.problems, request, options);
    const answer: NodeProblems | undefined = reply?.message;
    return answer
      ? { node: reply?.named ? node : reply?.node ?? node, answer }
      : { node, error: "no answer" };
  } catch (error) {
    client.signal.throwIfAborted();
    const reason = error instanceof NodesError ? error.failures[0]?.reason ?? "" : reasonOf(error);
    const [, forwarded = "", rest = reason] =
      /^rpc error: code = (\w+) desc = (.*)/s.exec(reason) ?? [];
    const status = error instanceof RpcError ? error.status : forwarded;
    if (status === "Unimplemented") return { node, error: rest, isOld: true };
    if (REFUSALS.includes(status)) throw error;
    return { node, error: rest };
  }
}

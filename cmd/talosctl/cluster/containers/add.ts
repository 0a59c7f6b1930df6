/** Adds a blank node to a running cluster of containers. */
import { join } from "node:path";
import { parseDocument } from "yaml";
import { SECRET, writeWhole } from "../../files.ts";
import { CLUSTER_FILE } from "../../folder/cluster_file.ts";
import { folderEntry, syncCommand } from "../blank.ts";
import { LoopbackAddresses } from "../loopback.ts";
import { addressAfter } from "../network.ts";
import { type CreateOptions, MAX_NODES } from "../plan.ts";
import type { NodeState, StateRecord } from "../state.ts";
import { createVolumes } from "./create.ts";
import { Containers } from "./processes.ts";
import { startBlank } from "./start.ts";

/** Starts the node, and lists it in the folder of the cluster. Returns what the user does next. */
export async function addContainer(
  record: StateRecord,
  isWorker: boolean,
  options: Pick<CreateOptions, "say" | "signal">,
): Promise<string> {
  const { directory, state: { containers, endpoint, folder, name, nodes } } = record;
  const refusal = (why: string) => new Error(`Cannot add a node to cluster "${name}": ${why}`);
  if (!containers) {
    throw refusal("nodes can only be added to clusters created with --provisioner container");
  }
  if (!endpoint) {
    throw refusal(
      "other nodes could not reach its Kubernetes endpoint; recreate the cluster with --blank",
    );
  }
  if (nodes.length >= MAX_NODES) throw refusal(`it already has the maximum of ${MAX_NODES} nodes`);
  if (!await new Containers(directory, record.state).process()) {
    throw refusal(`it is not running; run "${record.command("start")}"`);
  }
  using addresses = await LoopbackAddresses.for(directory);
  const count = nodes.filter(({ type }) => (type === "join") === isWorker).length;
  const node: NodeState = {
    ...nodes[0]!,
    name: `${name}-${isWorker ? "worker" : "master"}-${count + 1}`,
    type: isWorker ? "join" : "controlplane",
    address: addresses.reserve(),
    ip: addressAfter(containers.network.firstMachine, nodes.length),
    uuid: crypto.randomUUID(),
  };
  await new Containers(directory, { ...record.state, nodes: [...nodes, node] }).updateNetwork();
  await createVolumes(directory, node, true);
  await record.add({ nodes: [...nodes, node], hasBlankNodes: true });
  await startBlank(record, [node], options);
  const waits = `${node.name} (${node.ip}) is waiting for a configuration`;
  if (!folder) return `${waits}; run: talosctl apply-config --insecure -n ${node.address} -f FILE`;
  const path = join(folder, CLUSTER_FILE);
  const file = parseDocument(await Deno.readTextFile(path).catch(() => ""));
  if (file.errors.length > 0 || file.has("sops") || !file.has("nodes")) {
    return `${waits}; add it to the nodes in ${CLUSTER_FILE}: ${JSON.stringify(folderEntry(node))}`;
  }
  file.addIn(["nodes"], folderEntry(node));
  await writeWhole(path, file.toString({ lineWidth: 0 }), SECRET);
  return `${waits} and was added to ${path}; run: ${syncCommand(folder, [node])}`;
}

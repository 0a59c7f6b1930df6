/** Runs `check-move`: reads a Talos node and its cluster, saves the file, and assesses both. */
import { configOfResource, type MachineConfig } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import type { Client } from "../client/client.ts";
import { lostVolumes } from "../erase/node.ts";
import { describeVolume, HOSTNAME_LABEL } from "../erase/volumes.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import { withEndpoint } from "../nodes/direct.ts";
import {
  attempt,
  type ClusterFacts,
  readCluster,
  readDevices,
  supportedPart,
  type TalosNode,
  virtualIpsOf,
} from "./facts.ts";
import { checkValidity, textToSave } from "./file_checks.ts";
import { assessMove, type MoveReport, reportOf } from "./report.ts";
import { obstacle, ownNode } from "./subject.ts";

export interface MoveRequest {
  /** The file to check. If it doesn't exist, it's created from the live configuration. */
  readonly path: string;
  readonly allowsDowntime: boolean;
  readonly allowsDataLoss: boolean;
  /** The talosconfig's own endpoints. */
  readonly endpoints: readonly string[];
}

/** Returns the report, and whether this call has created the file. */
export async function checkMove(
  client: Client,
  node: TalosNode,
  { path, endpoints, ...allowed }: MoveRequest,
): Promise<MoveReport & { readonly saved: boolean }> {
  const saved = !await statIfPresent(path);
  const given = saved ? node.liveText : configOfResource(await readText(path));
  // If Talos accepts something that can't be parsed here, the corrected file stands in for it.
  const live = supportedPart(node.liveText) ?? supportedPart(given);
  if (live && virtualIpsOf(live).includes(node.address)) {
    throw new Error(`Cannot check ${node.address}: it is a virtual IP; use the node's own address`);
  }
  const cluster = live && await readCluster(client, node, live, endpoints);
  client.signal.throwIfAborted();
  const text = saved && cluster ? textToSave(given, live, cluster.etcd) : given;
  if (saved) await writeWhole(path, text, SECRET);

  const config = supportedPart(text);
  if (!cluster || !config) {
    const rest = obstacle(`nothing else can be checked until ${path} can be parsed`);
    return { saved, ...reportOf([...checkValidity({ node, file: { path, text } }), rest]) };
  }
  const file = { path, text, config };
  const lost = await attempt(() => findLostVolumes(client, node, live, cluster));
  return { saved, ...assessMove({ ...cluster, ...allowed, node, live, file, lostVolumes: lost }) };
}

/** Talos' reset erases the disk that it runs from, and the entire disk that holds EPHEMERAL. */
async function findLostVolumes(
  client: Client,
  node: TalosNode,
  { machine }: MachineConfig,
  { kubernetes }: ClusterFacts,
): Promise<string[]> {
  if (kubernetes instanceof Error) throw kubernetes;
  if (kubernetes.volumes.length === 0) return [];
  using direct = withEndpoint(client, node.address, []);
  const devices = await readDevices(direct);
  const ephemeral = devices.find(({ partition_label }) => partition_label === "EPHEMERAL");
  const { name = node.hostname, labels = {} } = ownNode({ node, kubernetes })?.metadata ?? {};
  const lost = await lostVolumes(kubernetes.volumes, {
    client: direct,
    name,
    labels: { [HOSTNAME_LABEL]: name, ...labels },
    erasure: {
      systemDisk: true,
      devices: ephemeral?.parent_dev_path ? [ephemeral.parent_dev_path] : [],
    },
    readStorage: () => Promise.resolve({ machine, systemDisk: node.systemDisk, devices }),
  });
  return lost.map(describeVolume);
}

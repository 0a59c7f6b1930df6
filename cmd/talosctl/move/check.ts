/** Runs `check-move`: reads a Talos node and its cluster, saves the file, and assesses both. */
import { configOfResource } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import type { Client } from "../client/client.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import { readCluster, supportedPart, type TalosNode, virtualIpsOf } from "./facts.ts";
import { checkValidity, textToSave } from "./file_checks.ts";
import { assessMove, type MoveReport, reportOf } from "./report.ts";
import { obstacle } from "./subject.ts";

export interface MoveRequest {
  /** The file to check. If it doesn't exist, it's created from the live configuration. */
  readonly path: string;
  readonly allowsDowntime: boolean;
  /** The talosconfig's own endpoints. */
  readonly endpoints: readonly string[];
}

/** Returns the report, and whether this call has created the file. */
export async function checkMove(
  client: Client,
  node: TalosNode,
  { path, allowsDowntime, endpoints }: MoveRequest,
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
  return { saved, ...assessMove({ ...cluster, node, live, file, allowsDowntime }) };
}

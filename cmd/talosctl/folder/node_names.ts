/** The names that the nodes of a folder are supposed to have in Kubernetes. */
import { isIP } from "node:net";
import { type MachineConfig, nodeName } from "$lib/config/mod.ts";
import type { Host } from "../host.ts";
import { type Folder, type FolderNode, openFolder } from "./mod.ts";

/** Returns the Node name that a configuration sets, or undefined if it sets no hostname. */
export function nodeNameIn(config: MachineConfig | undefined): string | undefined {
  const hostname = config?.machine.network?.hostname;
  return config && hostname ? nodeName(config, hostname) : undefined;
}

/** Like `nodeNameIn()`, for an entry. If that can't be rendered, its `host` is the best guess. */
export function configuredNodeName(folder: Folder, entry: FolderNode): string | undefined {
  try {
    return nodeNameIn(folder.render(entry).config);
  } catch {
    return guessedName(entry.host);
  }
}

/** Like `configuredNodeName()`, for these hosts of the folder at `path`. */
export async function readNodeNames(
  host: Host,
  path: string,
  hosts: readonly string[],
  warn: (line: string) => void,
): Promise<(string | undefined)[]> {
  try {
    const folder = await openFolder(host, path);
    const entries = hosts.map((name) => folder.nodes.find((one) => one.host === name)!);
    return entries.map((entry) => nodeNameIn(folder.render(entry).config));
  } catch {
    // A mistake in a patch must not prevent a repair.
    warn(
      "cannot render the cluster folder to read the hostnames, so each node is expected to be " +
        "named like its host; to skip this check, select the node by its address",
    );
    return hosts.map(guessedName);
  }
}

/** Returns the Node name that a machine with this hostname would have by default. */
function guessedName(host: string): string | undefined {
  return isIP(host) === 0 ? host.toLowerCase().split(".")[0] : undefined;
}

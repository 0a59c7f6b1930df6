/** The secrets and the addresses with which talosctl calls the nodes of a folder. */
import { createClientIdentity, type SecretsBundle } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import type { FolderContext } from "../client/folder_target.ts";
import type { Host } from "../host.ts";
import type { ClusterFile, FolderNode } from "./cluster_file.ts";
import { readPlain } from "./sops.ts";

/** Returns the file of secrets in plain text. */
export async function readSecretsText(host: Host, file: ClusterFile): Promise<string> {
  const { secretsPath } = file;
  if (!await statIfPresent(secretsPath)) {
    throw new Error(
      `Cannot find "${secretsPath}": restore it, or set secretsPath in ${file.path}; ` +
        'for a new cluster, create the file with "talosctl gen secrets"',
    );
  }
  return (await readPlain(host, secretsPath)).text;
}

export async function adminCredentials(
  { ca }: SecretsBundle,
  lifetimeMs: number,
): Promise<FolderContext["credentials"]> {
  const request = { ca, now: new Date(), roles: ["os:admin"], lifetimeMs };
  const { crt, key } = await createClientIdentity(request);
  return { ca: ca.crt, cert: crt, key };
}

/** Returns the address at which this computer calls a node. */
export function nodeEndpoint(file: ClusterFile, node: FolderNode): string {
  return String(file.data.localCluster && node.data.localAddress || node.address);
}

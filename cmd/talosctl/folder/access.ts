/** The secrets and the addresses with which talosctl calls the nodes of a folder. */
import { CLIENT_CERT_MS } from "$lib/access/mod.ts";
import { createClientIdentity, decodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import type { FolderContext } from "../client/folder_target.ts";
import type { Host } from "../host.ts";
import { type ClusterFile, type FolderNode, readClusterFile } from "./cluster_file.ts";
import { readPlain } from "./sops.ts";

/** Reads no patches, so that a mistake in one does not keep the user from asking the nodes. */
export async function readFolderContext(host: Host, path: string): Promise<FolderContext> {
  const file = await readClusterFile(host, path);
  const secrets = decodeSecrets(await readSecretsText(host, file));
  return {
    secretsPath: file.secretsPath,
    // A command such as `dashboard` can run for days, and connects again meanwhile.
    credentials: await adminCredentials(secrets, CLIENT_CERT_MS),
    kubernetesCa: secrets.kubernetesCa.crt,
    data: file.data,
    nodes: file.nodes.map((node) => ({
      host: node.host,
      address: node.address,
      endpoint: nodeEndpoint(file, node),
      isControlPlane: node.role === "control-plane",
    })),
  };
}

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

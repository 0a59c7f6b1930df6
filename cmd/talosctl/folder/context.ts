/** Reads a folder for the commands that only use it in place of a talosconfig. */
import { CLIENT_CERT_MS } from "$lib/access/mod.ts";
import { decodeSecrets } from "$lib/config/mod.ts";
import type { FolderContext } from "../client/folder_target.ts";
import type { Host } from "../host.ts";
import { adminCredentials, nodeEndpoint, readSecretsText } from "./access.ts";
import { readClusterFile } from "./cluster_file.ts";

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
    async nodeNames(hosts, warn) {
      const { readNodeNames } = await import("./node_names.ts");
      return await readNodeNames(host, path, hosts, warn);
    },
  };
}

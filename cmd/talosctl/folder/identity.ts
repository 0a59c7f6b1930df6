/** Identifies the cluster of a folder that the user has not selected. */
import { join } from "node:path";
import type { FolderIdentity } from "../client/enclosing_folder.ts";
import { readText } from "../files.ts";
import type { Host } from "../host.ts";
import { nodeEndpoint } from "./access.ts";
import { readClusterFile } from "./cluster_file.ts";
import { valuesIn } from "./sops.ts";
import { CIPHERTEXT, readWithoutKeys } from "./without_secrets.ts";

/**
 * Never runs SOPS, which can prompt or send credentials to a server that the folder names. Whatever
 * can't be read is left out, so that a broken folder doesn't prevent troubleshooting.
 */
export async function readFolderIdentity(host: Host, path: string): Promise<FolderIdentity> {
  const file = await readClusterFile(host, path, readWithoutKeys).catch(() => undefined);
  const ca = await readCa(file?.secretsPath ?? join(path, "secrets.yaml")).catch(() => undefined);
  const addresses = file?.nodes
    .flatMap((node) => [node.host, node.address, nodeEndpoint(file, node)]);
  return { ca, addresses: addresses ?? [] };
}

async function readCa(path: string): Promise<string | undefined> {
  const ca = valuesIn(await readText(path), path).get("0.certs.os.crt");
  return ca?.startsWith(CIPHERTEXT) ? undefined : ca;
}

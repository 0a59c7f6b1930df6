/** Writes a new cluster folder. */
import { join } from "node:path";
import { stringify } from "yaml";
import { encodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import { CLUSTER_FILE, parseClusterFile } from "./cluster_file.ts";
import { sops } from "./sops.ts";

const IGNORED =
  `# These have secrets in plain text. Commit secrets.sops.yaml, which SOPS has encrypted.
secrets.yaml
new-secrets.yaml
output/
talosconfig
kubeconfig
*.key
`;

export interface NewFolder {
  /** The fields of topf.yaml. */
  readonly cluster: object;
  readonly secrets: SecretsBundle;
  /** The texts of the patches, by their paths in the folder. */
  readonly patches: Readonly<Record<string, string>>;
  /** The age recipients for which SOPS encrypts the secrets. */
  readonly age?: string;
}

/**
 * Writes the files of a new folder and returns their paths. It writes nothing if one of them
 * already exists, or if SOPS fails.
 */
export async function createFolder(
  host: Host,
  directory: string,
  { cluster, secrets, patches, age }: NewFolder,
): Promise<string[]> {
  const secretsPath = age ? "secrets.sops.yaml" : "secrets.yaml";
  const text = stringify({ secretsPath, ...cluster });
  parseClusterFile({ path: CLUSTER_FILE, text, hidden: [] });
  const plain = encodeSecrets(secrets);
  const ignored = await Deno.readTextFile(join(directory, ".gitignore")).catch(() => "");
  const files = Object.entries({
    ".gitignore": ignored.includes(IGNORED) ? ignored : `${ignored && `${ignored}\n`}${IGNORED}`,
    [CLUSTER_FILE]: text,
    [secretsPath]: age
      ? await sops(host, ["encrypt", "--age", age], join(directory, secretsPath), plain)
      : plain,
    ...patches,
  }).map(([name, text]) => [join(directory, name), text] as const);
  for (const [path] of files.slice(1)) {
    if (!await statIfPresent(path)) continue;
    throw new Error(`Cannot write "${path}": it exists; choose another --folder`);
  }
  for (const [path, text] of files) await writeWhole(path, text, SECRET);
  return files.map(([path]) => path);
}

/** Writes a new cluster folder. */
import { join } from "node:path";
import { stringify } from "yaml";
import { encodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import { CLUSTER_FILE, parseClusterFile } from "./cluster_file.ts";
import { gitignoreOf } from "./gitignore.ts";
import { sops } from "./sops.ts";

export interface NewFolder {
  /** The fields of topf.yaml. */
  readonly cluster: object;
  readonly secrets: SecretsBundle;
  /** The texts of the patches, by their paths in the folder. */
  readonly patches: Readonly<Record<string, string>>;
  /** The texts of the patches that contain secrets, by their directories, such as `all`. */
  readonly secretPatches?: Readonly<Record<string, string>>;
  /** The age recipients for which SOPS encrypts the secrets. */
  readonly age?: string;
}

/**
 * Whether a new cluster runs ordinary pods on its control planes. Without workers, they would have
 * nowhere else to go. Both `gen cluster` and `cluster create` follow this default.
 */
export function schedulesOnControlPlanes(workers: readonly unknown[]): boolean {
  return workers.length === 0;
}

/** Secret patches have the same name as the cluster's secrets, so git ignores them, too. */
function secretsName({ age }: NewFolder): string {
  return age ? "secrets.sops.yaml" : "secrets.yaml";
}

/** Returns the plain texts of the secret patches, by their paths in the folder. */
export function secretPatchFiles(folder: NewFolder): Record<string, string> {
  return Object.fromEntries(
    Object.entries(folder.secretPatches ?? {})
      .map(([directory, text]) => [`${directory}/${secretsName(folder)}`, text]),
  );
}

/**
 * Writes the files of a new folder and returns their paths. It writes nothing if one of them
 * already exists, or if SOPS fails.
 */
export async function createFolder(
  host: Host,
  directory: string,
  folder: NewFolder,
): Promise<string[]> {
  const { cluster, secrets, patches, age } = folder;
  const secretsPath = secretsName(folder);
  const secretPatches = secretPatchFiles(folder);
  const ignoredPatches = age ? [] : Object.keys(secretPatches);
  const requiredPatches = ignoredPatches.length > 0 ? ignoredPatches : undefined;
  const text = stringify({ secretsPath, requiredPatches, ...cluster });
  parseClusterFile({ path: CLUSTER_FILE, text, hidden: [] });
  const secretFiles = { [secretsPath]: encodeSecrets(secrets), ...secretPatches };
  const files = Object.entries({
    ".gitignore": await gitignoreOf(directory),
    [CLUSTER_FILE]: text,
    ...age ? await encryptFiles(host, directory, secretFiles, age) : secretFiles,
    ...patches,
  }).map(([name, text]) => [join(directory, name), text] as const);
  for (const [path] of files.slice(1)) {
    if (!await statIfPresent(path)) continue;
    throw new Error(`Cannot write "${path}": it already exists; choose another --folder`);
  }
  for (const [path, text] of files) await writeWhole(path, text, SECRET);
  return files.map(([path]) => path);
}

async function encryptFiles(
  host: Host,
  directory: string,
  files: Readonly<Record<string, string>>,
  age: string,
): Promise<Record<string, string>> {
  // A .sops.yaml for Kubernetes manifests often limits encryption to `data` and `stringData`.
  const command = ["encrypt", "--age", age, "--encrypted-regex", ".*"] as const;
  const encrypted: Record<string, string> = {};
  for (const [name, text] of Object.entries(files)) {
    encrypted[name] = await sops(host, command, join(directory, name), text);
  }
  return encrypted;
}

/** @throws {Error} if the directory has patches, which the nodes of a new folder would get, too */
export async function refuseExistingPatches(directory: string): Promise<void> {
  for (const name of ["all", "control-plane", "worker", "node"]) {
    const path = join(directory, name);
    if (!await statIfPresent(path)) continue;
    throw new Error(`Cannot write "${path}": it already exists; choose another --folder`);
  }
}

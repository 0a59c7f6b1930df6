/**
 * A cluster as a folder in the layout of topf: topf.yaml, secrets, and patches.
 *
 * @module
 */
import { join } from "node:path";
import {
  createSecrets,
  decodeSecrets,
  encodeSecrets,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { maskSecrets, messageOf } from "$lib/text/mod.ts";
import type { Host } from "../host.ts";
import type { Target } from "../client/target.ts";
import { adminCredentials, nodeEndpoint, readSecretsText } from "./access.ts";
import { type ClusterFile, type FolderNode, readClusterFile } from "./cluster_file.ts";
import { type Rendered, renderNode, type RenderOptions } from "./render.ts";
import { readSchematics } from "./schematic_files.ts";
import { hideOldValues, type PlainFile, readPlain, redactor, valuesIn } from "./sops.ts";
import { TemplateSecrets } from "./template_secrets.ts";
import { IncompleteError, readWithoutKeys } from "./without_secrets.ts";

export { selectNodes } from "./cluster_file.ts";
export { type ClusterFile, type FolderNode, readClusterFile, type Rendered, type RenderOptions };

export interface Folder extends ClusterFile {
  readonly secrets: SecretsBundle;
  /** The answers for those extensions of the schematics that need no warning. */
  readonly notes: readonly string[];
  /**
   * Returns the configuration of a node.
   *
   * @throws {Error} if the configuration is invalid
   */
  render(node: FolderNode, options?: RenderOptions): Rendered;
  /**
   * Hides secrets in a text: those of the cluster, the values from SOPS and from the template
   * function `env`, whatever templates have derived from them, and what `maskSecrets()` finds.
   */
  redact(text: string): string;
  /**
   * Like `redact()`, for a diff. It also hides removed values that may have been encrypted, and
   * shortens long unchanged lines.
   *
   * @param oldFiles the old `machine.files`, whose paths stay visible
   */
  redactDiff(diff: string, oldFiles?: readonly { readonly path: string }[]): string;
  /** Returns a new administrator certificate. By default it is valid for an hour. */
  credentials(lifetimeMs?: number): Promise<{ ca: string; cert: string; key: string }>;
  /** Returns new credentials, with the control planes as endpoints. */
  target(): Promise<Target>;
  /**
   * Returns the address at which this host calls a node. In a local cluster, that is a loopback
   * address.
   */
  endpoint(node: FolderNode): string;
}

/**
 * Reads and decrypts a folder, given its path or its topf.yaml. It writes nothing. Templates can
 * read only the variables in `allowEnv`.
 *
 * @param skipped if set, the folder gets throwaway secrets and nothing is decrypted. Each file
 *   that is left out for that reason is added to this map, with the reason
 */
export async function openFolder(
  host: Host,
  given: string,
  allowEnv: readonly string[] = [],
  skipped?: Map<string, string>,
): Promise<Folder> {
  const reader = skipped ? readWithoutKeys : readPlain;
  const read = async (path: string) => {
    const one = await reader(host, path);
    if (one.isEncrypted) skipped?.set(path, "it is encrypted");
    return one;
  };
  const file = await readClusterFile(host, given, reader);
  const { nodes, secretsPath } = file;
  const text = skipped
    ? encodeSecrets(await createSecrets({ now: new Date() }))
    : await readSecretsText(host, file);
  const secrets = decodeSecrets(text);
  const warnings = [...file.warnings];
  await requirePatches(file, skipped);
  const all = await readPatches(read, file, warnings);
  const hidden = [file, ...[...all.values()].flat()].flatMap((one) => one.hidden);
  const keys = [...valuesIn(text, secretsPath)]
    .flatMap(([key, value]) => /crt$/.test(key) ? [] : [value]);
  const templates = {
    env: new Map(allowEnv.map((name) => [name, host.env[name] ?? ""])),
    secrets: new TemplateSecrets(hidden),
  };
  const schematics = await readSchematics(read, file, templates);
  const redact = growingRedactor(templates.secrets.hidden, keys);
  warnings.push(...schematics.warnings.map(redact));
  const folder: Folder = {
    ...file,
    hidden,
    secrets,
    warnings,
    notes: schematics.notes.map(redact),
    redact,
    redactDiff(diff, oldFiles) {
      const hasSecrets = templates.secrets.hidden.size > 0;
      const shown = hasSecrets ? hideOldValues(redact(diff), oldFiles) : redact(diff);
      return shown.replace(/^( .{90}).{4,}/gm, "$1...");
    },
    endpoint: (node) => nodeEndpoint(file, node),
    render(node, options = {}) {
      const patches = patchFolders(node).flatMap((name) => all.get(name) ?? []);
      try {
        const sources = {
          ...file,
          secrets,
          patches,
          templates,
          skipped,
          schematic: schematics.of(node),
        };
        const rendered = renderNode(sources, node, options);
        return { ...rendered, warnings: rendered.warnings.map(redact) };
      } catch (error) {
        const reason = redact(messageOf(error));
        if (error instanceof IncompleteError) throw new IncompleteError(reason);
        throw new Error(`Cannot render ${node.host}: ${reason}`);
      }
    },
    credentials: (lifetimeMs = 60 * 60_000) => adminCredentials(secrets, lifetimeMs),
    async target() {
      const endpoints = nodes.filter(({ role }) => role !== "worker").map(folder.endpoint);
      return { ...await folder.credentials(), endpoints, nodes: [] };
    },
  };
  return folder;
}

/**
 * Returns a function that hides `fixed`, the values that `growing` has when it is called, and all
 * secrets that can be recognized by their form.
 */
function growingRedactor(growing: ReadonlySet<string>, fixed: readonly string[]) {
  const create = () => ({ size: growing.size, redact: redactor([...growing, ...fixed]) });
  let latest = create();
  return (text: string): string => {
    if (latest.size !== growing.size) latest = create();
    return maskSecrets(latest.redact(text));
  };
}

/** Returns the folders whose patches a node gets, in their order. */
export function patchFolders({ role, host }: FolderNode): string[] {
  return ["all", role, `node/${host}`];
}

/** Matches folder names that users may wrongly expect to work, and that get a warning. */
const MISSPELLED = /^(nodes|workers|control-planes|control_?planes?)$/;

/** @param skipped if set, gets the missing patches, which git ignores, instead of an error */
async function requirePatches(file: ClusterFile, skipped?: Map<string, string>): Promise<void> {
  const { patchesDir } = file;
  // A missing directory is an error. Otherwise a typing mistake would remove all settings from all
  // nodes.
  if (!await statIfPresent(patchesDir)) {
    throw new Error(`Cannot find patchesDir "${patchesDir}"`);
  }
  for (const path of file.requiredPatches.map((name) => join(patchesDir, name))) {
    if (await statIfPresent(path)) continue;
    if (!skipped) {
      throw new Error(
        `Cannot find "${path}": restore it, or remove it from requiredPatches in ${file.path}`,
      );
    }
    skipped.set(path, "it is listed in requiredPatches but does not exist");
  }
}

/** Returns the patches by their folder, and warns about patches that no node gets. */
async function readPatches(
  readFile: (path: string) => Promise<PlainFile>,
  { nodes, patchesDir }: ClusterFile,
  warnings: string[],
) {
  const patches = new Map(nodes.flatMap(patchFolders).map((name) => [name, [] as PlainFile[]]));
  const read = async (path: string, into: PlainFile[]) => {
    if ((await Deno.stat(path)).isDirectory) {
      for (const name of await namesIn(path)) await read(join(path, name), into);
    } else if (/\.ya?ml$/.test(path)) into.push(await readFile(path));
    else if (/\.ya?ml\.tpl$/.test(path)) {
      into.push({ path, text: await Deno.readTextFile(path), hidden: [] });
    } else if (!path.endsWith(".md")) {
      warnings.push(`${path} is ignored: patch files must end in .yaml or .yaml.tpl`);
    }
  };
  const ofNodes = (await namesIn(join(patchesDir, "node"))).map((name) => `node/${name}`);
  for (const name of [...await namesIn(patchesDir), ...ofNodes]) {
    const path = join(patchesDir, name);
    const into = patches.get(name);
    if (into) await read(path, into);
    else if (ofNodes.includes(name)) warnings.push(`${path} is ignored: no node has this hostname`);
    else if (MISSPELLED.test(name)) {
      warnings.push(
        `${path} is ignored: patches must be in all, control-plane, worker or node/HOST`,
      );
    }
  }
  return patches;
}

/** Returns the sorted names in a directory, without hidden ones. */
export async function namesIn(path: string): Promise<string[]> {
  const entries = await statIfPresent(path) ? await Array.fromAsync(Deno.readDir(path)) : [];
  return entries.map(({ name }) => name).filter((name) => !name.startsWith(".")).sort();
}

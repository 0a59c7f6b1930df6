/**
 * Builds the content of a cluster folder from existing machine configurations, offline.
 *
 * @module
 */
import { stringify } from "yaml";
import { valueAt } from "$lib/config/edit/merge.ts";
import { equal } from "$lib/config/edit/splice.ts";
import {
  decodeSecrets,
  encodeConfig,
  encodeSecrets,
  formatPath,
  planChange,
  secretsOf,
  splitUrl,
} from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { compareVersions } from "$lib/version/kubernetes.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { folderWarnings, nodeAt } from "../checks.ts";
import { CLUSTER_FILE, type FolderNode, parseClusterFile } from "../cluster_file.ts";
import type { NewFolder } from "../create.ts";
import { type GeneratedFolder, nodeEntries, renderNewNode } from "../generate.ts";
import { generateBase, type Rendered } from "../render.ts";
import type { PlainFile } from "../sops.ts";
import { factoryId, type GivenSchematic, matchSchematics } from "./installer.ts";
import {
  adaptMachineFile,
  kubernetesVersions,
  type MachineFile,
  readMachineFile,
} from "./machine_file.ts";
import { fileName, type ImportedNode, importedNodes, refuseOtherClusters } from "./nodes.ts";
import { importedPatches } from "./patches.ts";
import { isEmpty, type Setting, settingsOf } from "./settings.ts";

export interface ImportOptions {
  readonly files: readonly PlainFile[];
  readonly schematics: readonly GivenSchematic[];
  /** Names and addresses that the files lack, each as `HOST[=IP[=MAC]]` or `IP`. */
  readonly controlPlanes: readonly string[];
  readonly workers: readonly string[];
  /** The disk for files that name none. */
  readonly installDisk: string;
}

export interface ImportedFolder extends GeneratedFolder {
  /** The cluster's name, in a form that is safe as a directory name. */
  readonly name: string;
  /** Warnings about the cluster's layout, as opposed to settings that don't carry over. */
  readonly clusterWarnings: readonly string[];
}

/**
 * Returns the files of a new folder, after it has rendered each node from them and compared the
 * result with the node's file. `warnings` lists everything that doesn't carry over.
 *
 * @throws {Error} if the files are invalid, are from different clusters, or would lose a setting
 */
export function importFolder(options: ImportOptions): ImportedFolder {
  const originals = options.files.map(({ path, text }) => readMachineFile(path, text));
  refuseOtherClusters(originals);
  const { secrets, ...fields } = clusterOf(originals);
  const ids = originals.map(({ text }) => factoryId(text));
  const schematics = matchSchematics(ids.filter((id) => id !== undefined), options.schematics);
  const generated = (role: FolderNode["role"]) => generateBase({ ...fields, secrets }, role);
  const files = originals.map((file, i) =>
    adaptMachineFile(file, {
      generated: generated(file.role),
      schematic: schematics.get(ids[i] ?? ""),
      installDisk: options.installDisk,
    })
  );
  const imported = importedNodes(files, [
    ...nodeEntries("control-plane", options.controlPlanes),
    ...nodeEntries("worker", options.workers),
  ]);

  // With these IDs in topf.yaml, `render` and `plan` keep asking for the schematics.
  const openIds = ids.map((id) => id && !schematics.has(id) ? id : undefined);
  const schematicId = new Set(openIds).size === 1 ? openIds[0] : undefined;
  const entries = imported.map(({ entry, file }) =>
    schematicId ? entry : { ...entry, schematicId: openIds[files.indexOf(file)] }
  );
  const patched = imported.map(({ entry, file }) => ({
    ...entry,
    generated: settingsOf(encodeConfig(generated(file.role), { comments: false })),
    wanted: settingsOf(file.text),
  }));
  const folder = {
    cluster: { ...fields, talosVersion: buildInfo().tag, schematicId, nodes: entries },
    secrets,
    ...importedPatches(patched, fields.kubernetesVersion),
  };

  const nodes = renderAndCompare(folder, imported);
  const all = nodes.map(({ node }) => node);
  const clusterWarnings = [
    ...folderWarnings(nodes, all),
    ...endpointNodeWarnings(fields.clusterEndpoint, all),
  ];
  const warnings = groupedWarnings(imported);
  return { name: fileName(fields.clusterName), folder, nodes, warnings, clusterWarnings };
}

/** A move resets every node, including the one that is the endpoint. */
function endpointNodeWarnings(endpoint: string, nodes: readonly FolderNode[]): string[] {
  const owner = nodeAt(splitUrl(endpoint).host, nodes);
  if (owner?.role !== "control-plane") return [];
  return [
    `${owner.host} is the cluster endpoint, so the Kubernetes API will be down while you move it, ` +
    "and its replacement will not find etcd by itself; before you reset it, read " +
    '"Replace the endpoint\'s node" in docs/operate.md',
  ];
}

/** Returns the values for topf.yaml and secrets.yaml, which only control planes have. */
function clusterOf(files: readonly MachineFile[]) {
  const controlPlanes = files.filter(({ role }) => role === "control-plane");
  const [first] = controlPlanes;
  if (!first) {
    throw new Error(
      "Cannot import worker files alone: add a control plane node's file, " +
        "which contains the cluster secrets",
    );
  }
  const { clusterName, controlPlane } = first.config.cluster;
  const [kubernetesVersion] = controlPlanes
    .flatMap(({ config }) => kubernetesVersions(config).slice(0, 1)).sort(compareVersions);
  if (!clusterName || !kubernetesVersion) {
    const field = clusterName ? "a versioned cluster.apiServer.image" : "cluster.clusterName";
    throw new Error(
      `Cannot import "${first.path}": ${field} is required; add it to a copy of the file and ` +
        "import the copy",
    );
  }
  try {
    // Decoding checks the keys, as every command does when it opens the folder.
    const secrets = decodeSecrets(encodeSecrets(secretsOf(first.config)));
    return { clusterName, clusterEndpoint: controlPlane.endpoint, kubernetesVersion, secrets };
  } catch (cause) {
    throw new Error(`Cannot import "${first.path}": ${messageOf(cause)}`, { cause });
  }
}

function renderAndCompare(folder: NewFolder, imported: readonly ImportedNode[]) {
  const text = stringify(folder.cluster);
  const clusterFile = parseClusterFile({ path: CLUSTER_FILE, text, hidden: [] });
  return clusterFile.nodes.map((node, i) => {
    const { file } = imported[i]!;
    const rendered = renderNewNode(clusterFile, folder, node);
    const fields = differences(file, rendered);
    if (fields.length === 0) return { node, config: rendered.config };
    throw new Error(
      `Cannot import "${file.path}": patches cannot reproduce ${fields.join(", ")}; remove these ` +
        "settings from a copy of the file, import the copy, and add them to the cluster folder " +
        "manually",
    );
  });
}

/** Returns the settings that differ, either as they are written or as a node reads them. */
function differences(file: MachineFile, rendered: Rendered): string[] {
  const wanted = settingsOf(file.text);
  const actual = settingsOf(rendered.text);
  const missing = (settings: Setting[], others: Setting[]) =>
    settings.filter(({ id, value }) =>
      !isEmpty(value) && !others.some((other) => other.id === id && isSame(other.value, value))
    );
  const written = [...missing(wanted, actual), ...missing(actual, wanted)];
  // Shared documents come first, which reorders the lists that they add to.
  const read = planChange(file.config, rendered.config)
    .filter(({ path }) =>
      !isSameInAnyOrder(valueAt(file.config, path), valueAt(rendered.config, path))
    );
  return [
    ...new Set([...written.map(({ id }) => id), ...read.map(({ path }) => formatPath(path))]),
  ];
}

/** A patch cannot set `null`, which means the same as a missing key. */
function isSame(a: unknown, b: unknown): boolean {
  const withoutNulls = (value: unknown) =>
    JSON.parse(JSON.stringify({ value }, (_, item) => item ?? undefined));
  return equal(withoutNulls(a), withoutNulls(b));
}

function isSameInAnyOrder(a: unknown, b: unknown): boolean {
  if (!Array.isArray(a) || !Array.isArray(b)) return isSame(a, b);
  return a.length === b.length && a.every((item) => b.some((other) => isSame(item, other)));
}

/** Returns each warning once, with the hosts that it is about unless that is all of them. */
function groupedWarnings(nodes: readonly ImportedNode[]): string[] {
  const noAddress = "the file does not set an IP address; unless the hostname resolves in DNS, " +
    "set ip in topf.yaml, with one entry per machine";
  const all = nodes.flatMap(({ entry: { host, ip }, file }) =>
    [...new Set(file.warnings), ...ip ? [] : [noAddress]].map((text) => ({ host, text }))
  );
  return [...Map.groupBy(all, ({ text }) => text)].map(([text, group]) =>
    group.length === nodes.length ? text : `${group.map(({ host }) => host).join(", ")}: ${text}`
  );
}

/** Turns the files of a folder into the configuration of one node. */
import { isCollection, parseAllDocuments, stringify } from "yaml";
import { isDocument } from "$lib/config/documents/patch.ts";
import { childOf, valueAt } from "$lib/config/edit/merge.ts";
import { keysOf } from "$lib/config/edit/patch.ts";
import { FACTORY_INSTALLER, TALOS_INSTALLER } from "$lib/config/image_names.ts";
import {
  applyPatch,
  effectiveInstaller,
  encodeConfig,
  type Finding,
  generateConfig,
  isUnder,
  type KubernetesImages,
  type MachineConfig,
  type Mode,
  multierror,
  parseConfig,
  parsePatch,
  type PatchOperation,
  patchSettings,
  type Path,
  type SecretsBundle,
  withNetworkPolicies,
} from "$lib/config/mod.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import { messageOf } from "$lib/text/mod.ts";
import { yamlFault, yamlValue } from "$lib/yaml_faults/mod.ts";
import type { ClusterFile, FolderNode } from "./cluster_file.ts";
import { foldDocuments } from "./documents.ts";
import type { Schematic } from "./schematic.ts";
import type { PlainFile } from "./sops.ts";
import { renderTemplate, type TemplateContext } from "./template.ts";
import { IncompleteError, watchCiphertext } from "./without_secrets.ts";

export interface RenderOptions {
  /** These images replace the ones that `kubernetesVersion` and the patches select. */
  readonly images?: Partial<KubernetesImages> | undefined;
  readonly kubernetesVersion?: string | undefined;
  /** The installer image to use if the folder names none. Default: the one of this talosctl. */
  readonly installImage?: string | undefined;
  /** The image of etcd to use if no patch names one. By default the result names none. */
  readonly etcdImage?: string | undefined;
  /** The mode in which the configuration is validated. Default: `metal`. */
  readonly mode?: Mode | undefined;
}

export interface Rendered {
  readonly text: string;
  readonly config: MachineConfig;
  readonly warnings: readonly string[];
  /** The installer of the release that the node must run. Undefined if the folder names none. */
  readonly installer: string | undefined;
}

interface Sources extends ClusterFile {
  readonly secrets: SecretsBundle;
  /** The patches for this node, in the order in which they apply. */
  readonly patches: readonly PlainFile[];
  readonly templates: TemplateContext;
  readonly schematic?: Schematic | undefined;
  /** Set for a folder that was read without its keys. It collects why patches were skipped. */
  readonly skipped?: Map<string, string> | undefined;
}

type Operation = PatchOperation & { readonly file: string };

/**
 * Generates, patches and validates the configuration of a node.
 *
 * @throws {Error} that names the patch. Its message can contain secrets.
 */
export function renderNode(folder: Sources, node: FolderNode, options: RenderOptions): Rendered {
  const { kubernetesVersion = folder.kubernetesVersion, images = {}, mode = "metal" } = options;
  const data = {
    ...templateData(folder, node, kubernetesVersion),
    ...folder.schematic && { SchematicID: folder.schematic.id },
  };
  const patches = folder.patches.map((patch) => readOperations(patch, data, folder));
  const ofPatches = patches.flatMap(({ isSkipped, operations }) => isSkipped ? [] : operations);
  const ofSkipped = patches.flatMap(({ isSkipped, operations }) => isSkipped ? operations : []);
  // The schematic comes first, so that a patch can remove one of its entries for some nodes.
  const operations = [...schematicOperations(folder.schematic), ...ofPatches];
  const installImage = node.installer ?? options.installImage;
  const generated = generateBase({ ...folder, kubernetesVersion }, node.role, {
    etcdImage: options.etcdImage,
    installImage,
  });
  const { documents, main, notes } = foldDocuments(generated, operations.map(({ value }) => value));
  const text = applyAll(encodeConfig(generated, { comments: false }), [
    ...main.map((value) => ({ op: "merge", path: "", value, file: folder.path } as const)),
    ...operations.filter(({ op, value }) => op !== "merge" || !isDocument(value)),
  ]) + documents.map((one) => `---\n${stringify(one, { indent: 4, lineWidth: 0 })}`).join("");
  let parsed = parseConfig(folder.networkPolicies ? withNetworkPolicies(text) : text);
  const otherImages = Object.entries(images).flatMap(([name, value]) => {
    const path = `/${name === "kubelet" ? "machine" : "cluster"}/${name}/image`;
    const named = valueAt(parsed.config, keysOf(path));
    return named && value && named !== value ? { op: "add", path, value } as const : [];
  });
  if (otherImages.length > 0) parsed = parseConfig(patchSettings(parsed.text, otherImages));
  const fileOf = (path: Path, among: readonly Operation[] = operations) => {
    const origin = parsed.origins?.findLast((one) => isUnder(path, one.path));
    if (origin) return lastSetter(among, origin.key, origin.document.toJS());
    if (path[0] !== "documents") return lastSetter(among, path);
    return lastSetter(among, path.slice(2), documents[Number(path[1]) - 1]);
  };
  const placed = ({ path, message }: Finding) => (
    { path, message: [fileOf(path) ?? [], message].flat().join(": ") }
  );
  const { errors, warnings } = validateOnClient(parsed, { mode });
  const { config } = parsed;
  if (!config || errors.length > 0) {
    const certain = errors.filter(({ path }) => fileOf(path, ofSkipped) === undefined);
    if (certain.length > 0) throw new Error(multierror(certain.map(placed)));
    throw new IncompleteError(multierror(errors.map(placed)));
  }
  const image = fileOf(["machine", "install", "image"])
    ? config.machine.install?.image
    : node.installer;
  const placedNotes = notes.map(({ kind, message }) =>
    `${lastSetter(operations, [], { kind })}: ${message}`
  );
  return {
    text: parsed.text,
    config,
    warnings: [...placedNotes, ...warnings.map((warning) => placed(warning).message)],
    installer: image && !isOfTalos(image) ? image : undefined,
  };
}

/** Returns the operations of a patch. Those of a skipped one show only which fields it sets. */
function readOperations(
  { path, text, isEncrypted }: PlainFile,
  data: Record<string, unknown>,
  { templates, skipped }: Sources,
): { readonly isSkipped: boolean; readonly operations: Operation[] } {
  let isSkipped = isEncrypted === true;
  const onCiphertext = () => {
    isSkipped = true;
    skipped?.set(path, "it uses encrypted data");
  };
  const values = skipped ? watchCiphertext(data, onCiphertext) : data;
  const read = () =>
    readPatch(path.endsWith(".tpl") ? renderTemplate(text, values, templates) : text);
  try {
    const operations = inFile(path, read).map((operation) => ({ ...operation, file: path }));
    return { isSkipped, operations };
  } catch (error) {
    if (isSkipped) return { isSkipped, operations: [] };
    throw error;
  }
}

/** Returns the configuration to which a node's patches are applied. */
export function generateBase(
  folder: Pick<Sources, "clusterName" | "clusterEndpoint" | "kubernetesVersion" | "secrets">,
  role: FolderNode["role"],
  { etcdImage, installImage }: Pick<RenderOptions, "etcdImage" | "installImage"> = {},
): MachineConfig {
  return generateConfig(role === "worker" ? "join" : "controlplane", {
    clusterName: folder.clusterName,
    endpoint: folder.clusterEndpoint,
    secrets: folder.secrets,
    kubernetesVersion: folder.kubernetesVersion,
    // A newer talosctl must not give an existing folder a newer etcd.
    etcdImage: etcdImage ?? "",
    ...installImage && { installImage },
  });
}

/** Returns the values that the templates of a node can use. */
export function templateData(
  folder: ClusterFile,
  node: FolderNode,
  kubernetesVersion = folder.kubernetesVersion,
): Record<string, unknown> {
  return {
    ClusterName: folder.clusterName,
    ClusterEndpoint: folder.clusterEndpoint,
    KubernetesVersion: folder.writtenKubernetes.replace(/\d.*/, kubernetesVersion),
    TalosVersion: node.talosVersion,
    SchematicID: node.schematicId,
    Data: folder.data,
    Node: {
      Host: node.host,
      IP: node.ip,
      Role: node.role,
      Data: node.data,
      // topf asks the node. Here a folder renders the same with and without its cluster.
      RuntimeData: { TalosVersion: node.talosVersion },
    },
  };
}

function schematicOperations(schematic: Schematic | undefined): Operation[] {
  if (!schematic || Object.keys(schematic.install).length === 0) return [];
  const value = { machine: { install: schematic.install } };
  return [{ op: "merge", path: "", value, file: schematic.path }];
}

function isOfTalos(installer: string): boolean {
  return TALOS_INSTALLER.test(installer) || FACTORY_INSTALLER.test(installer) ||
    effectiveInstaller(installer) !== installer;
}

function inFile<T>(path: string, work: () => T): T {
  try {
    return work();
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error).replace(/^Cannot \w+ patch: /, "")}`);
  }
}

/** Like `parsePatch`, but skips empty documents. */
function readPatch(text: string): PatchOperation[] {
  return [...parseAllDocuments(text, { logLevel: "silent" })].flatMap((document) => {
    const { contents, range: [start, , end] } = document;
    // Let `parsePatch()` fail on the whole text, so that its error has the right line number.
    if (yamlFault(document, text)) return parsePatch(text);
    const value = yamlValue(document, text);
    if (value === null || isCollection(contents) && contents.items.length === 0) return [];
    const isMain = ["machine", "cluster", "debug", "persist"].some((key) => key in Object(value));
    if (isMain || Array.isArray(value) || isDocument(value)) {
      return parsePatch(text.slice(start, end));
    }
    throw new Error("expected a machine or cluster key, or apiVersion and kind");
  });
}

/**
 * Applies all operations at once, which is fast. After an error it applies them one by one, to find
 * the file that causes it.
 */
function applyAll(text: string, operations: readonly Operation[]): string {
  try {
    return applyPatch(text, operations);
  } catch {
    return operations.reduce((text, one) => inFile(one.file, () => applyPatch(text, [one])), text);
  }
}

/**
 * Returns the patch file that sets `path` last, in `document` or else in the main document. For a
 * path inside a list, it names all files that set the list.
 */
function lastSetter(operations: readonly Operation[], path: Path, document?: unknown) {
  const item = path.findIndex((key) => typeof key === "number");
  const keys = item < 0 ? path : path.slice(0, item);
  const files = operations.filter(({ op, path: pointer, value }) => {
    const above = keysOf(pointer);
    const id = op === "merge" ? value : undefined;
    return ["kind", "name"].every((key) => childOf(id, key) === childOf(document, key)) &&
      isUnder(keys, above.slice(0, keys.length)) &&
      valueAt(value, keys.slice(above.length)) !== undefined;
  }).map(({ file }) => file);
  if (files.length === 0 || path.length === 0 && !document) return undefined;
  return item < 0 ? files.at(-1) : [...new Set(files)].join(" or ");
}

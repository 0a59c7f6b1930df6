/** Finds the patches that turn generated configurations into the imported ones. */
import { Document, isScalar, visit } from "yaml";
import { childOf, merged } from "$lib/config/edit/merge.ts";
import { equal, isMapping } from "$lib/config/edit/splice.ts";
import type { FolderNode } from "../cluster_file.ts";
import type { NewFolder } from "../create.ts";
import { IMAGE_FIELDS } from "./machine_file.ts";
import { isEmpty, type Setting } from "./settings.ts";

export interface PatchedNode extends Pick<FolderNode, "host" | "role"> {
  /** The settings that the node has without patches. */
  readonly generated: readonly Setting[];
  readonly wanted: readonly Setting[];
}

/** A setting in a patch. Its value is undefined if the patch only deletes the generated one. */
interface Change extends Setting {
  readonly deletesGenerated: boolean;
}

/** Matches the JSON of settings that a second machine must not inherit from the only one. */
const MACHINE_SPECIFIC =
  /[."](hostname|addresses|cidr|hardwareAddr|permanentAddr|privateKey|serial|uuid|wwid)"|permanent_addr/;

/** Matches the JSON of settings that a worker must not inherit, if it is added later. */
const CONTROL_PLANE_ONLY = new RegExp(
  '"cluster\\.(?!network|id|discovery|controlPlane|clusterName|externalCloudProvider|acceptedCAs)|' +
    '"machine\\.(nodeLabels|nodeTaints|pods|features\\.kubernetesTalosAPIAccess)|"vip"|VIPConfig',
);

/** Returns the patches. Each setting is in the most general directory whose nodes all have it. */
export function importedPatches(
  nodes: readonly PatchedNode[],
  kubernetesVersion: string,
): Required<Pick<NewFolder, "patches" | "secretPatches">> {
  const patches: Record<string, string> = {};
  const secretPatches: Record<string, string> = {};
  const tag = `:v${kubernetesVersion}`;
  // These go into a template, so that they follow a later change of `kubernetesVersion`.
  const isVersioned = ({ id, value }: Change) =>
    IMAGE_FIELDS.includes(id) && String(value).endsWith(tag);
  for (const [directory, changes] of changesByDirectory(nodes)) {
    const { secret = [], images = [], plain = [] } = Object.groupBy(
      changes.filter(({ value }) => value !== undefined),
      (change) => change.isSecret ? "secret" : isVersioned(change) ? "images" : "plain",
    );
    const deletions = changes.filter(({ deletesGenerated }) => deletesGenerated)
      .map((change) => ({ ...change, value: { $patch: "delete" } }));
    const texts = {
      "00-defaults.yaml": patchText(deletions),
      "01-images.yaml.tpl": patchText(images).replaceAll(tag, ":v{{ .KubernetesVersion }}"),
      "02-settings.yaml": patchText(plain),
    };
    for (const [name, text] of Object.entries(texts)) {
      if (text) patches[`${directory}/${name}`] = text;
    }
    if (secret.length > 0) secretPatches[directory] = patchText(secret);
  }
  return { patches, secretPatches };
}

function changesByDirectory(nodes: readonly PatchedNode[]): Map<string, Change[]> {
  const hasWorkers = nodes.some(({ role }) => role === "worker");
  const changed = nodes.map((node) => ({
    ...node,
    changes: new Map(changesOf(node).map((change) => [JSON.stringify(change), change])),
  }));
  const directories = new Map<string, Map<string, Change>>();
  for (const { host, role, changes } of changed) {
    const peers = changed.filter((node) => node.role === role);
    for (const [json, change] of changes) {
      const isSharedBy = (group: typeof changed) =>
        group.length > 1
          ? group.every((node) => node.changes.has(json))
          : !MACHINE_SPECIFIC.test(json);
      const isForAll = isSharedBy(changed) && (hasWorkers || !CONTROL_PLANE_ONLY.test(json));
      const directory = isForAll ? "all" : isSharedBy(peers) ? role : `node/${host}`;
      directories.set(directory, (directories.get(directory) ?? new Map()).set(json, change));
    }
  }
  return new Map([...directories].map(([name, changes]) => [name, [...changes.values()]]));
}

function changesOf({ generated, wanted }: PatchedNode): Change[] {
  const before = new Map(generated.map(({ id, value }) => [id, value]));
  const changes = wanted.flatMap((setting) => {
    const { id, value } = setting;
    const old = before.get(id);
    // The disk is always written, because a patch with `diskSelector` removes the generated one.
    if (equal(old, value) && id !== "machine.install.disk") return [];
    const isGeneratedSection = isMapping(value) && isEmpty(value) &&
      generated.some((one) => one.id.startsWith(`${id}.`));
    if (isGeneratedSection) return [];
    const wouldAppend = Array.isArray(old) && !equal(merged(old, value, id), value);
    return { ...setting, deletesGenerated: wouldAppend };
  });
  const deletions = generated
    .filter(({ id, value }) => !isEmpty(value) && !wanted.some((one) => one.id === id))
    .map((setting) => ({ ...setting, value: undefined, deletesGenerated: true }));
  return [...changes, ...deletions];
}

function patchText(settings: readonly Setting[]): string {
  const main = settings.reduce<unknown>(
    (patch, { path, value }) => path ? withValue(patch, path, value) : patch,
    undefined,
  );
  const documents = settings.filter(({ path }) => !path).map(({ value }) => value);
  return [...main ? [main] : [], ...documents].map(documentText).join("---\n");
}

function withValue(mapping: unknown, [key, ...rest]: readonly string[], value: unknown): unknown {
  if (key === undefined) return value;
  return { ...mapping as object, [key]: withValue(childOf(mapping, key), rest, value) };
}

function documentText(value: unknown): string {
  // With `compat`, strings such as "off" are quoted for parsers of YAML 1.1, like the one in SOPS.
  const document = new Document(value, { compat: "yaml-1.1", aliasDuplicateObjects: false });
  visit(document, {
    Pair(_, { key, value }) {
      const isMode = isScalar(key) && key.value === "permissions";
      if (isMode && isScalar(value) && typeof value.value === "number") value.format = "OCT";
    },
  });
  return document.toString({ lineWidth: 0 });
}

/** The extensions that this node runs, and those that its release provides. */
import {
  type ImageExtension,
  LAYER_REPORT,
  type LayerReport,
  type Manifest,
  type NodeExtensions,
} from "$lib/image/mod.ts";

export interface HostExtensions {
  /** The extensions that run, sorted by name. One whose layer is not mounted has no services. */
  readonly running: readonly ImageExtension[];
  /** The extensions that the installer of this release can add to a slot. */
  readonly addable: readonly ImageExtension[];
  /** Why the boot has left out the layer of an extension, by name. */
  readonly refused: LayerReport["refused"];
}

const NO_LAYERS: LayerReport = { mounted: [], refused: {} };

/** Reads which layers the early boot stage has mounted. A container has no such stage. */
export async function layerReport(): Promise<LayerReport> {
  return await Deno.readTextFile(LAYER_REPORT).then(JSON.parse, () => NO_LAYERS);
}

export function hostExtensions(
  image: Pick<Manifest, "extensions" | "provided"> | undefined,
  { mounted, refused }: LayerReport,
): HostExtensions {
  const { extensions = [], provided = [] } = image ?? {};
  const running = [...extensions];
  for (const extension of provided) {
    if (mounted.includes(extension.name)) running.push(extension);
    else if (extension.isBuiltIn && !Object.hasOwn(refused, extension.name)) {
      running.push({ ...extension, services: [], kubelet: { programs: [], writes: [] } });
    }
  }
  return {
    running: running.sort((a, b) => a.name < b.name ? -1 : 1),
    addable: provided.filter(({ isBuiltIn }) => !isBuiltIn),
    refused,
  };
}

/** Returns the extensions of a node by name. Only a node with slots can add some. */
export function nodeExtensions(
  { running, addable }: HostExtensions,
  hasSlots: boolean,
): NodeExtensions {
  const names = running.map(({ name }) => name);
  const available = addable.map(({ name }) => name);
  return {
    builtIn: names.filter((name) => !available.includes(name)),
    added: names.filter((name) => available.includes(name)),
    available: hasSlots ? available : [],
  };
}

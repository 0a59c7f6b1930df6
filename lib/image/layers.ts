/**
 * The provided extensions of a release. Each has its files in a layer: a SquashFS image with a
 * dm-verity tree, which the boot mounts below the root filesystem.
 */
import type { ImageExtension } from "./extensions.ts";
import type { Verity } from "./verity.ts";

export interface Layer {
  readonly sizeBytes: number;
  readonly verity: Verity;
}

export interface ProvidedExtension extends ImageExtension {
  /** Whether it is in the initramfs. The installer adds the others to a slot on request. */
  readonly isBuiltIn: boolean;
  /** Absent for microcode, which the kernel reads by itself. */
  readonly layer?: Layer;
}

/** Returns the name of a layer's file in a built image, in an installer and in the initramfs. */
export function layerFile(extension: string): string {
  return `ext-${extension}.raw`;
}

/** Returns whether `name` is a result of `layerFile`. */
export function isLayerFile(name: string): boolean {
  return /^ext-[a-z0-9-]+\.raw$/.test(name);
}

/** Where the boot loader puts the layers of a slot in the initramfs, each as `NAME.raw`. */
export const DELIVERED_LAYERS = "/.extra/sysext";

/** The file in which the early boot stage leaves its `LayerReport`. */
export const LAYER_REPORT = "/run/image/layers.json";

/** The layers that the early boot stage has found. */
export interface LayerReport {
  /** The names of the extensions that are mounted. */
  readonly mounted: readonly string[];
  /** Why the others are not, by name. */
  readonly refused: Readonly<Record<string, string>>;
}

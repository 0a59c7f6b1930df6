/**
 * The layers of extensions in a slot. They are files in a directory next to the slot's program, and
 * both boot loaders add them to the initramfs.
 */
import { CPIO_TYPES, cpioHeader } from "$lib/codec/cpio.ts";
import { DELIVERED_LAYERS } from "$lib/image/layers.ts";

/** A layer that the installer copies into a slot. */
export interface NewLayer {
  /** The name of its extension. */
  readonly name: string;
  /** The path of the file to copy. */
  readonly source: string;
  readonly sizeBytes: number;
}

/** Returns the directory whose files `*.raw` systemd's stub delivers when it starts `program`. */
export function layerDirectory(program: string): string {
  return `${program}.extra.d`;
}

/** Returns the paths of a layer, and of the header that GRUB loads before it. */
export function layerPaths(program: string, name: string): Record<"header" | "content", string> {
  const directory = layerDirectory(program);
  return { header: `${directory}/${name}.head`, content: `${directory}/${name}.raw` };
}

/**
 * Returns the start of a cpio archive that ends with the layer, and gives it the same path as the
 * stub does. The kernel refuses the archives that GRUB makes with its prefix `newc:`.
 */
export function layerHeader({ name, sizeBytes }: NewLayer): string {
  const header = (path: string, mode: number, sizeBytes: number) => {
    const fields = { inode: 0, mode, sizeBytes, mtimeSeconds: 0, device: { major: 0, minor: 0 } };
    return new TextDecoder().decode(cpioHeader(path.slice(1), fields));
  };
  const directories = [DELIVERED_LAYERS.replace(/\/[^/]*$/, ""), DELIVERED_LAYERS];
  return [
    ...directories.map((path) => header(path, CPIO_TYPES.directory | 0o555, 0)),
    header(`${DELIVERED_LAYERS}/${name}.raw`, CPIO_TYPES.file | 0o444, sizeBytes),
  ].join("");
}

/**
 * Returns GRUB's variable `initrd` for a slot, and the commands to append to `arguments`.
 *
 * GRUB does not start a slot if a file in `initrd` is missing. Upgrades do not replace its script,
 * but that script evaluates `arguments`, so these commands can leave out a missing layer. `initrd`
 * lists all layers, too, because `layersInInitrd()` reads them from there.
 *
 * @param sectors the sectors of the initramfs in `program`
 */
export function grubLayers(
  program: string,
  sectors: string,
  names: readonly string[],
): Record<"initrd" | "commands", string> {
  if (names.length === 0) return { initrd: sectors, commands: "" };
  const layers = names.map((name) => layerPaths(program, name));
  const files = layers.flatMap(({ header, content }) => [header, content]);
  const additions = layers.map(({ header, content }) =>
    `if [ -f ${header} -a -f ${content} ]; then set initrd="$initrd ${header} ${content}"; fi`
  );
  return {
    initrd: [sectors, ...files].join(" "),
    commands: ["", `set initrd=${sectors}`, ...additions].join("; "),
  };
}

/** Returns the names of the extensions in GRUB's variable `initrd`. */
export function layersInInitrd(initrd: string): string[] {
  return initrd.match(/[^/ ]+(?=\.raw( |$))/g) ?? [];
}

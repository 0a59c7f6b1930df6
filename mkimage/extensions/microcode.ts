/** Processor microcode, which the kernel reads from the initramfs before it unpacks anything. */
import { join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { sha256, type Tree } from "../files.ts";
import type { Extension } from "./definition.ts";

const DIRECTORY = "/kernel/x86/microcode";

/** Writes the microcode of the extensions into the tree of an initramfs. */
export async function layOutMicrocode(
  tree: Tree,
  extensions: readonly Extension[],
  find: (name: string) => { readonly directory: string },
): Promise<void> {
  for (const { name, microcode, packages } of extensions) {
    if (microcode === undefined) continue;
    const files: Uint8Array[] = [];
    for (const source of packages) {
      const directory = join(find(source).directory, `lib/firmware/${microcode}-ucode`);
      const names = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name)
        .catch(() => []);
      for (const file of names.sort()) files.push(await Deno.readFile(join(directory, file)));
    }
    if (files.length === 0) {
      throw new Error(`Cannot add the extension ${name}: its packages contain no microcode`);
    }
    if (microcode === "amd") await tree.write(`${DIRECTORY}/AuthenticAMD.bin`, concatBytes(files));
    else {
      await tree.write(`${DIRECTORY}/GenuineIntel.bin`, concatBytes(intelUpdates(files)));
      // The length of this name aligns the file above to 16 bytes, which the processor requires.
      await tree.directory(`${DIRECTORY}/aligns-next-file`);
    }
  }
}

/** Offset of the size in the header of an update, and the size that 0 stands for. */
const INTEL = { totalSize: 32, defaultBytes: 2048 } as const;

/** Returns each update once. One for several processors is in the file of each of them. */
function intelUpdates(files: readonly Uint8Array[]): Uint8Array[] {
  const updates = new Map<string, Uint8Array>();
  for (const file of files) {
    const view = new DataView(file.buffer, file.byteOffset, file.length);
    for (let at = 0; at < file.length;) {
      const bytes = view.getUint32(at + INTEL.totalSize, true) || INTEL.defaultBytes;
      const update = file.subarray(at, at += bytes);
      updates.set(sha256(update), update);
    }
  }
  return [...updates.values()];
}

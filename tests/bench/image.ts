/**
 * Prints the sizes of the built image's parts. The baseline is the size of the included runtime.
 *
 * ```sh
 * deno run -A tests/bench/image.ts
 * ```
 *
 * @module
 */
import { roleCommand } from "$lib/role/mod.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { DIST } from "../support/node.ts";
import { print } from "./_process.ts";

const manifest: ImageManifest = JSON.parse(await Deno.readTextFile(`${DIST}manifest.json`));
const program = roleCommand("init", [], manifest.layout).path;
const runtime = manifest.initramfs.find(({ name }) => name === program)?.sizeBytes ?? NaN;
for (const name of ["rootfs.sqsh", "initramfs-amd64.xz", "vmlinuz-amd64"]) {
  const { size } = await Deno.stat(DIST + name);
  print({
    part: name,
    bytes: size,
    baseline: { name: "runtime, unpacked", bytes: runtime },
    ratio: Math.round(size / runtime * 100) / 100,
    ...(name === "rootfs.sqsh" ? { limitBytes: 80e6, goalBytes: 45e6 } : {}),
  });
}

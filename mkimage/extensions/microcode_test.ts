import assert from "node:assert/strict";
import { join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { Tree } from "../files.ts";
import { packInitramfs, readCpio } from "../initramfs.ts";
import { readExtensions } from "./definition.ts";
import { layOutMicrocode } from "./microcode.ts";

Deno.test("layOutMicrocode() puts each update once into the first archive, aligned", async () => {
  await using scratch = await tempDir();
  const [early, unpacked] = ["early", "package"].map((name) => new Tree(join(scratch.path, name)));
  const [a, b] = [1, 2].map((revision) => new Uint8Array(2048).fill(revision, 0, 32));
  await unpacked!.write("/lib/firmware/intel-ucode/06-8f-04", a!);
  await unpacked!.write("/lib/firmware/intel-ucode/06-8f-05", concatBytes([a!, b!]));
  await unpacked!.write("/lib/firmware/amd-ucode/microcode_amd.bin", "odd");
  await unpacked!.write("/rootfs", "root");
  const extensions = await readExtensions(["amd-ucode", "intel-ucode"]);
  await layOutMicrocode(early!, extensions, () => ({ directory: unpacked!.root }));
  const packed = await packInitramfs(early!, unpacked!.host("/rootfs"), 0, scratch.path, "fast");
  const [intel, amd] = [...readCpio(packed)].filter((entry) => entry.type === "file");
  assert.equal(intel!.path, "/kernel/x86/microcode/GenuineIntel.bin");
  assert.deepEqual(intel!.content, concatBytes([a!, b!]));
  assert.equal(intel!.content.byteOffset % 16, 0);
  assert.equal(amd!.path, "/kernel/x86/microcode/AuthenticAMD.bin");
});

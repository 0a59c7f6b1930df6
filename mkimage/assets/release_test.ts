import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import { isOnPath, run } from "../tools.ts";
import type { ImageManifest } from "../image.ts";
import { bootArguments, makeUki, pxeScript, readRelease, releaseArguments } from "./release.ts";
import { efiProgram } from "../testing.ts";

const SECTIONS = [
  { name: ".cmdline", content: new TextEncoder().encode("quiet panic=10") },
  { name: ".linux", content: new Uint8Array(5000).fill(1) },
  { name: ".initrd", content: new Uint8Array(10_000).fill(2) },
];

/** Returns the content of a section as a loader would map it. */
function sectionOf(program: Uint8Array, wanted: string): { address: number; content: Uint8Array } {
  const view = new DataView(program.buffer);
  for (let i = 0; i < view.getUint16(0x86, true); i++) {
    const at = 0x98 + 240 + 40 * i;
    const name = new TextDecoder().decode(program.subarray(at, at + 8)).replace(/\0.*$/s, "");
    if (name !== wanted) continue;
    const from = view.getUint32(at + 20, true);
    const size = view.getUint32(at + 8, true);
    return {
      address: view.getUint32(at + 12, true),
      content: program.subarray(from, from + size),
    };
  }
  throw new Error(`there is no section ${wanted}`);
}

Deno.test("makeUki() adds page-aligned sections that do not overlap", () => {
  const program = makeUki(efiProgram({ free: 3, symbols: 100 }), SECTIONS);
  let end = 0x1200;
  for (const { name, content } of SECTIONS) {
    const found = sectionOf(program, name);
    assert.deepEqual(found.content, content);
    assert.equal(found.address % 4096, 0);
    assert.ok(found.address >= end);
    end = found.address + content.length;
  }
  const view = new DataView(program.buffer);
  assert.ok(view.getUint32(0x98 + 56, true) >= end);
  assert.equal(view.getUint32(0x98 + 64, true), 0);
  assert.ok(sectionOf(program, ".text").content.every((byte) => byte === 0x90));
  assert.deepEqual(makeUki(efiProgram({ free: 3, symbols: 100 }), SECTIONS), program);
});

Deno.test("makeUki() throws for a stub without space and for other files", () => {
  // The headers are padded to 512 bytes, so even this stub has space for a few more sections.
  assert.throws(
    () =>
      makeUki(
        efiProgram({ free: 0, symbols: 100 }),
        Array.from({ length: 12 }, () => SECTIONS[0]!),
      ),
    /no space for 12 sections/,
  );
  for (
    const bytes of [
      new Uint8Array(),
      new Uint8Array(4096),
      efiProgram({ free: 1, symbols: 100 }).subarray(0, 0x90),
    ]
  ) {
    assert.throws(() => makeUki(bytes, SECTIONS), /the stub is not an EFI program/);
  }
});

Deno.test({
  name: "makeUki() creates sections that objcopy extracts (needs objcopy)",
  ignore: !await isOnPath("objcopy"),
  async fn() {
    await using directory = await tempDir("uki-");
    const program = join(directory.path, "program.efi");
    const content = join(directory.path, "content");
    await Deno.writeFile(program, makeUki(efiProgram({ free: 3, symbols: 100 }), SECTIONS));
    for (const section of SECTIONS) {
      await run("objcopy", [
        ...["-O", "binary", "--only-section", section.name, "-I", "pei-x86-64"],
        ...["--set-section-flags", `${section.name}=alloc,load,contents`, program, content],
      ]);
      const taken = await Deno.readFile(content);
      assert.deepEqual(taken.subarray(0, section.content.length), section.content);
    }
  },
});

Deno.test("pxeScript() boots kernel and initramfs from its own directory", () => {
  const extra = "talos.config=http://10.0.2.2/config?uuid=${uuid}";
  const [shebang, kernel, initrd, boot] = pxeScript(
    ARCHS.amd64,
    bootArguments(ARCHS.amd64, [extra]),
  ).split("\n");
  assert.deepEqual([shebang, initrd, boot], ["#!ipxe", "initrd initramfs-amd64.xz", "boot"]);
  assert.match(kernel!, /^kernel vmlinuz-amd64 initrd=initramfs-amd64\.xz init_on_alloc=1 /);
  assert.ok(kernel!.endsWith(` ${extra}`));
});

Deno.test("bootArguments() has one platform: that of the extra arguments, or metal", () => {
  const platforms = (...extra: string[]) =>
    bootArguments(ARCHS.amd64, extra).filter((one) => one.startsWith("talos.platform="));
  assert.deepEqual(platforms("quiet"), ["talos.platform=metal"]);
  assert.deepEqual(platforms("talos.platform=metal", "talos.platform=aws"), ["talos.platform=aws"]);
});

Deno.test("releaseArguments() lacks module.sig_enforce only for an image with its own modules", () => {
  const isEnforced = (manifest: Partial<ImageManifest>) =>
    releaseArguments({ arch: ARCHS.amd64, manifest: manifest as ImageManifest }, [])
      .includes("module.sig_enforce=1");
  assert.deepEqual([isEnforced({}), isEnforced({ ownModules: ["/a.ko"] })], [true, false]);
});

Deno.test("readRelease() refuses a key for Secure Boot that has not signed the modules", async () => {
  await using image = await tempDir();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { commonName: "a" }, now: new Date() });
  const secureBoot = { privateKey: ca.key, certificate: ca.crt };
  for (const moduleSigner of [undefined, "AA:BB"]) {
    const manifest = JSON.stringify({ ownModules: ["/a.ko"], moduleSigner });
    await Deno.writeTextFile(join(image.path, "manifest.json"), manifest);
    const options = { image: image.path, cache: "", say() {}, secureBoot };
    await assert.rejects(readRelease(options), /modules are not signed with this key/);
  }
});

/** Checks the boot assets of the built image with third-party tools and keys. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { findPart, verifyManifest } from "$lib/image/mod.ts";
import { openBlockFile, PARTITION_TYPE, readGpt } from "$lib/disk/mod.ts";
import { buildInstaller, installerName } from "../../mkimage/assets/installer.ts";
import { buildIso } from "../../mkimage/assets/iso.ts";
import { hashFile, partOf } from "../../mkimage/files.ts";
import { developmentKeys, makeKeys } from "../../mkimage/keys.ts";
import { CACHE, DIST, KEY_DIR } from "../../mkimage/paths.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { noImage } from "./built.ts";

const missing = await noImage() ?? await diskSkipReason() ??
  (await isOnPath("isoinfo") ? undefined : "isoinfo is not installed") ??
  (await isOnPath("sbverify") ? undefined : "sbverify is not installed");

function assetTest(name: string, fn: (directory: string) => Promise<void>): void {
  Deno.test({
    name: `${name}${missing === undefined ? "" : ` (skipped: ${missing})`}`,
    ignore: missing !== undefined,
    async fn() {
      await using scratch = await tempDir();
      await fn(scratch.path);
    },
  });
}

async function commonOptions() {
  return { image: DIST, cache: CACHE, extraArguments: [] as string[], say: () => {} };
}

assetTest(
  "mkimage installer is reproducible, and its signed manifest covers every installed file",
  async (directory) => {
    const { privateKey } = await developmentKeys(KEY_DIR);
    const build = async (name: string) =>
      await buildInstaller({ ...await commonOptions(), privateKey, output: join(directory, name) });
    const one = await build("a");
    const two = await build("b");
    assert.equal(one.manifest.digest, two.manifest.digest);
    const { layers } = await one.layout.manifest(one.manifest);
    await run("tar", ["-xf", one.layout.path(layers[0]!.digest), "-C", directory]);
    const installed = join(directory, "usr/install/amd64");
    const signed = await Deno.readFile(join(installed, "manifest.json"));
    const signature = await Deno.readFile(join(installed, "manifest.json.sig"));
    const publicKey = await Deno.readTextFile(join(DIST, "signing.pub"));
    const manifest = await verifyManifest(signed, signature, publicKey);
    assert.equal(one.name, installerName(manifest.version));
    // This file is outside the architecture's directory.
    await Deno.rename(join(directory, "usr/install/installer.js"), join(installed, "installer.js"));
    assert.ok(findPart(manifest, "ext-iscsi-tools.raw"));
    const files = (await Array.fromAsync(Deno.readDir(installed))).map(({ name }) => name);
    assert.deepEqual(
      files.filter((name) => !name.startsWith("manifest.json")).sort(),
      manifest.parts.map(({ name }) => name).sort(),
    );
    for (const { name } of manifest.parts) {
      assert.deepEqual(await partOf(name, join(installed, name)), findPart(manifest, name));
    }
  },
);

assetTest("mkimage installer rejects an image signed with another key", async (directory) => {
  const { privateKey } = await makeKeys(join(directory, "keys"));
  const options = { ...await commonOptions(), privateKey, output: join(directory, "installer") };
  await assert.rejects(buildInstaller(options), { name: "ManifestError" });
});

/** Returns the EFI system partition of an image, as mtools names it. */
async function espOf(image: string): Promise<string> {
  await using blockFile = await openBlockFile(image);
  const reading = await readGpt(blockFile);
  assert.equal(reading?.fault, undefined);
  const esp = reading?.gpt.partitions.find(({ type }) => type === PARTITION_TYPE.esp);
  return `${image}@@${esp!.firstSector * 512}`;
}

assetTest("mkimage iso reproducibly creates an image for CDs and disks", async (directory) => {
  const output = join(directory, "node.iso");
  const hashes: string[] = [];
  for (let i = 0; i < 2; i++) {
    await buildIso({
      ...await commonOptions(),
      output,
      extraArguments: ["talos.config=metal-iso"],
    });
    hashes.push((await hashFile(output)).sha256);
  }
  assert.equal(hashes[0], hashes[1]);
  const cd = await run("isoinfo", ["-d", "-i", output]);
  assert.match(cd, /^Volume id: TALOS$/m);
  const files = await run("mdir", ["-i", await espOf(output), "-/", "-b", "::/"]);
  assert.match(files, /^::\/EFI\/BOOT\/BOOTX64\.EFI$/m);
});

assetTest("mkimage iso signs reproducibly for Secure Boot", async (directory) => {
  const output = join(directory, "node.iso");
  const key = join(directory, "boot.key");
  const crt = join(directory, "boot.crt");
  await run("openssl", [
    ...["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=boot key"],
    ...["-days", "2", "-keyout", key, "-out", crt],
  ]);
  const secureBoot = {
    privateKey: await Deno.readTextFile(key),
    certificate: await Deno.readTextFile(crt),
  };
  const hashes: string[] = [];
  for (let i = 0; i < 2; i++) {
    await buildIso({ ...await commonOptions(), output, secureBoot });
    hashes.push((await hashFile(output)).sha256);
  }
  assert.equal(hashes[0], hashes[1]);
  const program = join(directory, "boot.efi");
  await run("mcopy", ["-i", await espOf(output), "::/EFI/BOOT/BOOTX64.EFI", program]);
  await run("sbverify", ["--cert", crt, program]);
});

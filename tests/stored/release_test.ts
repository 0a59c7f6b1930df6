/** Verifies and serves a saved release folder. */
import assert from "node:assert/strict";
import { type CheckedRelease, openRelease, releaseRegistry, trustedKey } from "$lib/release/mod.ts";
import { nextFile } from "../../cmd/talosctl/serve/boot.ts";
import { samplePath, sampleText } from "./samples.ts";

async function open(keyFile: string): Promise<CheckedRelease> {
  const directory = samplePath("release");
  return await openRelease(directory, await trustedKey(directory, samplePath(keyFile)));
}

Deno.test("openRelease() accepts a saved release with its key, and with the previous one", async () => {
  for (const key of ["signing.pub", "previous.pub"]) {
    using release = await open(`release-keys/${key}`);
    assert.deepEqual([release.files.size, release.absent, release.unknown], [8, [], []]);
  }
});

Deno.test("nextFile() finds the network boot files of a saved release", async () => {
  using release = await open("release-keys/signing.pub");
  assert.equal(nextFile(release, { firmware: "bios", runsScripts: false }), "undionly.kpxe");
  assert.equal(nextFile(release, { firmware: "uefi", runsScripts: false }), "snponly.efi");
  assert.equal(nextFile(release, { firmware: "uefi", runsScripts: true }), "boot-amd64.ipxe");
});

Deno.test("releaseRegistry() serves the installer of a saved release", async () => {
  using release = await open("release-keys/signing.pub");
  const { images, handle } = await releaseRegistry(release, assert.ifError);
  const response = await handle(new Request("http://registry/v2/installer/manifests/v0.6.0"));
  assert.equal((await response.json()).layers.length, 1);
  const digest = response.headers.get("docker-content-digest");
  const facts = JSON.parse(await sampleText("release/release.json"));
  assert.deepEqual(images.map((name) => `${name}@${digest}`), facts.images);
});

/** Compares the bill of materials with the programs in the built image. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { NODE_COMPONENTS } from "../../mkimage/components/catalog.ts";
import { hashFile, walkTree } from "../../mkimage/files.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import { CACHE, DIST } from "../../mkimage/paths.ts";
import { findGo, run } from "../../mkimage/tools.ts";
import { noImage, unpackRootfs } from "./built.ts";

const reason = await noImage();
const test = (name: string, fn: () => Promise<void>) =>
  Deno.test({ name: reason ? `${name} (${reason})` : name, ignore: reason !== undefined, fn });

interface SpdxPackage {
  readonly name: string;
  readonly versionInfo: string;
  readonly checksums?: readonly { readonly checksumValue: string }[];
  readonly externalRefs: readonly { readonly referenceLocator: string }[];
}

async function readJson<T>(name: string): Promise<T> {
  return JSON.parse(await Deno.readTextFile(join(DIST, name)));
}

async function listedPackages(): Promise<SpdxPackage[]> {
  return (await readJson<{ packages: SpdxPackage[] }>("sbom.spdx.json")).packages;
}

test("the SBOM lists each component, with the hash of its program in the image", async () => {
  await using scratch = await tempDir();
  const root = await unpackRootfs(scratch.path);
  const packages = await listedPackages();
  const { components: versions } = await readJson<ImageManifest>("manifest.json");
  for (const { name, directory = "/usr/bin" } of NODE_COMPONENTS) {
    const listed = packages.find((one) => one.name === name);
    assert.equal(listed?.versionInfo, versions[name], name);
    const files = (await walkTree(join(root, directory))).filter(({ info }) => info.isFile);
    const hashes = await Promise.all(
      files.map(({ path }) => hashFile(join(root, directory, path))),
    );
    assert.ok(hashes.some(({ sha256 }) => sha256 === listed?.checksums?.[0]?.checksumValue), name);
  }
});

test("the SBOM lists each Go module that a program in the image names", async () => {
  await using scratch = await tempDir();
  const root = await unpackRootfs(scratch.path);
  const go = await findGo(CACHE);
  const text = await run(go!.path, ["version", "-m", root]);
  // A module that is followed by "=>" is not in the program, but its replacement is.
  const lines = text.matchAll(/^\t(?:mod|dep|=>)\t(\S+)\t(v\S+).*\n(?!\t=>)/gm);
  const named = new Set([...lines].map(([, path, version]) => `pkg:golang/${path}@${version}`));
  for (const program of ["containerd/containerd/v2", "opencontainers/runc"]) {
    assert.ok([...named].some((url) => url.includes(`/${program}@`)), program);
  }
  const urls = (await listedPackages()).map(({ externalRefs }) =>
    externalRefs[0]?.referenceLocator
  );
  assert.deepEqual([...named.difference(new Set(urls))], []);
});

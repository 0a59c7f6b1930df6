import { join } from "node:path";
import { findArch } from "$lib/arch/mod.ts";
import {
  findPart,
  importSigningKey,
  layerFile,
  ManifestError,
  parseManifest,
  type Part,
  verifyManifest,
  type Verity,
} from "$lib/image/mod.ts";
import { encodePem } from "$lib/pki/mod.ts";
import { type CpioEntry, layoutHash, readCpio } from "./initramfs.ts";
import { hashFile, sha256 } from "./files.ts";
import type { ImageManifest } from "./image.ts";
import { IMAGE_NAMES, imageNames } from "./paths.ts";
import { BLOCK_BYTES, verityTree } from "./verity.ts";
import { unzstd } from "./zstd.ts";

/**
 * Verifies an image without a network: its signature, the size and hash of each file, the dm-verity
 * hash tree, and the files in the initramfs. Calls `say` with each check that passes.
 *
 * @param key the trusted public key as PEM. Default: the key in `directory`, which proves only
 * integrity
 * @throws {ManifestError} when a file differs from the manifest
 */
export async function verifyImage(
  directory: string,
  key: string | undefined,
  say: (line: string) => void,
): Promise<ImageManifest> {
  const read = async (name: string): Promise<Uint8Array<ArrayBuffer>> => {
    try {
      return await Deno.readFile(join(directory, name));
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
      throw new ManifestError(
        `Cannot verify "${directory}": it contains no ${name}; run: deno task image`,
      );
    }
  };
  const bytes = await read(IMAGE_NAMES.manifest);
  const signature = await read(IMAGE_NAMES.signature);
  const publicKey = key ?? await Deno.readTextFile(join(directory, IMAGE_NAMES.publicKey));
  await verifyManifest(bytes, signature, publicKey);
  const manifest = parseManifest(new TextDecoder().decode(bytes)) as ImageManifest;
  say("signature of manifest.json");
  const { vmlinuz, initramfs } = imageNames(findArch(manifest.arch));
  for (const name of [IMAGE_NAMES.rootfs, vmlinuz]) {
    checkPart(findPart(manifest, name), await hashFile(join(directory, name)));
    say(`size and hash of ${name}`);
  }
  checkVerity(IMAGE_NAMES.rootfs, manifest.verity, await read(IMAGE_NAMES.rootfs));
  say(`verity tree of ${IMAGE_NAMES.rootfs}`);
  const entries = await openInitramfs(await read(initramfs));
  checkInitramfs(manifest, entries, { bytes, signature, publicKey: await canonicalPem(publicKey) });
  say(`${manifest.initramfs.length} files of ${initramfs}`);
  for (const { name, isBuiltIn, layer } of manifest.provided ?? []) {
    if (!layer) continue;
    const file = layerFile(name);
    const content = isBuiltIn ? fileIn(entries, `/${file}`) : await read(file);
    if (!isBuiltIn) checkPart(findPart(manifest, file), part(file, content));
    checkVerity(file, layer.verity, content);
    say(`hash and verity tree of ${file}`);
  }
  return manifest;
}

/** Returns a public key as the build writes it. */
async function canonicalPem(pem: string): Promise<string> {
  const der = await crypto.subtle.exportKey("spki", await importSigningKey(pem));
  return encodePem("PUBLIC KEY", new Uint8Array(der));
}

function checkPart(part: Part, found: { sizeBytes: number; sha256: string }): void {
  if (found.sizeBytes !== part.sizeBytes) {
    throw new ManifestError(
      `Cannot trust ${part.name}: it has ${found.sizeBytes} bytes instead of ${part.sizeBytes}`,
    );
  }
  if (found.sha256 !== part.sha256) {
    throw new ManifestError(
      `Cannot trust ${part.name}: its SHA-256 is ${found.sha256} instead of ${part.sha256}`,
    );
  }
}

function fileIn(entries: readonly CpioEntry[], path: string): Uint8Array {
  const entry = entries.findLast((candidate) => candidate.path === path);
  if (entry?.type === "file") return entry.content;
  throw new ManifestError(`Cannot trust the initramfs: it has no ${path}`);
}

function checkVerity(name: string, verity: Verity, image: Uint8Array): void {
  const { dataBlocks, salt, rootHash } = verity;
  const data = image.subarray(0, dataBlocks * BLOCK_BYTES);
  const uuidHex = sha256(salt).slice(0, 32);
  const tree = verityTree(data, { saltHex: salt, uuidHex });
  if (tree.verity.rootHash !== rootHash) {
    throw new ManifestError(
      `Cannot trust ${name}: its root hash is ${tree.verity.rootHash} instead of ${rootHash}`,
    );
  }
  if (sha256(image.subarray(data.length)) !== sha256(tree.appendix)) {
    throw new ManifestError(`Cannot trust ${name}: its hash tree does not match its data`);
  }
}

/**
 * Returns the entries of an initramfs: an uncompressed archive, followed by archives compressed
 * with zstd.
 */
export async function openInitramfs(bytes: Uint8Array<ArrayBuffer>): Promise<CpioEntry[]> {
  const first = readArchive(bytes);
  const rest = await unzstd(bytes.subarray(first.end));
  const entries = [...first.entries];
  for (let at = 0; at < rest.length;) {
    const next = readArchive(rest.subarray(at));
    entries.push(...next.entries);
    at += next.end;
  }
  return entries;
}

function readArchive(bytes: Uint8Array<ArrayBuffer>): { entries: CpioEntry[]; end: number } {
  const entries: CpioEntry[] = [];
  const reader = readCpio(bytes);
  for (;;) {
    const { done, value } = reader.next();
    if (done) return { entries, end: value };
    entries.push(value);
  }
}

function checkInitramfs(
  manifest: ImageManifest,
  entries: readonly CpioEntry[],
  signed: { bytes: Uint8Array; signature: Uint8Array; publicKey: string },
): void {
  const files = new Map<string, Uint8Array>();
  for (const entry of entries) if (entry.type === "file") files.set(entry.path, entry.content);
  const expected: Part[] = [
    ...manifest.initramfs,
    { ...findPart(manifest, IMAGE_NAMES.rootfs), name: "/rootfs.sqsh" },
    part("/image/manifest.json", signed.bytes),
    part("/image/manifest.json.sig", signed.signature),
    part("/image/signing.pub", new TextEncoder().encode(signed.publicKey)),
  ];
  for (const wanted of expected) {
    const content = files.get(wanted.name);
    if (!content) throw new ManifestError(`Cannot trust the initramfs: it has no ${wanted.name}`);
    checkPart({ ...wanted, name: `initramfs${wanted.name}` }, part(wanted.name, content));
    files.delete(wanted.name);
  }
  const [extra] = files.keys();
  if (extra) throw new ManifestError(`Cannot trust the initramfs: ${extra} is not signed`);
  if (layoutHash(entries) !== manifest.initramfsLayout) {
    throw new ManifestError(
      "Cannot trust the initramfs: a symlink, file mode or directory differs from the signed " +
        "manifest",
    );
  }
}

function part(name: string, bytes: Uint8Array): Part {
  return { name, sizeBytes: bytes.length, sha256: sha256(bytes) };
}

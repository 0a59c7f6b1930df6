/** Verifies that the release in an installer image may be installed on this machine. */
import { createHash } from "node:crypto";
import { basename, dirname, join } from "node:path/posix";
import { findArch } from "$lib/arch/mod.ts";
import { firmwarePart } from "$lib/board/mod.ts";
import {
  HEAD_BYTES,
  secureBootFault,
  type SignatureDatabase,
  signaturesIn,
  signersIn,
} from "$lib/bootloader/efi.ts";
import { KernelCmdline, platform as platformName } from "$lib/cmdline/mod.ts";
import { parseReference } from "$lib/containerd/mod.ts";
import { openBlockFile } from "$lib/disk/mod.ts";
import { compareReleases, isOlder, isSafe, parseRelease } from "$lib/version/mod.ts";
import { findSection } from "$lib/bootloader/efi_headers.ts";
import {
  bootloaderName,
  findPart,
  INSTALLER,
  installerDirectory,
  isLayerFile,
  layerFile,
  type Manifest,
  ManifestError,
  type Part,
  verifyManifest,
} from "$lib/image/mod.ts";

/** The directory with licence texts, the only files that are not signed. */
const LICENCES = "/usr/share/doc/";
/** Maximum size of the signatures of a program. */
const SIGNATURES_BYTES = 1 << 20;
/** Maximum size of a manifest. */
const MANIFEST_BYTES = 4 << 20;

export interface Expectation {
  /** Public key (PEM) for the signatures of releases. */
  readonly key: string;
  readonly architecture: string;
  /** The Secure Boot keys of the firmware. Undefined without Secure Boot, or if unreadable. */
  readonly firmware?: SignatureDatabase | undefined;
  /** The platform of this machine. Default: any. */
  readonly platform?: string | undefined;
  /** Whether a BIOS starts this machine. */
  readonly bios?: boolean;
  /** The name of the board, if this machine is one. */
  readonly board?: string | undefined;
  /** Older releases have known security holes. */
  readonly oldestSafe?: string;
}

/**
 * Checks that the image files in `root` contain a release for this machine, that its manifest is
 * signed with `key`, that the files it lists match it, and that there are no others.
 *
 * @throws {Error} with the reason
 */
export async function verifyRelease(
  root: string,
  { key, architecture, firmware, platform, bios, board, oldestSafe }: Expectation,
): Promise<Manifest> {
  const install = join(root, INSTALLER.directory);
  const directory = join(install, architecture);
  const read = (name: string) => readSmall(directory, name);
  const bytes = await read("manifest.json");
  if (!bytes) throw new Error(await missingReleaseFault(install, architecture));
  const signature = await read("manifest.json.sig");
  if (!signature) throw new Error("the release is not signed: manifest.json.sig is missing");
  const manifest = await verifySignature(bytes, signature, key);
  const built = (manifest as { arch?: unknown }).arch;
  if (built !== architecture) {
    throw new Error(`the release is for ${String(built)}, but this machine is ${architecture}`);
  }
  if (oldestSafe !== undefined && !isSafe(manifest.version, oldestSafe)) {
    throw new Error(
      `release ${manifest.version} has known security vulnerabilities; install ${oldestSafe} ` +
        "or newer",
    );
  }
  // The firmware starts these, so with Secure Boot it must accept their signatures.
  const started = [INSTALLER.bootProgram, bootloaderName(findArch(architecture))];
  const needed = [INSTALLER.program, ...started];
  if (bios) needed.push(INSTALLER.biosBootloader);
  if (board !== undefined) needed.push(...boardParts(manifest, board, firmware !== undefined));
  for (const name of needed) findPart(manifest, name);
  for (const part of manifest.parts) {
    const home = join(root, installerDirectory(part.name, architecture));
    const isNeeded = [...needed, INSTALLER.biosBootloader].some((name) => name === part.name);
    await checkPart(home, part, isNeeded);
  }
  await refuseUnsigned(root, "/", new Set(releaseFiles(manifest, architecture)));
  if (firmware) {
    if (platform !== undefined) await checkPlatform(directory, platform);
    for (const name of started) await checkSigners(directory, name, firmware);
  }
  return manifest;
}

/** Returns the names of the files for a board. @throws {Error} if the release cannot run on it */
function boardParts(
  { version, boards = [], parts }: Manifest,
  board: string,
  hasSecureBoot: boolean,
): string[] {
  if (hasSecureBoot) {
    throw new Error("Secure Boot is not supported on this board; turn it off in U-Boot");
  }
  if (!boards.includes(board)) {
    const others = boards.length > 0 ? ` (supported boards: ${boards.join(", ")})` : "";
    throw new Error(
      `release ${version} cannot run on the board ${board}${others}; use a release of the ` +
        "metal flavor, or check the talos.board kernel argument",
    );
  }
  const names = parts.map(({ name }) => name);
  return [
    INSTALLER.boardBootloader,
    ...names.filter((name) => name.startsWith(firmwarePart(board, ""))),
  ];
}

/**
 * Returns why the signed release `version` is not what the image name `reference` asks for, or
 * undefined. A registry can serve any signed release under any tag.
 */
export function versionFault(
  reference: string,
  version: string,
  running: string,
): string | undefined {
  const { tag, digest } = parseReference(reference);
  const asked = parseRelease(tag);
  const signed = parseRelease(version);
  if (asked) {
    if (signed && compareReleases(asked, signed) === 0) return undefined;
    return `it contains ${version} instead of ${tag}; check the registry and its mirrors`;
  }
  if (digest !== "" || !isOlder(version, running)) return undefined;
  return `it contains ${version}, which is older than the running ${running}; to downgrade, ` +
    `specify the image by the tag ${version} or by its digest`;
}

/** Returns the paths in an installer image that the signature covers. Not all of them exist. */
function releaseFiles({ parts }: Manifest, architecture: string): string[] {
  return ["manifest.json", "manifest.json.sig", ...parts.map(({ name }) => name)]
    .map((name) => join(installerDirectory(name, architecture), name));
}

/** Throws if `directory` contains anything but directories, `signed` files and licence texts. */
async function refuseUnsigned(
  root: string,
  directory: string,
  signed: ReadonlySet<string>,
): Promise<void> {
  for await (const { name, isDirectory, isFile } of Deno.readDir(join(root, directory))) {
    const path = join(directory, name);
    if (isDirectory) await refuseUnsigned(root, path, signed);
    else if (!isFile || !(signed.has(path) || path.startsWith(LICENCES))) {
      throw new Error(
        `it contains ${JSON.stringify(path)}, which is not signed; the image was changed ` +
          "after it was built, so check the registry and its mirrors",
      );
    }
  }
}

/**
 * Copies the files that an installation needs from the verified image in `root` to the same paths
 * below `target`. Only their contents are taken from the image, not their modes or attributes.
 *
 * @param extensions those whose layers it needs
 * @throws {Error} if the image lacks one of these layers
 */
export async function copyRelease(
  root: string,
  target: string,
  manifest: Manifest,
  architecture: string,
  extensions: readonly string[] = [],
): Promise<void> {
  const layers = extensions.map(layerFile);
  const isUnused = (name: string) => isLayerFile(name) && !layers.includes(name);
  const paths: string[] = [];
  for (const path of releaseFiles(manifest, architecture)) {
    if (!isUnused(basename(path)) && await isFile(join(root, path))) paths.push(path);
  }
  const missing = layers.find((name) => !paths.some((path) => basename(path) === name));
  if (missing !== undefined) throw new Error(`the release is incomplete: ${missing} is missing`);
  for (const path of paths) {
    const copy = join(target, path);
    await Deno.mkdir(dirname(copy), { recursive: true, mode: 0o700 });
    await Deno.copyFile(join(root, path), copy);
    await Deno.chmod(copy, 0o400);
  }
}

/**
 * Checks the platform in the boot program. With Secure Boot, the kernel gets the arguments in that
 * program, not the inherited ones.
 */
async function checkPlatform(directory: string, platform: string): Promise<void> {
  await using file = await openBlockFile(join(directory, INSTALLER.bootProgram));
  const section = findSection(await file.read(0, Math.min(HEAD_BYTES, file.sizeBytes)), ".cmdline");
  const bytes = section && await file.read(section.offset, section.length);
  const text = new TextDecoder().decode(bytes).replaceAll("\0", "");
  const signed = platformName(KernelCmdline.parse(text)) ?? "metal";
  if (signed === platform) return;
  throw new Error(
    `its signed kernel arguments are for the platform ${signed}, and Secure Boot would use them; ` +
      `create an installer with: mkimage installer --platform ${platform}`,
  );
}

/**
 * Throws if Secure Boot would refuse the program. It is unspecified what the firmware does then.
 */
async function checkSigners(
  directory: string,
  name: string,
  firmware: SignatureDatabase,
): Promise<void> {
  await using file = await openBlockFile(join(directory, name));
  const head = await file.read(0, Math.min(HEAD_BYTES, file.sizeBytes));
  const { offset, length } = signaturesIn(head);
  if (length > SIGNATURES_BYTES) {
    throw new Error(
      `the signatures of its ${name} are ${length} bytes, but the limit is ${SIGNATURES_BYTES}`,
    );
  }
  const fault = secureBootFault(signersIn(await file.read(offset, length)), firmware);
  if (fault === undefined) return;
  throw new Error(
    `its ${name} cannot boot with Secure Boot: ${fault}; create an installer signed with a ` +
      "trusted key: mkimage installer --secure-boot-key --secure-boot-cert",
  );
}

async function verifySignature(
  bytes: Uint8Array<ArrayBuffer>,
  signature: Uint8Array<ArrayBuffer>,
  key: string,
): Promise<Manifest> {
  try {
    return await verifyManifest(bytes, signature, key);
  } catch (cause) {
    if (!(cause instanceof ManifestError)) throw cause;
    throw new Error(
      `the release is not trusted: ${cause.message}; this machine only accepts releases signed ` +
        `by the key with fingerprint ${await fingerprint(key)}; use an installer signed with ` +
        "that key, or rotate the key using an installer built with --previous-key",
      { cause },
    );
  }
}

/** Returns the fingerprint of a key: the SHA-256 of its DER encoding. */
async function fingerprint(pem: string): Promise<string> {
  const body = pem.replace(/-----[A-Z ]+-----|\s/g, "");
  const digest = await crypto.subtle.digest("SHA-256", Uint8Array.fromBase64(body));
  return `SHA-256 ${new Uint8Array(digest).toHex()}`;
}

async function checkPart(directory: string, part: Part, needed: boolean): Promise<void> {
  const { name, sizeBytes, sha256 } = part;
  if (!/^[\w.-]+$/.test(name)) throw new Error(`its manifest lists an invalid file name "${name}"`);
  const path = join(directory, name);
  if (!await isFile(path)) {
    // The manifest also lists the contents of other files, such as the root filesystem.
    if (!needed) return;
    throw new Error(`the release is incomplete: ${name} is missing`);
  }
  using file = await Deno.open(path);
  const { size } = await file.stat();
  if (size !== sizeBytes) {
    throw new Error(`the release is corrupt: ${name} is ${size} bytes, expected ${sizeBytes}`);
  }
  const hash = createHash("sha256");
  for await (const chunk of file.readable) hash.update(chunk);
  if (hash.digest("hex") !== sha256) {
    throw new Error(`the release is corrupt: ${name} does not match its signed SHA-256`);
  }
}

/** Returns why an image contains no release for this machine. */
async function missingReleaseFault(install: string, architecture: string): Promise<string> {
  const others: string[] = [];
  try {
    for await (const { name, isDirectory } of Deno.readDir(install)) {
      if (isDirectory) others.push(name);
    }
  } catch {
    return `it is not an installer: it does not contain ${INSTALLER.directory}`;
  }
  return others.length === 0
    ? `it is not an installer: there is no release in ${INSTALLER.directory}`
    : `the release is for ${others.sort().join(", ")}, but this machine is ${architecture}`;
}

async function readSmall(
  directory: string,
  name: string,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const path = join(directory, name);
  if (!await isFile(path)) return undefined;
  const { size } = await Deno.stat(path);
  if (size > MANIFEST_BYTES) {
    throw new Error(`its ${name} is ${size} bytes, but the limit is ${MANIFEST_BYTES}`);
  }
  return await Deno.readFile(path);
}

/** Returns whether `path` is a regular file. A link could lead out of the image. */
async function isFile(path: string): Promise<boolean> {
  const info = await Deno.lstat(path).catch(() => undefined);
  return info?.isFile === true && await Deno.realPath(path) === path;
}

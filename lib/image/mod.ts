/**
 * The signed manifest of a system image. It lists the files of the image and the dm-verity root
 * hash, which covers the whole root filesystem.
 *
 * The signature is over the exact bytes of `manifest.json`. The boot only checks this signature.
 * dm-verity then verifies each block when it is read, which saves hashing the whole file.
 *
 * @module
 */
import type { Arch } from "$lib/arch/mod.ts";
import type { ImageExtension } from "./extensions.ts";
import type { ProvidedExtension } from "./layers.ts";
import type { Verity } from "./verity.ts";

export * from "./extension_names.ts";
export * from "./extensions.ts";
export * from "./layers.ts";
export type { Verity };

export interface Part {
  readonly name: string;
  readonly sizeBytes: number;
  /** SHA-256 in lower-case hex. */
  readonly sha256: string;
}

/** The contents of `manifest.json`. */
export interface Manifest {
  /** Version of this format. */
  readonly schema: 1;
  /** Release tag, such as `v0.1.0`. */
  readonly version: string;
  /** `portable` (runtime and bundle) or `compiled`. */
  readonly layout: "portable" | "compiled";
  /** Kernel release as printed by `uname -r`. */
  readonly kernel: string;
  readonly verity: Verity;
  readonly parts: readonly Part[];
  /** Versions of the included packages by name. */
  readonly packages: Readonly<Record<string, string>>;
  /** The extensions in the root filesystem, which `--extension` has named. Absent without any. */
  readonly extensions?: readonly ImageExtension[];
  /**
   * The paths of the kernel modules that the owner of the build has compiled, and of those
   * that they need, in the order of loading. Absent without any.
   */
  readonly ownModules?: readonly string[];
  /** The fingerprint of the certificate whose key has signed those modules. Absent if none has. */
  readonly moduleSigner?: string;
  /** The extensions that come with every release. */
  readonly provided?: readonly ProvidedExtension[];
  /** The maximum size of the boot program and the layers in one slot. */
  readonly slotBytes?: number;
  /** Names of the boards that the release can run on. Only in installers for arm64. */
  readonly boards?: readonly string[];
}

export class ManifestError extends Error {
  override name = "ManifestError";
}

/**
 * Verifies the signature of `bytes` and parses the manifest.
 *
 * @param key PEM of the Ed25519 public key
 * @throws {ManifestError} when the signature does not match or a field is invalid
 */
export async function verifyManifest(
  bytes: Uint8Array<ArrayBuffer>,
  signature: Uint8Array<ArrayBuffer>,
  key: string,
): Promise<Manifest> {
  const publicKey = await importSigningKey(key);
  if (signature.length !== 64) {
    throw new ManifestError(
      `Cannot trust manifest.json: its signature is ${signature.length} bytes long instead of 64`,
    );
  }
  if (!await crypto.subtle.verify("Ed25519", publicKey, signature, bytes)) {
    throw new ManifestError(
      "Cannot trust manifest.json: its signature does not match this image's signing key",
    );
  }
  return parseManifest(new TextDecoder("utf-8", { fatal: true }).decode(bytes));
}

/**
 * Reads the public key that verifies manifests.
 *
 * @throws {ManifestError} when `pem` contains no Ed25519 public key
 */
export async function importSigningKey(pem: string): Promise<CryptoKey> {
  const body = /-----BEGIN PUBLIC KEY-----([\s\S]+?)-----END PUBLIC KEY-----/.exec(pem)?.[1];
  if (!body) throw new ManifestError("Cannot read the signing key: it is not a PEM public key");
  try {
    const der = Uint8Array.from(atob(body.replace(/\s/g, "")), (c) => c.charCodeAt(0));
    return await crypto.subtle.importKey("spki", der, "Ed25519", true, ["verify"]);
  } catch (cause) {
    throw new ManifestError("Cannot read the signing key: it is not an Ed25519 key", { cause });
  }
}

/**
 * Parses a manifest without checking a signature.
 *
 * @throws {ManifestError} naming an invalid field
 */
export function parseManifest(text: string): Manifest {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (cause) {
    throw new ManifestError("Cannot read manifest.json: invalid JSON", { cause });
  }
  const manifest = value as Manifest;
  need(typeof value === "object" && value !== null, "manifest", "an object");
  need(manifest.schema === 1, "schema", "1");
  need(typeof manifest.version === "string", "version", "a string");
  need(typeof manifest.kernel === "string", "kernel", "a string");
  const layouts: readonly unknown[] = ["portable", "compiled"];
  need(layouts.includes(manifest.layout), "layout", "portable or compiled");
  const verity: Partial<Verity> = manifest.verity ?? {};
  need(/^[0-9a-f]{64}$/.test(verity.rootHash ?? ""), "verity.rootHash", "64 hex digits");
  need(/^([0-9a-f]{2})*$/.test(verity.salt ?? "x"), "verity.salt", "hex digits");
  need(verity.blockSizeBytes === 4096, "verity.blockSizeBytes", "4096");
  need(Number.isSafeInteger(verity.dataBlocks), "verity.dataBlocks", "an integer");
  need(Array.isArray(manifest.parts), "parts", "a list");
  return manifest;
}

function need(ok: boolean, field: string, what: string): void {
  if (!ok) throw new ManifestError(`Cannot read manifest.json: "${field}" is not ${what}`);
}

/**
 * Returns a file of the manifest.
 * @throws {ManifestError} when the manifest does not list it
 */
export function findPart(manifest: Manifest, name: string): Part {
  const part = manifest.parts.find((candidate) => candidate.name === name);
  if (!part) throw new ManifestError(`Cannot find "${name}": manifest.json does not list it`);
  return part;
}

/** Paths in an installer image. */
export const INSTALLER = {
  /** Contains a folder per architecture. */
  directory: "/usr/install",
  /** The program that installs the release, directly in `directory`. */
  program: "installer.js",
  /** Kernel, initramfs and command line in one EFI program. */
  bootProgram: "boot.efi",
  /** GRUB, for the start of a disk on machines with a BIOS. */
  biosBootloader: "grub-i386-pc.img",
  /** GRUB for boards, which replaces systemd-boot there. */
  boardBootloader: "grubaa64.efi",
} as const;

/** Returns the name of systemd-boot, in an installer image and in Debian's package. */
export function bootloaderName({ efiSuffix }: Arch): string {
  return `systemd-boot${efiSuffix}.efi`;
}

/** Returns the directory of the file `name` in an installer image. */
export function installerDirectory(name: string, architecture: string): string {
  const { directory } = INSTALLER;
  return name === INSTALLER.program ? directory : `${directory}/${architecture}`;
}

/** Name of the iPXE script in a network boot folder. */
export const PXE_SCRIPT = "boot.ipxe";

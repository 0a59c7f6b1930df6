/** Checks a folder with files of a release against their signed list. */
import { join, sep } from "node:path";
import { importSigningKey } from "$lib/image/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { releaseSigningKey } from "$lib/version/mod.ts";
import { CheckedFile } from "./checked_file.ts";

export const CHECKSUMS = "sha256sum.txt";
/** The signature by the key of the release, and that by the key which it replaces. */
export const SIGNATURES = [`${CHECKSUMS}.sig`, `${CHECKSUMS}.previous-key.sig`] as const;
/** The images of a cluster with the default version of Kubernetes, except the installer. */
export const KUBERNETES_ARCHIVE = "kubernetes.oci.tar";
/** iPXE for amd64. These builds use the firmware's driver; those with their own can hang. */
export const IPXE_FILES = {
  bios: "undionly.kpxe",
  uefi: "snponly.efi",
  licence: "ipxe-licence.txt",
} as const;

/** The open files of a folder that have the signed hashes. */
export interface CheckedRelease extends Disposable {
  readonly files: ReadonlyMap<string, CheckedFile>;
  /** The files that are in the release, but not in the folder. */
  readonly absent: readonly string[];
  /** The files that are in the folder, but not in the release. */
  readonly unknown: readonly string[];
  /** @throws {Error} if it is not among `files` */
  file(name: string): CheckedFile;
}

/** Returns the key in the file `path`, or else that of this program's release, as PEM. */
export async function trustedKey(directory: string, path: string | undefined): Promise<string> {
  if (!path) {
    const key = releaseSigningKey();
    if (key) return key;
    throw new Error(
      `Cannot verify ${directory}: this talosctl is not a release build, so it has no built-in ` +
        "key; specify the publisher's public key with --key FILE",
    );
  }
  try {
    const folder = await Deno.realPath(directory).catch(() => undefined);
    if (folder && (await Deno.realPath(path).catch(() => "")).startsWith(folder + sep)) {
      throw new Error(
        "the key is inside the release directory, so anyone who can change the release can also " +
          "change the key",
      );
    }
    const key = await Deno.readTextFile(path);
    await importSigningKey(key).catch(() => Promise.reject("not an Ed25519 public key"));
    return key;
  } catch (cause) {
    const remedy = "use a signing.pub that you got from the publisher through a separate channel";
    throw new Error(`Cannot use --key ${path}: ${messageOf(cause)}; ${remedy}`, { cause });
  }
}

/** Returns the names in a folder, except those of the list and its signatures. */
export async function releaseFileNames(directory: string): Promise<string[]> {
  const names = (await Array.fromAsync(Deno.readDir(directory))).map(({ name }) => name);
  return names.filter((name) => ![CHECKSUMS, ...SIGNATURES].includes(name)).sort();
}

/**
 * Checks the signature of the list, and the files of the release that are in `directory`.
 *
 * @param publicKey the trusted key as PEM
 * @throws {Error} if one differs, or there is none
 */
export async function openRelease(directory: string, publicKey: string): Promise<CheckedRelease> {
  const present = await releaseFileNames(directory).catch((cause) => {
    const remedy = "specify the directory that contains the release files";
    throw new Error(`Cannot verify ${directory}: ${messageOf(cause)}; ${remedy}`, { cause });
  });
  const expected = await signedList(directory, publicKey);
  using opened = new DisposableStack();
  const files = new Map<string, CheckedFile>();
  for (const name of present.filter((name) => expected.has(name))) {
    const file = opened.use(await Deno.open(join(directory, name)));
    files.set(name, await CheckedFile.check(name, file, expected.get(name)!));
  }
  if (files.size === 0) {
    throw new Error(
      `Cannot verify ${directory}: it contains none of the files listed in ${CHECKSUMS}`,
    );
  }
  return Object.assign(opened.move(), {
    files,
    absent: [...expected.keys()].filter((name) => !files.has(name)),
    unknown: present.filter((name) => !files.has(name)),
    file(name: string) {
      if (files.has(name)) return files.get(name)!;
      const cause = expected.has(name)
        ? `the file is missing from ${directory}; download it into that directory`
        : "the release was built without this file; use a complete release";
      throw new Error(`Cannot serve ${name}: ${cause}`);
    },
  });
}

/** Returns the hashes by name. */
async function signedList(directory: string, publicKey: string): Promise<Map<string, string>> {
  const read = (name: string) =>
    Deno.readFile(join(directory, name)).catch((error) => {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    });
  const bytes = await read(CHECKSUMS);
  const signatures = (await Promise.all(SIGNATURES.map(read))).filter((one) => one !== undefined);
  if (!bytes || signatures.length === 0) {
    throw new Error(
      `Cannot verify ${directory}: ${CHECKSUMS} and ${
        SIGNATURES[0]
      } are both required; download them into that directory`,
    );
  }
  const key = await importSigningKey(publicKey);
  for (const signature of signatures) {
    if (!await crypto.subtle.verify("Ed25519", key, signature, bytes)) continue;
    const lines = new TextDecoder().decode(bytes).matchAll(/^([0-9a-f]{64}) {2}(.+)$/gm);
    return new Map(lines.map(([, hash = "", name = ""]) => [name, hash]));
  }
  throw new Error(
    `Cannot trust ${CHECKSUMS}: it was modified or signed with a different key; download the ` +
      "release again from its publisher",
  );
}

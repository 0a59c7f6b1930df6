/** The running image, which the initramfs has verified. */
import { type Manifest, parseManifest } from "$lib/image/mod.ts";

/** The manifest, and the key that verified it. Both are written by the initramfs. */
const MANIFEST = "/run/image/manifest.json";
const SIGNING_KEY = "/run/image/signing.pub";

/** Reads the manifest of the running image. Undefined if machined was not started from an image. */
export async function runningImage(): Promise<Manifest | undefined> {
  const text = await Deno.readTextFile(MANIFEST).catch(() => undefined);
  return text === undefined ? undefined : parseManifest(text);
}

/** Returns the public key (PEM) of the running image. Upgrades must be signed with the same key. */
export function signingKey(): Promise<string> {
  return Deno.readTextFile(SIGNING_KEY);
}

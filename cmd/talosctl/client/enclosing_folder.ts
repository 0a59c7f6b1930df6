/** Compares the current context with the cluster folder that the user is working in. */
import { dirname, join } from "node:path";
import type { Context } from "$lib/talosconfig/mod.ts";

export const CLUSTER_FILE = "topf.yaml";

/** The facts about a folder's cluster that can be read without decrypting it. */
export interface FolderIdentity {
  /** The Talos API's CA as base64-encoded PEM. Undefined if it is encrypted or missing. */
  readonly ca: string | undefined;
  /** Every name and address of its nodes. */
  readonly addresses: readonly string[];
}

/** Returns the nearest cluster folder at or above the current directory. */
export async function findEnclosingFolder(): Promise<string | undefined> {
  // This fails if the directory has been deleted.
  let directory = await Deno.realPath(".").catch(() => undefined);
  while (directory !== undefined) {
    const file = await Deno.stat(join(directory, CLUSTER_FILE)).catch(() => undefined);
    if (file?.isFile) return directory;
    const parent = dirname(directory);
    directory = parent === directory ? undefined : parent;
  }
  return undefined;
}

/**
 * Decides by the CA, because names and private addresses are reused. If a CA isn't available, a
 * context that connects only to the folder's nodes is accepted: a node of another cluster at such
 * an address fails the TLS handshake.
 */
export async function compareClusters(
  folder: FolderIdentity,
  { ca, endpoints }: Pick<Context, "ca" | "endpoints">,
): Promise<"same" | "other" | "unknown"> {
  const wanted = await caKeys(folder.ca);
  const trusted = await caKeys(ca);
  if (wanted.length > 0 && trusted.length > 0) {
    // During a rotation, a context trusts both the old CA and the new one.
    return wanted.some((key) => trusted.includes(key)) ? "same" : "other";
  }
  const isNode = (endpoint: string) =>
    folder.addresses.includes(endpoint.replace(/^\[?(.+?)\]?:50000$/, "$1"));
  return endpoints.length > 0 && endpoints.every(isNode) ? "same" : "unknown";
}

/** Returns no keys for a damaged certificate. The command that needs it reports the damage. */
async function caKeys(base64 = ""): Promise<string[]> {
  const { keyFingerprints } = await import("$lib/pki/mod.ts");
  try {
    return keyFingerprints(atob(base64));
  } catch {
    return [];
  }
}

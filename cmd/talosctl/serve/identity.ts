/**
 * The key with which the registry of `talosctl serve` authenticates itself to nodes. They keep its
 * address as a mirror long after it has ended, when another computer may have that address.
 */
import { dirname, join } from "node:path";
import { statIfPresent } from "$lib/files/mod.ts";
import {
  createCa,
  hoursMs,
  issueLeaf,
  keyMatches,
  type PemPair,
  sans,
  tlsKey,
} from "$lib/pki/mod.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import type { ClusterFile } from "../folder/mod.ts";
import type { Host } from "../host.ts";
import { giveToOwner } from "./setup.ts";

const KEY_FILE = "serve.key";

/**
 * The certificates are valid for decades, because the clock of a new machine in a network without
 * time servers can show any time after its release was built.
 */
const VALIDITY = { now: new Date("2025-01-01T00:00:00Z"), lifetimeMs: hoursMs(50 * 365 * 24) };

/** The nodes of a local cluster reach the loopback interface of this host at this address. */
const LOCAL_GATEWAY = "10.0.2.2";

export interface ServeIdentity {
  /** The certificate that nodes trust, in PEM. */
  readonly ca: string;
  readonly tls: { readonly cert: string; readonly key: string };
  /** The path of the key, if this call has created it. */
  readonly created: string | undefined;
}

/**
 * Returns a TLS identity for `address`. Its CA key is in the cluster folder, or in `~/.talos` if
 * there is no folder, and is created if it is missing.
 */
export async function serveIdentity(
  { home }: Pick<Host, "home">,
  cluster: ClusterFile | undefined,
  address: string,
): Promise<ServeIdentity> {
  const path = join(cluster ? dirname(cluster.path) : join(home, ".talos"), KEY_FILE);
  const isNew = !await statIfPresent(path);
  if (isNew) await createKeyFile(path, cluster);
  const ca = parseKeyFile(await readText(path), path);
  const { crt, key } = await issueLeaf({
    ...VALIDITY,
    ca,
    kind: "ecdsa-p256",
    usages: ["serverAuth"],
    sans: sans(address === "127.0.0.1" ? [address, LOCAL_GATEWAY] : [address]),
  });
  return { ca: ca.crt, tls: { cert: crt, key: tlsKey(key) }, created: isNew ? path : undefined };
}

async function createKeyFile(path: string, cluster: ClusterFile | undefined) {
  if (cluster) await keepOutOfGit(cluster);
  const subject = { commonName: "talosctl serve" };
  const { crt, key } = await createCa({ ...VALIDITY, kind: "ecdsa-p256", subject });
  await writeWhole(path, key + crt, SECRET);
  if (cluster) await giveToOwner(cluster, [path]);
}

/**
 * Adds the key to .gitignore. The folders of `gen cluster` already ignore `*.key`, but those of
 * topf may not.
 */
async function keepOutOfGit(cluster: ClusterFile): Promise<void> {
  const path = join(dirname(cluster.path), ".gitignore");
  const isPresent = await statIfPresent(path);
  // Do not follow a symbolic link: under sudo, that could copy a file that only root may read.
  if (isPresent && (await Deno.lstat(path)).isSymlink) return;
  const text = isPresent ? await readText(path) : "";
  if (/^(\*|serve)\.key\r?$/m.test(text)) return;
  await writeWhole(path, `${text.replace(/(?<=[^\n])$/, "\n")}${KEY_FILE}\n`, 0o644);
  await giveToOwner(cluster, [path]);
}

function parseKeyFile(text: string, path: string): PemPair {
  const start = text.indexOf("-----BEGIN CERTIFICATE-----");
  const pair = { key: text.slice(0, start), crt: text.slice(start) };
  try {
    if (keyMatches(pair.crt, pair.key)) return pair;
  } catch {
    // The message below covers each kind of damage.
  }
  throw new Error(
    `Cannot use "${path}": it does not contain a valid registry key and certificate; ` +
      "restore the file, or delete it and apply the new patch to the nodes",
  );
}

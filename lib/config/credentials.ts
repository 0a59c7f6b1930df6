/**
 * The CAs, keys, tokens and passphrases of a configuration, which must not return once replaced.
 */
import { keyFingerprints } from "$lib/pki/mod.ts";
import { formatPath, isUnder } from "./finding.ts";
import { acceptedKeys, KEY_FIELDS, type KeyName } from "./keys.ts";
import type { Field } from "./schema/builder.ts";
import { document, type MachineConfig, type RawConfig } from "./schema/document.ts";
import { replaceSecrets } from "./secrets.ts";
import { encryptedVolumes } from "./volumes.ts";

export interface Credential {
  readonly field: string;
  /** A `publicKey` is that of an accepted CA. `text` is all else, such as a token. */
  readonly kind: "privateKey" | "publicKey" | "text";
  /** The text, or the fingerprint of the public key, which is the same in each encoding. */
  readonly id: string;
  /** The encrypted volume that a passphrase opens. */
  readonly volume?: string | undefined;
}

/** Returns the accepted CAs, and the values of all secret fields that are not `restorable`. */
export function credentialsOf(config: MachineConfig): Credential[] {
  const found: Credential[] = [];
  const volumes = encryptedVolumes(config.machine);
  replaceSecrets(config, (value, path, { restorable }) => {
    if (restorable) return value;
    const field = formatPath(path);
    const key = fingerprintOf(value);
    const volume = volumes.find((one) => isUnder(path, one.path))?.name;
    found.push({ field, kind: key ? "privateKey" : "text", id: key ?? value, volume });
    return value;
  });
  for (const [name, { path, acceptedIn }] of Object.entries(KEY_FIELDS)) {
    for (const [i, id] of acceptedKeys(config, name as KeyName).entries()) {
      found.push({ field: i === 0 ? path : acceptedIn.split(",")[0]!, kind: "publicKey", id });
    }
  }
  return found;
}

/** Whether a field is a secret that can't be restored, or a list whose entries have one. */
function holdsCredential({ node, secret, restorable }: Field): boolean {
  if (secret) return !restorable;
  if (node.kind !== "list" || node.item.kind !== "object") return false;
  return Object.values(node.item.fields).some((one) => one.secret && !one.restorable);
}

const CLUSTER_CREDENTIALS: readonly string[] = [
  ...Object.values(KEY_FIELDS).flatMap(({ path, acceptedIn }) => [path, acceptedIn.split(",")[0]!]),
  ...(["machine", "cluster"] as const).flatMap((section) =>
    Object.entries<Field>(document.fields[section].node.fields)
      .flatMap(([key, field]) => holdsCredential(field) ? `${section}.${key}` : [])
  ),
];

/** Whether a field, such as `cluster.ca.crt`, belongs to a CA, key or token that nodes share. */
export function isClusterCredential(field: string): boolean {
  const dotted = `${field.replaceAll("[", ".")}.`;
  return CLUSTER_CREDENTIALS.some((path) => dotted.startsWith(`${path}.`));
}

function fingerprintOf(text: string): string | undefined {
  try {
    return keyFingerprints(text)[0];
  } catch {
    return undefined;
  }
}

/** Returns the URLs from which nodes fetch Kubernetes objects. Their paths can contain a token. */
export function manifestUrls({ machine, cluster }: RawConfig): string[] {
  const pods = machine?.kubelet?.extraConfig?.staticPodURL;
  const urls = [...cluster?.extraManifests ?? [], ...cluster?.network?.cni?.urls ?? []];
  const provider = cluster?.externalCloudProvider?.manifests ?? [];
  return [...urls, ...provider, ...typeof pods === "string" ? [pods] : []];
}

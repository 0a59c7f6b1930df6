/** Creates the secrets that a cluster has after `rotate-ca`. */
import { decodeSecrets, encodeSecrets, randomToken, type SecretsBundle } from "$lib/config/mod.ts";
import {
  CA_HOURS,
  createCa,
  createKey,
  crossCertificates,
  hoursMs,
  inspectCertificate,
  issueIntermediate,
  type PemPair,
  sortCas,
  splitCertificates,
} from "$lib/pki/mod.ts";

/** The secrets that a rotation can replace, each with its field in the bundle. */
const FIELDS = {
  machine: "ca",
  cluster: "kubernetesCa",
  etcd: "etcdCa",
  aggregator: "aggregatorCa",
  serviceAccount: "serviceAccountKey",
  machineToken: "machineToken",
  bootstrapToken: "bootstrapToken",
} as const satisfies Record<string, keyof SecretsBundle>;

export type SecretName = keyof typeof FIELDS;

/** The times that decide which certificates a rotation creates and keeps. */
export interface RotationTimes {
  readonly now: Date;
  /** When the oldest pod was created. Default: long ago. */
  readonly oldestPod?: Date;
}

/** Returns the secrets of a cluster with new values for these names. */
export async function withNewSecrets(
  secrets: SecretsBundle,
  names: readonly SecretName[],
  times: RotationTimes,
): Promise<SecretsBundle> {
  const { now } = times;
  const kind = "ecdsa-p256";
  const create: Record<SecretName, () => Promise<PemPair | string> | string> = {
    machine: () => createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now }),
    cluster: () => successorOf(secrets.kubernetesCa, times),
    etcd: () => createCa({ kind, subject: { organization: ["etcd"], ...unique("etcd") }, now }),
    aggregator: () => createCa({ kind, subject: unique("front-proxy"), now }),
    serviceAccount: () => createKey(kind),
    machineToken: randomToken,
    bootstrapToken: randomToken,
  };
  let next = secrets;
  for (const name of names) next = { ...next, [FIELDS[name]]: await create[name]() };
  return next;
}

/** Returns a name that no earlier CA has. Clients search a chain by the names of the issuers. */
function unique(name: string): { readonly commonName: string } {
  return { commonName: `${name}-${crypto.randomUUID().slice(0, 8)}` };
}

/** How long after the creation of a CA a pod may still have got only the one before it. */
const UNFINISHED_MS = hoursMs(24 * 30);

/**
 * Creates a CA for Kubernetes. Pods read the CA when they start, so its certificate is followed by
 * a chain of cross-signed ones that leads to each earlier CA. The chain ends where no pod needs it:
 * Java refuses a server that sends more than ten certificates.
 */
async function successorOf(former: PemPair, { now, oldestPod }: RotationTimes): Promise<PemPair> {
  const subject = { organization: ["kubernetes"], ...unique("kubernetes") };
  const { crt, key } = await createCa({ kind: "ecdsa-p256", subject, now });
  const request = { ca: former, key, subject, now, lifetimeMs: hoursMs(CA_HOURS), signsCas: true };
  const earlier = splitCertificates(sortCas(former.crt).cross).filter((one) => {
    const { notBefore, notAfter } = inspectCertificate(one);
    return notAfter > now && notBefore.getTime() + UNFINISHED_MS > (oldestPod?.getTime() ?? 0);
  });
  return { crt: crt + await issueIntermediate(request) + crossCertificates(earlier.join("")), key };
}

/** The line of a secrets file that lists the secrets that a rotation has created. */
const CREATED = /^# new CAs of rotate-ca: (.*)$/m;

function createdIn(file: string): SecretName[] {
  const listed = CREATED.exec(file)?.[1]?.split(", ") ?? [];
  return SECRET_NAMES.filter((name) => listed.includes(name));
}

/**
 * Returns one of `names` that a rotation with this file would leave unchanged, because the file is
 * left over from a rotation of fewer secrets. Resuming a rotation needs no further secrets.
 */
export function leftoverSecret(
  file: string,
  present: SecretsBundle,
  names: readonly SecretName[],
): SecretName | undefined {
  const created = createdIn(file);
  if (names.every((name) => created.includes(name))) return undefined;
  const known = decodeSecrets(file);
  const secretOf = (value: PemPair | string | undefined) =>
    (typeof value === "string" ? value : value?.key)?.trim();
  return names.filter((name) => created.includes(name))
    .find((name) => secretOf(known[FIELDS[name]]) === secretOf(present[FIELDS[name]]));
}

/**
 * Returns the text of the secrets file for a rotation of `names`. Keeps the secrets that a previous
 * rotation has created in `file`, and creates the others.
 *
 * @param file the present text, or undefined if there is no file
 * @param present the secrets that the nodes use
 */
export async function secretsFile(
  file: string | undefined,
  present: SecretsBundle,
  names: readonly SecretName[],
  times: RotationTimes,
): Promise<string> {
  const list = file === undefined ? "" : CREATED.exec(file)?.[1];
  // Without the marker line, the user wrote the file, and it already has all secrets.
  if (file !== undefined && list === undefined) return file;
  const created = createdIn(file ?? "");
  const missing = names.filter((name) => !created.includes(name));
  if (file !== undefined && missing.length === 0) return file;
  const known = file === undefined ? present : decodeSecrets(file);
  const secrets = {
    ...await withNewSecrets(present, missing, times),
    ...Object.fromEntries(created.map((name) => [FIELDS[name], known[FIELDS[name]]])),
  };
  const marker = `# new CAs of rotate-ca: ${[...created, ...missing].join(", ")}`;
  return `${marker}\n${encodeSecrets(secrets)}`;
}

/** Each secret's display name, and the flags that must all be set to replace it. */
export const SECRETS = {
  machine: { label: "Talos API CA", flags: ["talos"] },
  cluster: { label: "Kubernetes CA", flags: ["kubernetes"] },
  etcd: { label: "etcd CA", flags: ["kubernetes"] },
  aggregator: { label: "aggregator CA", flags: ["kubernetes"] },
  serviceAccount: { label: "service account key", flags: ["kubernetes", "serviceAccount"] },
  machineToken: { label: "machine.token", flags: ["talos", "tokens"] },
  bootstrapToken: { label: "cluster.token", flags: ["kubernetes", "tokens"] },
} as const satisfies Record<SecretName, unknown>;

export const SECRET_NAMES = Object.keys(SECRETS) as SecretName[];

/** Returns the lines that list the secrets left unchanged by rotating `names`. */
export function notReplaced(names: readonly SecretName[]): string[] {
  return [
    "not rotated:",
    ...SECRET_NAMES.filter((name) => !names.includes(name)).map((name) => {
      const { label, flags } = SECRETS[name];
      const options = flags.map((one) => `--${one.replace("Account", "-account")}`);
      return ` - ${label}: to rotate it, use ${options.join(" ")}`;
    }),
    " - the encryption key: it grants no access, but can decrypt the Secrets in etcd snapshots; " +
    'see "Replace the encryption key" in docs/secrets.md',
    " - secrets that you added, such as disk passphrases, WireGuard keys and registry passwords: " +
    'change them with "talosctl edit machineconfig"',
  ];
}

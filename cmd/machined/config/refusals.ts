/** Reasons to refuse a request, as errors of the API. */
import { Code, ConnectError } from "@connectrpc/connect";
import {
  acceptedKeys,
  isControlPlane,
  KEY_FIELDS,
  type KeyName,
  type MachineConfig,
} from "$lib/config/mod.ts";
import { hoursMs, issueServerLeaf, OutsideValidityError, sans } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/**
 * Returns the result of `work`. Its errors become FailedPrecondition, so that the client gets the
 * message.
 */
export async function refusing<T>(work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (error instanceof ConnectError) throw error;
    throw new ConnectError(messageOf(error), Code.FailedPrecondition, undefined, undefined, error);
  }
}

/** Returns why the node could not sign the certificate of its API. It would be unreachable then. */
export async function signingFault(config: MachineConfig): Promise<string | undefined> {
  const { ca } = config.machine;
  if (!ca?.key) {
    // A control plane signs for workers.
    return isControlPlane(config)
      ? "machine.ca.key is not set, but a control plane node needs it to sign API " +
        "certificates; copy it from another control plane node's configuration"
      : undefined;
  }
  const names = sans(["localhost"]);
  try {
    await issueServerLeaf({ ca, sans: names, now: new Date(), lifetimeMs: hoursMs(1) });
    return undefined;
  } catch (error) {
    // The clock of a new machine may be wrong.
    if (error instanceof OutsideValidityError) return undefined;
    return `machine.ca cannot sign the API certificate: ${messageOf(error)}`;
  }
}

type Secret = readonly [path: string, read: (config: MachineConfig) => string | undefined];

/** Without these secrets, a node can neither get a certificate nor start the kubelet. */
const NODE_SECRETS: readonly Secret[] = [
  ["machine.token", ({ machine }) => machine.token],
  ["cluster.token", ({ cluster }) => cluster.token],
  ["cluster.ca.crt", ({ cluster }) => cluster.ca?.crt],
];

/** Without these secrets, a control plane does not start etcd or Kubernetes. */
const CONTROL_PLANE_SECRETS: readonly Secret[] = [
  [
    "cluster.secretboxEncryptionSecret or cluster.aescbcEncryptionSecret",
    ({ cluster }) => cluster.aescbcEncryptionSecret || cluster.secretboxEncryptionSecret,
  ],
  ["cluster.ca.key", ({ cluster }) => cluster.ca?.key],
  ["cluster.aggregatorCA.crt", ({ cluster }) => cluster.aggregatorCA?.crt],
  ["cluster.aggregatorCA.key", ({ cluster }) => cluster.aggregatorCA?.key],
  ["cluster.serviceAccount.key", ({ cluster }) => cluster.serviceAccount?.key],
  ["cluster.etcd.ca.crt", ({ cluster }) => cluster.etcd?.ca.crt],
  ["cluster.etcd.ca.key", ({ cluster }) => cluster.etcd?.ca.key],
];

/**
 * Returns why the node could not join or start the cluster with `next`, or undefined. The usual
 * causes are a file from which the secrets were removed, and one of Talos 0.8, which has fewer. A
 * node that already runs without a secret accepts other changes.
 */
export function secretsFault(
  running: MachineConfig | undefined,
  next: MachineConfig,
): string | undefined {
  const needed = isControlPlane(next) ? [...NODE_SECRETS, ...CONTROL_PLANE_SECRETS] : NODE_SECRETS;
  const hasSameRole = running && isControlPlane(running) === isControlPlane(next);
  const missing = needed.filter(([, read]) => !read(next) && !(hasSameRole && !read(running)))
    .map(([path]) => path);
  if (missing.length === 0) return undefined;
  return `cluster secrets are missing: ${missing.join(", ")}; copy them from a control plane ` +
    'node\'s configuration, or run "talosctl gen config NAME ENDPOINT" for a new cluster';
}

/**
 * Returns why the node would no longer trust its cluster with `next`, or undefined. For each CA,
 * and for the key of service accounts, `next` must keep a key that the node accepts now. The usual
 * cause is a file from before `talosctl rotate-ca`, which would make a leaked key valid again.
 */
export function trustFault(running: MachineConfig, next: MachineConfig): string | undefined {
  for (const [name, { path, acceptedIn, texts }] of Object.entries(KEY_FIELDS)) {
    // Workers of 0.9 have no machine.ca, and only control planes have the last three keys.
    if (!texts(running)[0] || !texts(next)[0]) continue;
    const before = acceptedKeys(running, name as KeyName);
    const after = acceptedKeys(next, name as KeyName);
    if (before.length === 0 || after.some((key) => before.includes(key))) continue;
    return `${path} shares no key with the running configuration, so the node would lose its ` +
      "connection to the cluster. If the file predates the last 'talosctl rotate-ca', copy the " +
      "value from the running configuration. To rotate it on purpose, keep the current value by " +
      `adding it to ${acceptedIn}`;
  }
  return undefined;
}

/** Returns the error for an invalid configuration. */
export function invalid(text: string): ConnectError {
  return new ConnectError(boundedText(text), Code.InvalidArgument);
}

/**
 * Returns the error for clients without a certificate when the node already has a configuration.
 */
export function alreadyConfigured(): ConnectError {
  return precondition(
    "Cannot configure the node without a client certificate: this node is already configured",
  );
}

/** The API stays available after an upgrade has unmounted STATE, until the machine reboots. */
export const STATE_CLOSED = "Cannot change the configuration: STATE is unmounted because the " +
  "node is about to reboot; try again when it is back up";

/** Returns the error for a request that the node cannot accept in its present state. */
export function precondition(text: string): ConnectError {
  return new ConnectError(text, Code.FailedPrecondition);
}

/**
 * Maximum size of an encoded error message. gRPC sends it as a percent-encoded header, and many
 * clients accept only 8 KiB of headers.
 */
const LIMIT_BYTES = 7_000;

/** Maximum length of a line. Longer lines are truncated. */
const LINE_CHARACTERS = 500;

/**
 * Returns as many of the first lines of `text` as fit into an error, and the number of omitted
 * lines.
 */
export function boundedText(text: string): string {
  const lines = text.split("\n");
  const kept: string[] = [];
  let leftBytes = LIMIT_BYTES;
  for (const line of lines) {
    const short = line.length > LINE_CHARACTERS ? `${line.slice(0, LINE_CHARACTERS)}...` : line;
    leftBytes -= wireBytes(short) + 3;
    if (leftBytes < 0) {
      return [...kept, `... and ${lines.length - kept.length} more lines`].join("\n");
    }
    kept.push(short);
  }
  return kept.join("\n");
}

/**
 * Returns the percent-encoded size of `text`: 1 byte for printable ASCII, 3 for each other byte.
 */
function wireBytes(text: string): number {
  let bytes = 0;
  for (const byte of new TextEncoder().encode(text)) bytes += byte >= 0x20 && byte < 0x7f ? 1 : 3;
  return bytes;
}

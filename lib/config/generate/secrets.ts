/** The secrets of a cluster, and the file that stores them. */
import { CLIENT_CERT_MS } from "$lib/access/mod.ts";
import {
  createCa,
  createKey,
  issueClientLeaf,
  keyMatches,
  type PemPair,
  privateKey,
  sans,
} from "$lib/pki/mod.ts";
import type { MachineConfig } from "../schema/document.ts";
import { parseDocument, stringify } from "yaml";
import { yamlValue } from "$lib/yaml_faults/mod.ts";

/** Features that a generated configuration may use, by the release that it is generated for. */
export interface ConfigContract {
  /** Release 0.8 supports only RSA for the CAs of etcd and Kubernetes. */
  readonly ecdsaKeys: boolean;
  /** Since 0.9 the control plane runs as static pods and needs additional secrets. */
  readonly staticPods: boolean;
  /** Talos knows secretbox since 1.3. Earlier releases encrypt Secrets only with aescbc. */
  readonly secretbox: boolean;
  /** Talos knows `kubeNetworkPoliciesEnabled` since 1.13. */
  readonly networkPolicies: boolean;
}

/**
 * Returns the features of `--talos-version`, such as `v0.8`. Default: this release.
 * @throws {TypeError} when it is not a version
 */
export function contractOf(version?: string): ConfigContract {
  if (version === undefined || version === "") {
    return { ecdsaKeys: true, staticPods: true, secretbox: true, networkPolicies: true };
  }
  const [, major, minor] = /^v?(\d+)\.(\d+)(?:\.\d+(?:-[0-9A-Za-z.-]+)?)?$/.exec(version) ?? [];
  if (major === undefined || minor === undefined) {
    throw new TypeError(
      `invalid talos-version ${JSON.stringify(version)}: expected a version such as v0.9`,
    );
  }
  const isAtLeast = (firstMajor: number, firstMinor: number) =>
    (Number(major) - firstMajor || Number(minor) - firstMinor) >= 0;
  return {
    ecdsaKeys: isAtLeast(0, 9),
    staticPods: isAtLeast(0, 9),
    secretbox: isAtLeast(1, 3),
    networkPolicies: isAtLeast(1, 13),
  };
}

/** The secrets of a cluster, shared by its members. */
export interface SecretsBundle {
  /** The CA of the machine API. */
  readonly ca: PemPair;
  readonly etcdCa: PemPair;
  readonly kubernetesCa: PemPair;
  /** Absent in 0.8 clusters. */
  readonly aggregatorCa?: PemPair;
  /** Private key in PEM that signs service account tokens. Absent in 0.8 clusters. */
  readonly serviceAccountKey?: string;
  readonly machineToken: string;
  readonly bootstrapToken: string;
  /** 32 bytes in base64. It is empty in a cluster that has only the key for secretbox. */
  readonly aescbcEncryptionSecret: string;
  /** The key that new clusters get instead, as in Talos 1.x. */
  readonly secretboxEncryptionSecret?: string;
  /**
   * Set if configurations generated from these secrets enforce NetworkPolicies. `--with-secrets`
   * has no other way to tell a new cluster from an existing one, whose traffic must not change.
   */
  readonly networkPolicies?: true;
}

export async function createSecrets(
  request: { readonly now: Date; readonly talosVersion?: string },
): Promise<SecretsBundle> {
  const { now } = request;
  const contract = contractOf(request.talosVersion);
  const kind = contract.ecdsaKeys ? "ecdsa-p256" : "rsa-4096";
  const [ca, etcdCa, kubernetesCa] = await Promise.all([
    createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now }),
    createCa({ kind, subject: { organization: ["etcd"] }, now }),
    createCa({ kind, subject: { organization: ["kubernetes"] }, now }),
  ]);
  return {
    ca,
    etcdCa,
    kubernetesCa,
    ...(await controlPlaneSecrets(contract, now)),
    machineToken: randomToken(),
    bootstrapToken: randomToken(),
    ...encryptionKeys(contract),
  };
}

/** Unlike aescbc, secretbox authenticates what it encrypts. */
function encryptionKeys(contract: ConfigContract) {
  const key = btoa(String.fromCharCode(...crypto.getRandomValues(new Uint8Array(32))));
  if (!contract.secretbox) return { aescbcEncryptionSecret: key };
  return { aescbcEncryptionSecret: "", secretboxEncryptionSecret: key };
}

async function controlPlaneSecrets(contract: ConfigContract, now: Date) {
  if (!contract.staticPods) return {};
  const subject = { commonName: "front-proxy" };
  return {
    aggregatorCa: await createCa({ kind: "ecdsa-p256", subject, now }),
    serviceAccountKey: await createKey("ecdsa-p256"),
  };
}

/** Returns the secrets in the configuration of a control plane node, to generate further ones. */
export function secretsOf(config: MachineConfig): SecretsBundle {
  const { machine, cluster } = config;
  const etcdCa = cluster.etcd?.ca;
  if (!machine.ca?.key || !cluster.ca?.key || !etcdCa?.key) {
    throw new TypeError("Cannot read secrets from config: a CA has no private key");
  }
  return {
    ca: machine.ca,
    etcdCa,
    kubernetesCa: cluster.ca,
    ...(cluster.aggregatorCA ? { aggregatorCa: cluster.aggregatorCA } : {}),
    ...(cluster.serviceAccount ? { serviceAccountKey: cluster.serviceAccount.key } : {}),
    machineToken: machine.token,
    bootstrapToken: cluster.token ?? "",
    aescbcEncryptionSecret: cluster.aescbcEncryptionSecret,
    ...secretboxOf(cluster),
  };
}

/** Returns the key for secretbox as a field to spread, or no field. */
export function secretboxOf(
  { secretboxEncryptionSecret }: { readonly secretboxEncryptionSecret?: string | undefined },
): Pick<SecretsBundle, "secretboxEncryptionSecret"> {
  return secretboxEncryptionSecret ? { secretboxEncryptionSecret } : {};
}

/** Creates an administrator's client certificate for a talosconfig. */
export function createAdminIdentity(
  request: { readonly ca: PemPair; readonly now: Date },
): Promise<PemPair> {
  return createClientIdentity({ ...request, roles: ["os:admin"], lifetimeMs: CLIENT_CERT_MS });
}

/** Creates a client certificate with these roles for a talosconfig. */
export function createClientIdentity(
  request: {
    readonly ca: PemPair;
    readonly now: Date;
    readonly roles: readonly string[];
    readonly lifetimeMs: number;
  },
): Promise<PemPair> {
  return issueClientLeaf({
    ca: request.ca,
    subject: { organization: [...request.roles] },
    sans: sans(["127.0.0.1"]),
    now: request.now,
    lifetimeMs: request.lifetimeMs,
  });
}

const TOKEN_LETTERS = "abcdefghijklmnopqrstuvwxyz0123456789";

/** Returns a random token of the form `[a-z0-9]{6}.[a-z0-9]{16}`, uniformly distributed. */
export function randomToken(): string {
  return `${randomLetters(6)}.${randomLetters(16)}`;
}

function randomLetters(count: number): string {
  // Discard values above the largest multiple of the alphabet's size: they would favour its first
  // letters.
  const limit = 256 - (256 % TOKEN_LETTERS.length);
  let letters = "";
  while (letters.length < count) {
    for (const byte of crypto.getRandomValues(new Uint8Array(count))) {
      if (byte < limit && letters.length < count) {
        letters += TOKEN_LETTERS.charAt(byte % TOKEN_LETTERS.length);
      }
    }
  }
  return letters;
}

/** Encodes the secrets of a cluster as YAML, in the format of current Talos releases. */
export function encodeSecrets(secrets: SecretsBundle): string {
  const { aggregatorCa, serviceAccountKey } = secrets;
  return stringify({
    secrets: {
      bootstraptoken: secrets.bootstrapToken,
      aescbcencryptionsecret: secrets.aescbcEncryptionSecret || undefined,
      secretboxencryptionsecret: secrets.secretboxEncryptionSecret,
    },
    trustdinfo: { token: secrets.machineToken },
    certs: {
      etcd: encodePair(secrets.etcdCa),
      k8s: encodePair(secrets.kubernetesCa),
      ...(aggregatorCa ? { k8saggregator: encodePair(aggregatorCa) } : {}),
      ...(serviceAccountKey ? { k8sserviceaccount: { key: btoa(serviceAccountKey) } } : {}),
      os: encodePair(secrets.ca),
    },
    networkpolicies: secrets.networkPolicies,
  }, { lineWidth: 0 });
}

/**
 * Decodes the secrets of a cluster.
 *
 * @throws {SyntaxError} that names the wrong field, not its value
 */
export function decodeSecrets(text: string): SecretsBundle {
  const parsed = parseDocument(text, { logLevel: "error" });
  const document = yamlValue(parsed, text, "Cannot read secrets: ", { maxAliasCount: 0 });
  const at = (path: string): unknown =>
    path.split(".").reduce<unknown>(
      (value, key) => (value as Record<string, unknown> | null | undefined)?.[key],
      document,
    );
  const textAt = (path: string): string => {
    const value = at(path);
    if (typeof value === "string" && value !== "") return value;
    throw fault(path, "the value is missing");
  };
  const keyAt = (path: string): string => {
    const encoded = textAt(path);
    try {
      const key = atob(encoded);
      privateKey(key);
      return key;
    } catch {
      throw fault(path, "not a base64-encoded PEM private key");
    }
  };
  const pairAt = (path: string): PemPair => {
    const key = keyAt(`${path}.key`);
    const encoded = textAt(`${path}.crt`);
    try {
      const crt = atob(encoded);
      if (keyMatches(crt, key)) return { crt, key };
    } catch {
      throw fault(`${path}.crt`, "not a base64-encoded PEM certificate");
    }
    throw fault(`${path}.key`, "the key does not match the certificate");
  };
  return {
    ca: pairAt("certs.os"),
    etcdCa: pairAt("certs.etcd"),
    kubernetesCa: pairAt("certs.k8s"),
    ...(at("certs.k8saggregator") ? { aggregatorCa: pairAt("certs.k8saggregator") } : {}),
    ...(at("certs.k8sserviceaccount")
      ? { serviceAccountKey: keyAt("certs.k8sserviceaccount.key") }
      : {}),
    machineToken: textAt("trustdinfo.token"),
    bootstrapToken: textAt("secrets.bootstraptoken"),
    aescbcEncryptionSecret: at(AESCBC) ? textAt(AESCBC) : "",
    ...at(SECRETBOX) || !at(AESCBC) ? { secretboxEncryptionSecret: textAt(SECRETBOX) } : {},
    ...at("networkpolicies") === true && { networkPolicies: true },
  };
}

const AESCBC = "secrets.aescbcencryptionsecret";
const SECRETBOX = "secrets.secretboxencryptionsecret";

function encodePair({ crt, key }: PemPair): { readonly crt: string; readonly key: string } {
  return { crt: btoa(crt), key: btoa(key) };
}

function fault(path: string, reason: string): SyntaxError {
  return new SyntaxError(`Cannot read secrets: "${path}": ${reason}`);
}

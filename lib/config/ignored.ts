/**
 * Decides whether a node may ignore a key or a document that it does not know. It may not if that
 * could give it another disk, address or protection than the author of the file intended. What the
 * tables do not list is refused.
 */
import { isDeepStrictEqual } from "node:util";
import { isMap, isNode, isScalar, isSeq } from "yaml";
import {
  isNodeBehaviour,
  type Unsupported,
  UNSUPPORTED_DOCUMENTS,
  UNSUPPORTED_FIELDS,
} from "./unsupported.ts";
import { keyText } from "./yaml.ts";

/** Returns whether a value may be ignored. */
type Condition = (value: unknown) => boolean;

const always: Condition = () => true;

function equals(expected: unknown): Condition {
  return (value) => isDeepStrictEqual(value, expected);
}

const TRIM_STEPS = { chunkDelay: always, chunkSize: always, minLength: always };

/** Fields that may be ignored, by the name of their object in the schema. */
const HARMLESS_FIELDS: Readonly<Record<string, Readonly<Record<string, Condition>>>> = {
  MachineSection: {
    controlPlane: always,
    seccompProfiles: always,
  },
  FeaturesConfig: {
    apidCheckExtKeyUsage: always,
    diskQuotaSupport: always,
    imageCache: always,
    nodeAddressSortAlgorithm: always,
    rbac: always,
  },
  KubeletConfig: {
    credentialProviderConfig: always,
    disableManifestsDirectory: always,
  },
  WireguardPeer: { persistentKeepalive: always },
  InstallConfig: {
    // Talos 0.6 and 0.7 generated it.
    force: always,
    legacyBIOSSupport: always,
  },
  TimeConfig: { bootTimeout: always },
  EncryptionConfig: { blockSize: always, keySize: always },
  ExistingVolumeConfigDocument: { scrub: always },
  UserVolumeConfigDocument: { mount: always, scrub: always },
  VolumeConfigDocument: { mount: always, scrub: always },
  FilesystemTrimConfigDocument: TRIM_STEPS,
  VolumeTrim: TRIM_STEPS,
  APIServerConfig: { disablePodSecurityPolicy: always },
  DHCPv4ConfigDocument: { clientIdentifier: equals("none") },
  TimeSyncConfigDocument: { bootTimeout: always },
  KubeAPIServerConfigDocument: { startupProbes: always },
  KubeControllerManagerConfigDocument: { enabled: always },
  KubeSchedulerConfigDocument: { enabled: always },
  KubeFlannelCNIConfigDocument: { resources: always },
  KubeProxyConfigDocument: { resources: always },
  // It is a protection, but each file that Talos 1.14 generates has it.
  SecurityProfileConfigDocument: { workloadIsolation: always },
  UnattendedInstallConfigDocument: { reboot: always },
};

/**
 * Values that have no effect here, but get no warning because the files that talosctl 1.x generates
 * have them.
 */
const GENERATED_FIELDS: typeof HARMLESS_FIELDS = {
  FeaturesConfig: { diskQuotaSupport: always },
  // A rule warns about the whole section.
  HostDNSConfig: { forwardKubeDNSToHost: always },
  KubeletConfig: { disableManifestsDirectory: equals(true) },
  InstallConfig: { grubUseUKICmdline: always },
  ClusterSection: { discovery: always, id: always, secret: always },
};

/**
 * Returns whether an unknown key needs no warning.
 *
 * @param object a name in the schema
 * @param value the node of the YAML parser
 */
export function isSatisfied(object: string, key: string, value: unknown): boolean {
  const isGenerated = ownValue(GENERATED_FIELDS[object], key);
  if (isGenerated?.(plainValue(value))) return true;
  const row = unsupportedField(object, key);
  return row !== undefined && isNodeBehaviour(row, plainValue(value));
}

/** Returns whether a document of an unknown kind needs no warning. */
export function isDocumentSatisfied(kind: string, contents: unknown): boolean {
  const row = ownValue(UNSUPPORTED_DOCUMENTS, kind);
  if (!row) return false;
  const fields = Object.entries(plainValue(contents) ?? {})
    .filter(([key]) => key !== "apiVersion" && key !== "kind");
  return isNodeBehaviour(row, Object.fromEntries(fields));
}

/** Returns the row for a key of an object in the schema, if Talos 1.x has that field. */
export function unsupportedField(object: string, key: string): Unsupported | undefined {
  return ownValue(UNSUPPORTED_FIELDS[object], key);
}

/**
 * Objects in which files of Talos 0.9 have notes and YAML anchors under keys of their own. Such a
 * key is only refused if it looks like a setting.
 */
const OPEN_OBJECTS: ReadonlySet<string> = new Set([
  "MachineConfig",
  "MachineSection",
  "ClusterSection",
]);

/** Parts of the names of settings for disks, addresses and protection. */
const SENSITIVE = /addr|auth|cert|crypt|disk|firewall|net|polic|secur|tls|volume/i;

/** A key that the schema does not have. */
export interface UnknownKey {
  /** The name of the object in the schema. */
  readonly object: string;
  readonly key: string;
  /** The node of the YAML parser. */
  readonly value: unknown;
  /** Returns whether the key is probably a misspelled or misplaced field. */
  readonly resemblesField: () => boolean;
}

/** Returns whether a node may use a configuration without this key. */
export function mayIgnoreKey(unknown: UnknownKey): boolean {
  const { object, key, value } = unknown;
  if (value === null || isScalar(value) && (value.value === null || value.value === "")) {
    return true;
  }
  if (isSeq(value) && value.items.length === 0) return true;
  const condition = ownValue(HARMLESS_FIELDS[object], key);
  if (condition) return condition === always || condition(plainValue(value));
  if (!OPEN_OBJECTS.has(object) || unsupportedField(object, key)) return false;
  // Keys that only hold anchors have one themselves, or one of the usual prefixes.
  if (isNode(value) && value.anchor !== undefined || /^(x-|[._])/.test(key)) return true;
  return !SENSITIVE.test(key) && !unknown.resemblesField();
}

/** The kinds of documents that may be ignored. */
const HARMLESS_DOCUMENTS: ReadonlySet<string> = new Set([
  "DiscoveryIdentityConfig",
  "DiscoveryServiceConfig",
  "EventSinkConfig",
  "FilesystemScrubConfig",
  "HTTPProbeConfig",
  "ImageCacheConfig",
  "KubeSpanEndpointsConfig",
  "OOMConfig",
  "TCPProbeConfig",
  "ZswapConfig",
]);

/** Returns whether a node may use a configuration without a further document of this kind. */
export function mayIgnoreDocument(kind: string): boolean {
  return HARMLESS_DOCUMENTS.has(kind);
}

function ownValue<T>(table: Readonly<Record<string, T>> | undefined, key: string): T | undefined {
  return table && Object.hasOwn(table, key) ? table[key] : undefined;
}

/** Converts a YAML node. Aliases, and values below `depth` levels, become undefined. */
function plainValue(node: unknown, depth = 6): unknown {
  if (node === null) return null;
  if (isScalar(node)) return node.value;
  if (depth === 0) return undefined;
  if (isSeq(node)) return node.items.map((item) => plainValue(item, depth - 1));
  if (!isMap(node)) return undefined;
  return Object.fromEntries(
    node.items.map(({ key, value }) => [keyText(key), plainValue(value, depth - 1)]),
  );
}

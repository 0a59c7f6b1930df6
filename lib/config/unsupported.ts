/**
 * The fields and documents of Talos 1.x that a node lacks: what the messages say about each, and
 * which value asks for what the node does anyway.
 */
import { isDeepStrictEqual } from "node:util";
import { bool } from "./schema/builder.ts";

/** A field or a document that the node lacks. */
export interface Unsupported {
  /** The end of the message. It names what to use instead, if there is something. */
  readonly advice: string;
  /**
   * The value that asks for what the node does anyway, which is valid and gets no warning. A
   * mapping may have fewer keys. Undefined if there is no such value.
   */
  readonly nodeValue: unknown;
  /** Recognizes further values that mean the same as `nodeValue`. */
  readonly isEquivalent?: (value: unknown) => boolean;
}

/** Returns a row for which each value asks for something that the node does not do. */
function lacking(advice: string): Unsupported {
  return { advice, nodeValue: undefined };
}

/** Returns a row for which the node always behaves as with `nodeValue`. */
function fixedAt(nodeValue: unknown, advice: string): Unsupported {
  return { advice, nodeValue };
}

/** Returns the row of a feature that `enabled: false` turns off, whatever its other keys. */
function disabledFeature(advice: string): Unsupported {
  const isEquivalent = (value: unknown) => isRecord(value) && fits(value.enabled, false);
  return { advice, nodeValue: { enabled: false }, isEquivalent };
}

/** Returns whether a value asks for nothing but what the node does anyway. */
export function isNodeBehaviour(row: Unsupported, value: unknown): boolean {
  return fits(value, row.nodeValue) || (row.isEquivalent?.(value) ?? false);
}

function fits(value: unknown, expected: unknown): boolean {
  if (value === null || value === "" || isDeepStrictEqual(value, [])) return true;
  if (expected === undefined) return false;
  if (typeof expected === "boolean" && typeof value === "string") {
    return bool.read({ text: value, plain: true }) === expected;
  }
  if (!isRecord(expected) || !isRecord(value)) return isDeepStrictEqual(value, expected);
  return Object.entries(value).every(([key, item]) => fits(item, expected[key]));
}

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** The API server always has these two authorizers. Neither denies, so any order is the same. */
export const AUTHORIZERS: readonly string[] = ["Node", "RBAC"];

function hasOnlyOwnAuthorizers(value: unknown): boolean {
  return Array.isArray(value) &&
    value.every((item) => isRecord(item) && AUTHORIZERS.includes(String(item.type)));
}

const EVERY_COMPONENT = "not supported, every control plane node runs every component";
const MOUNT = fixedAt(
  { secure: true, disableAccessTime: true },
  "not supported, volumes are always mounted with noatime, nosuid and nodev",
);
const OWN_ENCRYPTION = lacking("set encryption-provider-config in KubeAPIServerConfig.extraArgs");
const LINK = { multicast: fixedAt(true, "not supported, multicast is always on") };
const DHCP = {
  clientIdentifier: fixedAt("mac", "not supported, the MAC address is always used"),
  duidRaw: lacking("not supported, the DUID is derived from the MAC address"),
};
const UPKEEP = { scrub: disabledFeature("not supported") };
const TRIM_STEPS = {
  chunkDelay: lacking("not supported, the node pauses after each chunk that it trims"),
  chunkSize: lacking("not supported, the node trims in chunks of a few GiB"),
  minLength: fixedAt(0, "not supported, all unused blocks are trimmed"),
};
const RESOURCES = fixedAt({ requests: {}, limits: {} }, "not supported");
const BOOT_TIMEOUT = lacking("not supported");
const NO_PROVIDERS = {
  apiVersion: "kubelet.config.k8s.io/v1",
  kind: "CredentialProviderConfig",
  providers: [],
};
/** A login in `machine.registries` is no replacement: these providers exist for logins that end. */
const PULL_SECRETS =
  "imagePullSecrets renewed by a CronJob (ECR credentials expire after 12 hours)";

type Fields = Readonly<Record<string, Unsupported>>;

/** Fields of later versions of Talos, by the name of the object in the schema that has them. */
export const UNSUPPORTED_FIELDS: Readonly<Record<string, Fields>> = {
  MachineSection: {
    baseRuntimeSpecOverrides: fixedAt({}, "not supported"),
    controlPlane: fixedAt(
      { controllerManager: { disabled: false }, scheduler: { disabled: false } },
      EVERY_COMPONENT,
    ),
    seccompProfiles: fixedAt([], "not supported"),
  },
  FeaturesConfig: {
    apidCheckExtKeyUsage: fixedAt(true, "not needed, extended key usage is always checked"),
    imageCache: fixedAt({ localEnabled: false }, "not supported, use machine.registries"),
    nodeAddressSortAlgorithm: lacking("not supported, use machine.kubelet.nodeIP.validSubnets"),
    rbac: fixedAt(true, "not needed, roles are always checked"),
  },
  KubeletConfig: {
    credentialProviderConfig: fixedAt(NO_PROVIDERS, `not supported, use ${PULL_SECRETS}`),
    disableManifestsDirectory: fixedAt(false, "not supported"),
    skipNodeRegistration: fixedAt(false, "set register-node in machine.kubelet.extraArgs"),
  },
  NetworkConfig: {
    kubespan: disabledFeature("not supported, use a WireGuard interface"),
  },
  Device: {
    gateway: lacking("use routes: [{ network: 0.0.0.0/0, gateway: ADDRESS }]"),
    nameservers: lacking("use machine.network.nameservers"),
  },
  Route: { destination: lacking('use "network" instead') },
  DHCPOptions: { duidv6: lacking("not supported") },
  VIP: {
    equinixMetal: lacking("not supported"),
    hcloud: lacking("not supported, use a Hetzner Cloud load balancer"),
  },
  WireguardPeer: { presharedKey: lacking("not supported") },
  InstallConfig: {
    legacyBIOSSupport: fixedAt(false, "not needed for BIOS boot; the MBR boot flag is not set"),
  },
  TimeConfig: { bootTimeout: BOOT_TIMEOUT },
  EncryptionConfig: {
    allowDiscards: fixedAt(false, "not supported, encrypted volumes are not trimmed"),
    blockSize: fixedAt(512, "not supported, sectors are always 512 bytes"),
    keySize: fixedAt(512, "not supported, keys are always 512 bits"),
  },
  EncryptionKey: { kms: lacking("not supported, use tpm, static or nodeID") },
  ExistingVolumeConfigDocument: UPKEEP,
  UserVolumeConfigDocument: { ...UPKEEP, mount: MOUNT },
  VolumeConfigDocument: {
    ...UPKEEP,
    filesystem: fixedAt({ xfs: {} }, "not supported"),
    mount: MOUNT,
  },
  FilesystemTrimConfigDocument: TRIM_STEPS,
  VolumeTrim: TRIM_STEPS,
  VolumeFilesystem: { xfs: fixedAt({}, "not supported") },
  APIServerConfig: {
    authorizationConfig: {
      advice: "use only Node and RBAC, or set authorization-config in cluster.apiServer.extraArgs",
      nodeValue: [{ type: "Node", name: "node" }, { type: "RBAC", name: "rbac" }],
      isEquivalent: hasOnlyOwnAuthorizers,
    },
    disablePodSecurityPolicy: fixedAt(
      true,
      "not needed, Kubernetes no longer has pod security policies",
    ),
  },
  KubeFlannelCNIConfigDocument: {
    backendExtraConfig: fixedAt({}, "not supported"),
    backendMTU: fixedAt(0, "not supported, flannel uses the interface's MTU"),
    resources: RESOURCES,
  },
  KubeAPIServerConfigDocument: {
    startupProbes: fixedAt(false, "not supported, the API server has no probes"),
  },
  KubeAuthorizerConfigDocument: {
    webhook: fixedAt({}, "set authorization-config in KubeAPIServerConfig.extraArgs"),
  },
  KubeControllerManagerConfigDocument: { enabled: fixedAt(true, EVERY_COMPONENT) },
  KubeSchedulerConfigDocument: { enabled: fixedAt(true, EVERY_COMPONENT) },
  KubeNodeConfigDocument: {
    skipNodeRegistration: fixedAt(false, "set register-node in KubeletConfig.extraArgs"),
  },
  KubePrismConfigDocument: { tlsServerName: lacking("not supported") },
  KubeProxyConfigDocument: { resources: RESOURCES },
  EtcdProvider: { aesgcm: OWN_ENCRYPTION, kms: OWN_ENCRYPTION },
  SecurityProfileConfigDocument: {
    workloadIsolation: fixedAt(
      false,
      "not supported, containerd and the kubelet can see all processes on the node",
    ),
  },
  UnattendedInstallConfigDocument: {
    reboot: fixedAt(true, "not supported, the node always reboots after installation"),
  },
  Mount: { gidMappings: fixedAt([], "not supported"), uidMappings: fixedAt([], "not supported") },
  LinkConfigDocument: LINK,
  BridgeConfigDocument: LINK,
  DummyLinkConfigDocument: LINK,
  VLANConfigDocument: LINK,
  WireguardConfigDocument: LINK,
  BondConfigDocument: {
    ...LINK,
    adLACPActive: fixedAt("on", "not supported, LACP is always active"),
    // This is the default of the kernel.
    missedMax: fixedAt(2, "not supported"),
    nsIp6Targets: fixedAt([], "not supported, use miimon or arpIpTargets"),
  },
  LinkRoute: {
    table: {
      ...fixedAt("main", "not supported, all routes are in the main table"),
      isEquivalent: (value) => String(value) === "254",
    },
  },
  DHCPv4ConfigDocument: { ...DHCP, ignoreRoutes: fixedAt(false, "not supported, use routeMetric") },
  DHCPv6ConfigDocument: DHCP,
  Nameserver: {
    protocol: fixedAt("Do53", "not supported, queries are not encrypted"),
    tlsServerName: lacking("not supported, queries are not encrypted"),
  },
  TimeSyncConfigDocument: {
    bootTimeout: BOOT_TIMEOUT,
    ptp: fixedAt({ devices: [] }, "not supported, use ntp"),
  },
  NTP: { useNTS: fixedAt(false, "not supported") },
  EtcdConfig: {
    subnet: lacking("use advertisedSubnets"),
  },
};

/** Documents of Talos 1.x that are not supported. Their values lack `apiVersion` and `kind`. */
export const UNSUPPORTED_DOCUMENTS: Fields = {
  EventSinkConfig: lacking("use machine.logging"),
  ExternalVolumeConfig: lacking("use a Kubernetes volume"),
  HCloudVIPConfig: lacking("use a Hetzner Cloud load balancer"),
  ImageCacheConfig: fixedAt({ local: { enabled: false } }, "use machine.registries"),
  ImageVerificationConfig: fixedAt(
    { rules: [] },
    "the node does not verify pod image signatures, so remove this document and pin " +
      "images by digest",
  ),
  KubeCredentialProviderConfig: fixedAt({ configuration: NO_PROVIDERS }, `use ${PULL_SECRETS}`),
  KubeSpanConfig: disabledFeature("use a WireguardConfig"),
  ZswapConfig: lacking("the node does not use swap"),
};

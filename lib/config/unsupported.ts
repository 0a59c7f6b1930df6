/** What the messages say about the fields and documents of Talos 1.x that a node lacks. */

const MOUNT = "not supported, volumes have noatime, nosuid and nodev";
const EVERY_COMPONENT = "not supported, all control planes run every component";
const POLICIES = { kubeNetworkPoliciesEnabled: "not supported, use a pod network with policies" };
const OWN_ENCRYPTION = "set encryption-provider-config in KubeAPIServerConfig.extraArgs";
const LINK = { multicast: "not supported, it is always on" };
const DHCP = {
  clientIdentifier: "not supported, it is the hardware address",
  duidRaw: "not supported, the identifier is from the hardware address",
};
const UPKEEP = { scrub: "not supported", trim: "not supported" };

/**
 * Fields of later versions of Talos, by the name of the object in the schema that they belong to,
 * and what to use instead.
 */
export const UNSUPPORTED_FIELDS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  MachineSection: {
    baseRuntimeSpecOverrides: "not supported",
    controlPlane: EVERY_COMPONENT,
    seccompProfiles: "not supported",
  },
  FeaturesConfig: {
    apidCheckExtKeyUsage: "not needed, the usage of certificates is always checked",
    imageCache: "not supported, use machine.registries",
    nodeAddressSortAlgorithm: "not supported",
    rbac: "not needed, roles are always checked",
  },
  KubeletConfig: {
    credentialProviderConfig: "not supported, use machine.registries.config",
    disableManifestsDirectory: "not supported",
    skipNodeRegistration: "set register-node in machine.kubelet.extraArgs",
  },
  NetworkConfig: {
    kubespan: "not supported, use an interface with wireguard",
  },
  Device: {
    gateway: "use routes: [{ network: 0.0.0.0/0, gateway: ADDRESS }]",
    nameservers: "use machine.network.nameservers",
  },
  Route: { destination: "use network" },
  DHCPOptions: { duidv6: "not supported" },
  VIP: {
    equinixMetal: "not supported",
    hcloud: "not supported, use a load balancer of Hetzner Cloud",
  },
  WireguardPeer: { presharedKey: "not supported" },
  InstallConfig: {
    legacyBIOSSupport: "not needed for a BIOS; the boot flag of the MBR is not set",
  },
  TimeConfig: { bootTimeout: "not supported" },
  RegistryMirrorConfig: {
    overridePath: "not needed, a path in endpoints is always used as it is",
  },
  EncryptionConfig: {
    allowDiscards: "not supported",
    blockSize: "not supported, sectors have 512 bytes",
    keySize: "not supported, keys have 512 bits",
  },
  EncryptionKey: { kms: "not supported, use tpm, static or nodeID" },
  ExistingVolumeConfigDocument: UPKEEP,
  UserVolumeConfigDocument: { ...UPKEEP, mount: MOUNT },
  VolumeConfigDocument: { ...UPKEEP, filesystem: "not supported", mount: MOUNT },
  VolumeFilesystem: { xfs: "not supported" },
  APIServerConfig: {
    authorizationConfig: "set authorization-mode in cluster.apiServer.extraArgs",
    disablePodSecurityPolicy: "not needed, Kubernetes no longer has pod security policies",
  },
  FlannelCNIConfig: POLICIES,
  KubeFlannelCNIConfigDocument: {
    ...POLICIES,
    backendExtraConfig: "not supported",
    backendMTU: "not supported, flannel takes the MTU of the interface",
    resources: "not supported",
  },
  KubeAPIServerConfigDocument: { startupProbes: "not supported, the API server has no probes" },
  KubeAuthorizerConfigDocument: {
    webhook: "set authorization-config in KubeAPIServerConfig.extraArgs",
  },
  KubeControllerManagerConfigDocument: { enabled: EVERY_COMPONENT },
  KubeSchedulerConfigDocument: { enabled: EVERY_COMPONENT },
  KubeNodeConfigDocument: { skipNodeRegistration: "set register-node in KubeletConfig.extraArgs" },
  KubePrismConfigDocument: { tlsServerName: "not supported" },
  KubeProxyConfigDocument: { resources: "not supported" },
  EtcdProvider: { aesgcm: OWN_ENCRYPTION, kms: OWN_ENCRYPTION },
  SecurityProfileConfigDocument: {
    workloadIsolation:
      "not supported, containerd and the kubelet can see all processes of the node",
  },
  UnattendedInstallConfigDocument: { reboot: "not supported, the node decides that itself" },
  Mount: { gidMappings: "not supported", uidMappings: "not supported" },
  LinkConfigDocument: LINK,
  BridgeConfigDocument: LINK,
  DummyLinkConfigDocument: LINK,
  VLANConfigDocument: LINK,
  WireguardConfigDocument: LINK,
  BondConfigDocument: {
    ...LINK,
    adLACPActive: "not supported, it is always on",
    missedMax: "not supported",
    nsIp6Targets: "not supported, use miimon or arpIpTargets",
  },
  LinkRoute: { table: "not supported, all routes are in the table main" },
  DHCPv4ConfigDocument: { ...DHCP, ignoreRoutes: "not supported, use routeMetric" },
  DHCPv6ConfigDocument: DHCP,
  Nameserver: {
    protocol: "not supported, queries are not encrypted",
    tlsServerName: "not supported, queries are not encrypted",
  },
  TimeSyncConfigDocument: { bootTimeout: "not supported", ptp: "not supported, use ntp" },
  NTP: { useNTS: "not supported" },
  EtcdConfig: {
    subnet: "use advertisedSubnets",
  },
};

/** Documents of Talos 1.x that are not supported, and what to use instead. */
export const UNSUPPORTED_DOCUMENTS: Readonly<Record<string, string>> = {
  EventSinkConfig: "machine.logging",
  ExternalVolumeConfig: "a volume of Kubernetes",
  HCloudVIPConfig: "a load balancer of Hetzner Cloud",
  ImageCacheConfig: "machine.registries",
  KubeCredentialProviderConfig: "machine.registries.config",
  KubeSpanConfig: "a WireguardConfig",
};

/** Documents of Talos 1.x that nothing replaces, and what the node lacks for them. */
export const REFUSAL_REASONS: Readonly<Record<string, string>> = {
  ImageVerificationConfig:
    "the node checks no signatures of the images of pods; remove it, and name images by digest",
};

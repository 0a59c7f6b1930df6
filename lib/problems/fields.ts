/** Groups of sections of the configuration, for `causedByFields` and `unrelatedFields`. */

export const HOST_FIELDS = [
  "machine.sysctls",
  "machine.sysfs",
  "machine.kernel",
  "machine.install",
];

export const NETWORK_FIELDS = [
  ...HOST_FIELDS,
  "machine.network",
  "machine.features",
  "cluster.network",
];

/** These also include what starts pods that can change the network of the machine. */
export const POD_NETWORK_FIELDS = [
  ...NETWORK_FIELDS,
  "machine.pods",
  "machine.kubelet",
  "cluster.proxy",
  "cluster.extraManifests",
  "cluster.inlineManifests",
];

export const DISK_FIELDS = [
  ...HOST_FIELDS,
  "machine.disks",
  "machine.volumes",
  "machine.systemDiskEncryption",
];

/** What can write to /var or to etcd. */
export const WORKLOAD_FIELDS = [
  "machine.pods",
  "machine.kubelet",
  "cluster.apiServer",
  "cluster.controllerManager",
  "cluster.extraManifests",
  "cluster.inlineManifests",
];

export const ETCD_FIELDS = [
  ...NETWORK_FIELDS,
  ...DISK_FIELDS,
  ...WORKLOAD_FIELDS,
  "machine.type",
  "cluster.etcd",
  "cluster.controlPlane",
];

export const BACKUP_FIELDS = [
  ...NETWORK_FIELDS,
  "cluster.backup",
  "machine.env",
  "machine.files",
  "machine.time",
];

export const NODE_METADATA_FIELDS = [
  "machine.nodeLabels",
  "machine.nodeAnnotations",
  "machine.nodeTaints",
];

/** Each of these sections configures one feature, on which nothing else depends. */
export const SINGLE_PURPOSE_FIELDS = [
  "machine.filesystemTrim",
  "machine.logging",
  "machine.metrics",
  "cluster.backup",
  "cluster.adminKubeconfig",
];

/** What cannot break the network or the start of pods. The thresholds only refuse or evict pods. */
export const UNRELATED_TO_POD_NETWORK = [
  ...SINGLE_PURPOSE_FIELDS,
  "machine.kubelet.extraConfig.eviction",
  "machine.kubelet.extraConfig.imageGC",
];

/** Which fields of the configuration can cause which problems. In doubt, a field can. */

const HOST = ["machine.sysctls", "machine.sysfs", "machine.kernel", "machine.install"];
const NETWORK = [...HOST, "machine.network", "machine.features", "cluster.network"];
const DISKS = [...HOST, "machine.disks", "machine.volumes", "machine.systemDiskEncryption"];
/** What can write to /var or to etcd. */
const WORKLOADS = [
  "machine.pods",
  "machine.kubelet",
  "cluster.apiServer",
  "cluster.controllerManager",
  "cluster.extraManifests",
  "cluster.inlineManifests",
];

/** The only fields that can cause the problems with this first part of their code. */
const CAUSED_BY: Readonly<Record<string, readonly string[]>> = {
  dhcp: NETWORK,
  network: [
    ...NETWORK,
    "machine.pods",
    "machine.kubelet",
    "cluster.proxy",
    "cluster.extraManifests",
    "cluster.inlineManifests",
  ],
  time: [...NETWORK, "machine.time"],
  disk: [...DISKS, ...WORKLOADS, "machine.files"],
  volume: DISKS,
  hardware: HOST,
  etcd: [
    ...NETWORK,
    ...DISKS,
    ...WORKLOADS,
    "machine.type",
    "cluster.etcd",
    "cluster.controlPlane",
  ],
  backup: [...NETWORK, "cluster.backup", "machine.env", "machine.files", "machine.time"],
  logging: [...NETWORK, "machine.logging"],
};

/** Labels and taints decide where pods run, and do nothing on the machine. */
const OF_MACHINE = /^(dns|image|trustd|certificate|service|extension|boot|platform|endpoint)\./;
const NODE_METADATA = ["machine.nodeLabels", "machine.nodeAnnotations", "machine.nodeTaints"];

/** The fields that can cause only the problems with these first parts of their codes. */
const CAUSES_ONLY: Readonly<Record<string, readonly string[]>> = {
  "machine.logging": ["logging", "config"],
  "machine.metrics": ["service", "config"],
  "cluster.backup": ["backup", "config"],
  "cluster.adminKubeconfig": ["config"],
};

/**
 * Whether a change of `field`, such as `machine.network.hostname`, can have to do with a problem.
 */
export function canCause(field: string, code: string): boolean {
  const [area = ""] = code.split(".");
  const section = /^(machine|cluster)\.\w+/.exec(field)?.[0];
  if (section === undefined) return true;
  if (Object.hasOwn(CAUSED_BY, area)) return CAUSED_BY[area]!.includes(section);
  if (NODE_METADATA.includes(section)) return !OF_MACHINE.test(code);
  return CAUSES_ONLY[section]?.includes(area) ?? true;
}

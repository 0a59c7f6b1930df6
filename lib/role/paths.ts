/**
 * Ports, sockets, directories and user IDs that several programs of a node use.
 *
 * @module
 */

export const APID_PORT = 50000;
export const TRUSTD_PORT = 50001;
/** Directory in which trustd stores the public files that nodes exchange. */
export const TRUST_EXCHANGE = "/system/run/trustd/pki";

/** Unix sockets of the gRPC APIs of a node's components. */
export const SOCKETS = {
  machined: "/system/run/machined/machine.sock",
  /** The part of machined's API that callers without a certificate reach in maintenance mode. */
  maintenance: "/system/run/machined/maintenance.sock",
  networkd: "/system/run/networkd/networkd.sock",
  timed: "/system/run/timed/timed.sock",
  routerd: "/system/run/routerd/routerd.sock",
  apid: "/system/run/apid/apid.sock",
  /** metricsd has no API, only a health socket next to this path. */
  metricsd: "/system/run/metricsd/metricsd.sock",
} as const;

/** Socket on which networkd sends the network status to machined. */
export const NETWORK_STATUS_SOCKET = "/system/run/networkd/network.sock";

/** Sockets of the two containerds: for system services and for Kubernetes. */
export const CONTAINERD_SOCKETS = {
  system: "/system/run/containerd/containerd.sock",
  cri: "/run/containerd/containerd.sock",
} as const;

/** containerd namespaces of system services and of pods. */
export const CONTAINERD_NAMESPACES = { system: "system", pods: "k8s.io" } as const;

/** Directory with the settings of `machine.registries`. The node's own pulls use only these. */
export const REGISTRY_HOSTS_DIRECTORY = "/system/etc/cri/hosts";

/** Directory in which add-ons such as Spegel name their mirrors, as in Talos 1.x. */
export const ADDON_HOSTS_DIRECTORY = "/etc/cri/conf.d/hosts";

/** Directory with the registry settings for the images of pods. It links to the two above. */
export const POD_HOSTS_DIRECTORY = "/system/etc/cri/pod-hosts";

/** User IDs of the services that do not run as root. The group ID is the same. */
export const UIDS = {
  apid: 50,
  networkd: 52,
  timed: 53,
  trustd: 54,
  metricsd: 55,
  backup: 56,
  workloads: 57,
} as const;

/**
 * A helper for containers. It runs the program of the host that has the name under which the helper
 * is called.
 */
export const ON_HOST = "/usr/libexec/on-host";

/** The default options of NFS mounts by the kubelet or on the host; see nfsmount.conf(5). */
export const NFS_CONFIG = "/etc/nfsmount.conf";

/** The settings of LVM, for the extension lvm2 and for pods that mount them. */
export const LVM_CONFIG = "/etc/lvm/lvm.conf";

/** The settings of the containerd for pods. */
export const CONTAINERD_CONFIG = "/etc/cri/containerd.toml";

/** The directories with all settings of the containerd for pods. It misses new files of CNI. */
export const CRI_DIRECTORIES = ["/etc/cri/", "/var/cri/conf.d/", "/etc/cni/net.d/"] as const;

/** Matches files with additional settings of the containerd for pods. */
export const CONTAINERD_SETTINGS = /^\/+var\/+cri\/+conf\.d\/+[^/]+\.toml$/;

/** Matches the files for such settings in Talos 1.x. The first group is their name. */
export const CONTAINERD_PARTS = /^\/etc\/cri\/conf\.d\/([^/]+)\.part$/;

/** Removes double slashes and `.` from a path, which do not change what it names. */
export function plainPath(path: string): string {
  return path.replaceAll(/\/(\.?\/)+/g, "/");
}

/** The directory of the API server's audit log, on the machine and in the pod, as in Talos 1.x. */
export const KUBE_AUDIT_DIR = "/var/log/audit/kube";

/** The kubelet runs the pods in this directory without an API server. */
export const STATIC_PODS_DIR = "/etc/kubernetes/manifests";

/** Returns whether a file is a static pod of the user. The control plane has `talos-*.yaml`. */
export function isStaticPodFile(path: string): boolean {
  const [, directory, name = ""] = /^(.*)\/([^/.][^/]*)$/.exec(plainPath(path)) ?? [];
  return directory === STATIC_PODS_DIR && !/^talos-.*\.yaml$/.test(name);
}

/** Name of the kernel's log among the logs of an earlier boot. */
export const KERNEL_LOG = "kernel";

/**
 * Returns the name of a log of an earlier boot, such as `etcd@-1`. Every client can ask for it, and
 * a Talos node refuses it. Such a node would ignore a new field, and send the wrong log.
 */
export function bootLogId(id: string, boot: number): string {
  return boot === 0 ? id : `${id}@${boot}`;
}

/** The reverse of `bootLogId`. Undefined for a log of this boot. */
export function parseBootLogId(text: string): { id: string; boot: number } | undefined {
  const [, id, boot] = /^(.+)@(-[1-9]\d*)$/.exec(text) ?? [];
  return id === undefined ? undefined : { id, boot: Number(boot) };
}

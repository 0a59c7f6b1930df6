/** Derives the files, command line and container of the kubelet from the configuration. */
import { normalize } from "node:path/posix";
import { stringify } from "yaml";
import {
  configuredImages,
  isBindMount,
  isControlPlane,
  kubePrismUrl,
  type MachineConfig,
  nodeName,
  pinnedKubelet,
} from "$lib/config/mod.ts";
import type { ContainerMount, ContainerSpec } from "$lib/containerd/mod.ts";
import type { KubeletAdditions } from "$lib/image/mod.ts";
import { CONTAINERD_SOCKETS, NFS_CONFIG, ON_HOST, STATIC_PODS_DIR } from "$lib/role/paths.ts";
import { base64 } from "$lib/text/mod.ts";
import { programEnvironment } from "../../settings/environment.ts";
import { filesUnder, type UserFile } from "../../settings/user_files.ts";
import { clusterNetwork, dnsServiceIps } from "../../config/cluster_network.ts";
import { KUBELET_KUBECONFIG } from "../../etcd/access.ts";
import { acceptedCas } from "../../identity/names.ts";
import { METAL, type Platform } from "../../process/platform.ts";
import { kubernetesYaml, overlay } from "../control_plane/policies.ts";
import { wantedTaints } from "../node/metadata.ts";

export interface KubeletFile {
  readonly path: string;
  readonly mode: number;
  readonly text: string;
}

/** All settings of a kubelet. Any change restarts it. */
export interface KubeletPlan {
  readonly image: string;
  readonly files: readonly KubeletFile[];
  readonly spec: ContainerSpec;
  readonly directories: readonly string[];
  /** The settings on which the saved state of the CPU and memory managers depends. */
  readonly assignments: readonly string[];
  /** The entries for a mounted file. A running container would keep the previous one. */
  readonly nfsFiles: readonly UserFile[];
}

/** Paths of the kubelet's files. */
const PATHS = {
  bootstrap: "/etc/kubernetes/bootstrap-kubeconfig",
  kubeconfig: KUBELET_KUBECONFIG,
  config: "/etc/kubernetes/kubelet.yaml",
  ca: "/etc/kubernetes/pki/ca.crt",
  manifests: STATIC_PODS_DIR,
  certificates: "/var/lib/kubelet/pki",
} as const;

export const KUBELET_CONFIG = PATHS.config;

/** The client certificate of the kubelet. It exists when the kubelet has joined the cluster. */
export const KUBELET_CERTIFICATE = `${PATHS.certificates}/kubelet-client-current.pem`;

/** Returns the plan for a configuration, a host name and the result of `nodeIp`. */
export function kubeletPlan(
  config: MachineConfig,
  hostname: string,
  ip?: string,
  platform = METAL,
  providerId?: string,
  additions: readonly KubeletAdditions[] = [],
): KubeletPlan {
  const { kubelet } = config.machine;
  const extraMounts = (kubelet?.extraMounts ?? []).map(extraMount);
  // In a container, /sys cannot become writable.
  const writes = platform.has.kernel ? additions.flatMap(({ writes }) => writes) : [];
  const added = extensionMounts({
    programs: additions.flatMap(({ programs }) => programs),
    writes,
  });
  return {
    image: pinnedKubelet(configuredImages(config).kubelet),
    files: files(config, platform),
    assignments: Object.entries({ ...kubelet?.extraArgs, ...kubelet?.extraConfig })
      .filter(([name]) => /(cpu|memory)-?manager|reserved/i.test(name))
      .map((entry) => JSON.stringify(entry)).toSorted(),
    nfsFiles: filesUnder(config, NFS_CONFIG),
    directories: [
      PATHS.manifests,
      ...writes,
      ...extraMounts.filter(({ options }) => options?.some(isBind)).map(({ source }) => source),
    ],
    spec: {
      args: [
        "kubelet",
        ...flags({
          "config": PATHS.config,
          "bootstrap-kubeconfig": PATHS.bootstrap,
          "kubeconfig": PATHS.kubeconfig,
          "cert-dir": PATHS.certificates,
          "hostname-override": nodeName(config, hostname),
          ...(ip === undefined ? {} : { "node-ip": ip }),
          ...(config.cluster.externalCloudProvider?.enabled
            ? { "cloud-provider": "external", ...providerFlag(config, providerId) }
            : {}),
          ...extraFlags(config),
        }),
      ],
      env: programEnvironment(config),
      mounts: containerMounts([...added, ...extraMounts]),
      capabilities: "all",
      privileged: true,
      rootPropagation: "rshared",
      cgroup: "/podruntime/kubelet",
      oomScoreAdj: -950,
    },
  };
}

/**
 * Returns the flag `provider-id`, unless the user has set an ID in the kubelet's configuration
 * file, which the flag would override.
 */
function providerFlag({ machine }: MachineConfig, id: string | undefined) {
  return id && !machine.kubelet?.extraConfig?.providerID ? { "provider-id": id } : {};
}

/**
 * Returns the user's flags. Drops `rotate-server-certificates` on a control plane, which signs its
 * own certificate: its request would never be approved.
 */
function extraFlags(config: MachineConfig): Readonly<Record<string, string>> {
  const extra = { ...config.machine.kubelet?.extraArgs };
  if (isControlPlane(config)) delete extra["rotate-server-certificates"];
  return extra;
}

/**
 * Returns `--node-ip` for a dual-stack control plane if the kubelet would choose the wrong IP
 * family. By default, the kubelet takes the address of its node name in /etc/hosts. The API server
 * starts only if that address has the family of the first service network.
 */
export function nodeIp(
  config: MachineConfig,
  nodename: string,
  { hosts, addresses }: { readonly hosts: string; readonly addresses: readonly string[] },
): string | undefined {
  const [services = ""] = clusterNetwork(config).serviceSubnets;
  const fits = (address: string) => address.includes(":") === services.includes(":");
  const named = hosts.split("\n").map((line) => line.trim().split(/\s+/))
    .flatMap(([address = "", ...names]) => names.includes(nodename) ? [address] : []);
  if (!isControlPlane(config) || named.length === 0 || named.some(fits)) return undefined;
  return addresses.find(fits);
}

type ExtraMount = NonNullable<
  NonNullable<MachineConfig["machine"]["kubelet"]>["extraMounts"]
>[number];

/**
 * Converts an entry of `extraMounts`. runc treats the type "bind" as the name of a filesystem
 * unless there is also an option "bind" or "rbind".
 */
function extraMount({ destination, source, type, options }: ExtraMount): ContainerMount {
  // As in /etc/fstab, one string can contain several options.
  const given = options.flatMap((text) => text.split(",")).filter((option) => option !== "");
  const all = isBindMount({ type, options }) && !given.some(isBind) ? ["rbind", ...given] : given;
  return {
    destination,
    source,
    ...(type === "" ? {} : { type }),
    ...(all.length === 0 ? {} : { options: all }),
  };
}

function extensionMounts({ programs, writes }: KubeletAdditions): ContainerMount[] {
  return [
    ...programs.map((name) => ({ ...readOnly(ON_HOST), destination: `/usr/local/sbin/${name}` })),
    ...writes.map((path) => ({ source: path, destination: path, options: ["rbind", "rw"] })),
  ];
}

function isBind(option: string): boolean {
  return option === "bind" || option === "rbind";
}

function flags(values: Readonly<Record<string, string>>): string[] {
  return Object.entries(values).map(([name, value]) => `--${name}=${value}`);
}

/**
 * Host directories in the kubelet's container. Mounts in the shared ones propagate to the host and
 * pods. All other paths are read-only, so the kubelet cannot create a `subPath` that only it has.
 */
const HOST_MOUNTS: readonly ContainerMount[] = [
  shared("/dev"),
  readOnly("/sys"),
  shared("/sys/fs/cgroup"),
  readOnly("/lib/modules"),
  ...[
    "/etc/os-release",
    "/etc/machine-id",
    "/etc/passwd",
    "/etc/group",
    "/etc/resolv.conf",
    "/etc/hosts",
    "/etc/ssl/certs",
    NFS_CONFIG,
    // The kubelet checks the type of a `hostPath` itself.
    ...["/etc/containerd", "/etc/cri", "/boot", "/mnt", "/system/secrets"],
    ...["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo", "/etc/iscsi", "/etc/nvme"],
    ...["/etc/pki", "/etc/ca-certificates", "/usr/share/ca-certificates", "/usr/src"],
    ...["/usr/local/share/ca-certificates", "/etc/lvm"],
  ].map(readOnly),
  ...["/etc/kubernetes", "/etc/cni", "/usr/libexec/kubernetes", "/usr/etc/udev"].map(shared),
  ...["/run", "/var", "/opt", "/tmp"].map(shared),
];

/** The kubelet mounts the volumes of pods here, so the directory is always shared. */
const POD_VOLUMES = shared("/var/lib/kubelet");

/**
 * Returns all mounts of the kubelet. A mount that contains a later one only receives the mounts of
 * the host. Otherwise each start of the kubelet would copy the later one to the host, where it
 * would hide data and double in number (mount_namespaces(7)).
 */
function containerMounts(extraMounts: readonly ContainerMount[]): ContainerMount[] {
  const extra = extraMounts
    .filter((mount) => mount.source !== mount.destination || !contains(POD_VOLUMES, mount));
  const isVarShared = !extra.some((mount) => contains(shared("/var"), mount));
  const all = [...HOST_MOUNTS, ...extra];
  // The last mount of a directory counts, and an extra mount can be /var itself.
  const varIndex = all.findLastIndex((mount) => contains(mount, shared("/var/lib")));
  if (!isVarShared) all.splice(varIndex + 1, 0, POD_VOLUMES);
  return all.map((mount, index) => {
    const { options = [] } = mount;
    const isParent = all.slice(index + 1).some((later) => contains(mount, later));
    if (!isParent || mount === POD_VOLUMES || !options.some(isBind)) return mount;
    return { ...mount, options: [...options.filter((name) => !/^r?shared$/.test(name)), "rslave"] };
  });
}

/**
 * Returns the path of the host that the kubelet sees at a path of its container, or undefined if it
 * sees none there.
 */
export function kubeletSource({ machine }: MachineConfig, path: string): string | undefined {
  const extraMounts = (machine.kubelet?.extraMounts ?? []).map(extraMount);
  const place = { source: path, destination: path };
  const mount = containerMounts(extraMounts).findLast((outer) => contains(outer, place));
  if (!mount) return undefined;
  const rest = normalize(`/${path}/`).slice(normalize(`/${mount.destination}/`).length);
  return normalize(`/${mount.source}/${rest}/.`);
}

function contains(outer: ContainerMount, inner: ContainerMount): boolean {
  return normalize(`/${inner.destination}/`).startsWith(normalize(`/${outer.destination}/`));
}

function shared(path: string): ContainerMount {
  return { source: path, destination: path, options: ["rbind", "rshared", "rw"] };
}

function readOnly(path: string): ContainerMount {
  return { source: path, destination: path, options: ["rbind", "ro"] };
}

function files(config: MachineConfig, platform: Platform): KubeletFile[] {
  const credentials = bootstrapCredentials(config);
  const settings = kubeletConfiguration(config, platform);
  return [
    { path: PATHS.ca, mode: 0o500, text: credentials.ca },
    { path: PATHS.bootstrap, mode: 0o600, text: bootstrapKubeconfig(credentials) },
    { path: PATHS.config, mode: 0o600, text: kubernetesYaml(settings) },
  ];
}

/** Returns the kubeconfig with which the kubelet requests its first certificate. */
function bootstrapKubeconfig({ server, ca, token }: BootstrapCredentials): string {
  return stringify({
    apiVersion: "v1",
    kind: "Config",
    clusters: [{
      name: "local",
      cluster: { server, "certificate-authority-data": base64(ca) },
    }],
    users: [{ name: "kubelet", user: { token } }],
    contexts: [{ name: "local", context: { cluster: "local", user: "kubelet" } }],
    "current-context": "local",
  }, { lineWidth: 0 });
}

export function kubeletConfiguration(
  config: MachineConfig,
  platform: Platform,
): Readonly<Record<string, unknown>> {
  const network = clusterNetwork(config);
  const { kubelet = {} } = config.machine;
  const { extraArgs = {}, extraConfig = {}, clusterDNS = [] } = kubelet;
  const { registerWithTaints: more, ...own }: Record<string, unknown> = extraConfig;
  // Like its flag; see `extraFlags`.
  if (isControlPlane(config)) delete own.serverTLSBootstrap;
  // Kubernetes refuses a Node that has a taint twice.
  const taints = new Map(
    [...wantedTaints(config), ...Array.isArray(more) ? more : []]
      .map((taint) => [`${taint?.key} ${taint?.effect}`, taint]),
  );
  const isSerial = "serialize-image-pulls" in extraArgs || own.serializeImagePulls === true;
  return overlay({
    apiVersion: "kubelet.config.k8s.io/v1beta1",
    kind: "KubeletConfiguration",
    staticPodPath: PATHS.manifests,
    port: 10250,
    tlsMinVersion: "VersionTLS13",
    rotateCertificates: true,
    ...(taints.size > 0 ? { registerWithTaints: [...taints.values()] } : {}),
    // A control plane signs the certificate itself.
    ...(isControlPlane(config)
      ? {
        tlsCertFile: `${PATHS.certificates}/kubelet-server.crt`,
        tlsPrivateKeyFile: `${PATHS.certificates}/kubelet-server.key`,
      }
      // If the user has configured a certificate, the kubelet must not request one.
      : { serverTLSBootstrap: !extraArgs["tls-cert-file"] && !own.tlsCertFile }),
    authentication: {
      anonymous: { enabled: false },
      webhook: { enabled: true },
      x509: { clientCAFile: PATHS.ca },
    },
    authorization: { mode: "Webhook" },
    containerRuntimeEndpoint: `unix://${CONTAINERD_SOCKETS.cri}`,
    clusterDomain: network.dnsDomain,
    clusterDNS: clusterDNS.length > 0 ? clusterDNS : dnsServiceIps(network),
    resolvConf: "/etc/resolv.conf",
    serializeImagePulls: false,
    // If the user allows only one pull at a time, the kubelet refuses this field.
    ...(isSerial ? {} : { maxParallelImagePulls: 5 }),
    failSwapOn: false,
    // The kubelet sets the kernel parameters that it needs. With `true`, it does not start if
    // machine.sysctls has other values. sysctls.ts restores those.
    protectKernelDefaults: false,
    seccompDefault: kubelet.defaultRuntimeSeccompProfileEnabled ?? true,
    cgroupDriver: "cgroupfs",
    cgroupRoot: "/",
    systemCgroups: "/system",
    kubeletCgroups: "/podruntime/kubelet",
    // Level 1 adds failed probes, which trials watch for, and little else.
    logging: { format: "json", verbosity: 1 },
    ...reservedResources(extraArgs, own.cpuManagerPolicy),
    ...platformSettings(platform),
  }, own);
}

/** Returns the settings for the features that a platform lacks. */
function platformSettings({ has, lowestOomScore }: Platform) {
  return {
    ...has.kernel ? {} : {
      featureGates: { KubeletInUserNamespace: true },
      oomScoreAdj: Math.max(-999, lowestOomScore),
      // A new API server refuses its own mirror pod until it has created the priority classes. The
      // kubelet retries only at this interval, by default after a minute.
      syncFrequency: "10s",
    },
    // /var is on a disk of the host. Removing images and pods does not help if others fill it.
    ...has.disks ? {} : {
      imageGCHighThresholdPercent: 100,
      evictionHard: { "nodefs.available": "0%", "imagefs.available": "0%" },
    },
    ...has.limits ? {} : { cgroupsPerQOS: false, enforceNodeAllocatable: [] },
  };
}

/**
 * Number of process IDs in each of `systemReserved` and `kubeReserved`. Without a reserve, a pod
 * that creates too many processes prevents PID 1, containerd and etcd from starting threads. Linux
 * allows about 8,000 per GiB of memory.
 */
const RESERVED_PIDS = "1500";

/**
 * Reserves process IDs. Also reserves CPU if the user's flags select the static CPU manager policy
 * but reserve none, because the kubelet would not start. Sets both fields, since the flag
 * `system-reserved` or `kube-reserved` replaces its whole field.
 */
function reservedResources(extraArgs: Readonly<Record<string, string>>, policy: unknown) {
  const { "system-reserved": system = "", "kube-reserved": kube = "" } = extraArgs;
  const needsCpu = (extraArgs["cpu-manager-policy"] ?? policy) === "static" &&
    ![system, kube].some((flag) => /(^|,)\s*cpu=/.test(flag));
  const reserved = { pid: RESERVED_PIDS, ...(needsCpu ? { cpu: "50m" } : {}) };
  return { systemReserved: reserved, kubeReserved: reserved };
}

/** Returns the user's flag whose name or file path is in the error of a program, if any. */
export function flagInError(
  reason: string,
  extraArgs: Readonly<Record<string, string>> = {},
): string | undefined {
  const named = Object.entries(extraArgs).find(([flag, value]) =>
    new RegExp(`--${RegExp.escape(flag)}(?![\\w-])`).test(reason) ||
    (value.startsWith("/") && reason.includes(value))
  );
  return named?.[0];
}

/** Credentials of a kubelet that has no certificate yet. */
export interface BootstrapCredentials {
  readonly endpoint: string;
  /** The URL that the kubelet uses: that of KubePrism, or else the endpoint. */
  readonly server: string;
  /** PEM of the CAs that may have signed its certificate. */
  readonly ca: string;
  readonly token: string;
}

/** Returns the credentials from the configuration. @throws {Error} if one is missing */
export function bootstrapCredentials(config: MachineConfig): BootstrapCredentials {
  const { cluster } = config;
  const { token, controlPlane: { endpoint } } = cluster;
  const ca = acceptedCas(cluster);
  if (ca === "") throw new Error("Cannot start the kubelet: cluster.ca has no certificate");
  if (!token) throw new Error("Cannot start the kubelet: cluster.token is not set");
  return { endpoint, server: kubePrismUrl(config) ?? endpoint, ca, token };
}

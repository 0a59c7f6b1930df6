import { CRI_DIRECTORIES, NFS_CONFIG, plainPath } from "$lib/role/paths.ts";
import { IMAGE_PREFIX, VERSION } from "$lib/version/mod.ts";
import { IMPLICIT_IMAGE, KUBERNETES_VERSION } from "../generate/images.ts";
import { apiAccess } from "./api_access.ts";
import {
  always,
  base64,
  bool,
  diskSize,
  EXAMPLE_PEM,
  fileMode,
  list,
  map,
  mapping,
  now,
  object,
  optional,
  pemCertificate,
  pemPair,
  REBOOT,
  scalar,
  text,
  uint16,
  word,
} from "./builder.ts";
import { CONTROL_PLANE } from "./cluster.ts";
import { KUBELET_FIELDS, NODE_FIELDS } from "./kubernetes.ts";
import { logging } from "./logging.ts";
import { network } from "./network.ts";
import { SERVICE_FIELDS } from "./services.ts";
import { encryption, filesystemTrim, installDiskSelector, kernel, volumes } from "./storage.ts";

const mirror = object("RegistryMirrorConfig", "Mirrors for a registry.", {
  endpoints: always(list(scalar(text)), {
    doc: "The mirror URLs, in the order they are tried.",
    examples: [{ value: ["https://registry.local", "https://ghcr.io/v2/"] }],
  }),
  overridePath: optional(scalar(bool), {
    doc: "Confirms that the paths in `endpoints` are complete. The node never appends `/v2` to a " +
      "path. Talos 1.x does, so validation warns unless this field is set.",
    default: "false",
  }),
  skipFallback: optional(scalar(bool), {
    doc: "Whether to use only the mirrors. Otherwise the registry itself is tried after them.",
    default: "false",
  }),
});

const registryTls = object("RegistryTLSConfig", "TLS settings for a registry.", {
  clientIdentity: optional(pemPair, {
    doc: "The client certificate and key for the registry.",
    examples: [{ value: EXAMPLE_PEM }],
  }),
  ca: optional(scalar(base64), {
    doc: "An additional CA to trust, as base64-encoded PEM.",
  }),
  insecureSkipVerify: optional(scalar(bool), {
    doc: "Skips verifying the registry's certificate (not recommended).",
    default: "false",
  }),
});

export const registryAuth = object("RegistryAuthConfig", "The credentials for a registry.", {
  username: optional(scalar(text), { doc: "The username." }),
  password: optional(scalar(text), { doc: "The password.", secret: true, restorable: true }),
  auth: optional(scalar(text), {
    doc: "The username and password as a single value, as in `.docker/config.json`.",
    secret: true,
    restorable: true,
  }),
  identityToken: optional(scalar(text), {
    doc: "A token, as in `.docker/config.json`.",
    secret: true,
    restorable: true,
  }),
});

const registry = object("RegistryConfig", "Connection settings for a registry.", {
  tls: optional(registryTls, {
    doc: "TLS settings for the registry.",
    examples: [{ value: { insecureSkipVerify: true } }],
  }),
  auth: optional(registryAuth, {
    doc: "The credentials for the registry.",
    examples: [{ value: { username: "username", password: "password" } }],
  }),
});

export const registries = object("RegistriesConfig", "Image registries.", {
  mirrors: optional(map("host", mirror), {
    doc: "Mirrors by registry.\nThe registry is the first part of an image's name, by default " +
      "`docker.io`. `*` matches\nevery registry that has no entry of its own.",
    examples: [{ value: { "ghcr.io": { endpoints: ["https://registry.local"] } } }],
  }),
  config: optional(map("host", registry), {
    doc: "TLS settings and credentials by registry host.",
    examples: [{
      value: {
        "registry.local": {
          tls: { clientIdentity: EXAMPLE_PEM },
          auth: { username: "username", password: "password" },
        },
      },
    }],
  }),
});

const partition = object("DiskPartition", "A partition on an additional disk.", {
  size: optional(scalar(diskSize), {
    doc:
      "The partition's size, in bytes or with a unit.\nThe last partition can omit it to use the " +
      "rest of the disk.",
    examples: [
      { name: "With a unit", value: 100_000_000 },
      { name: "In bytes", value: 1_073_741_824 },
    ],
  }),
  mountpoint: optional(scalar(text), {
    doc: "The partition's mount point: a directory under `/var`.",
  }),
});

export const disk = object("MachineDisk", "An additional disk to partition, format and mount.", {
  device: optional(scalar(text), { doc: "The disk's device path." }),
  partitions: optional(list(partition), {
    doc: "The partitions to create. A disk that already has partitions is not changed.",
  }),
});

const installExtension = object(
  "InstallExtensionConfig",
  "A system extension provided with the release.",
  {
    image: always(scalar(text), {
      doc: "The extension name. Any registry prefix or tag is ignored.",
    }),
  },
);

export const install = object("InstallConfig", "How to install the system to a disk.", {
  disk: optional(scalar(text), {
    doc: "The disk for the operating system.",
    examples: [{ value: "/dev/sda" }, { value: "/dev/nvme0n1" }],
  }),
  diskSelector: optional(installDiskSelector, {
    doc: "Selects the first disk with all of these properties. It takes precedence over `disk`.",
  }),
  extraKernelArgs: optional(list(scalar(text)), {
    doc: "Additional kernel arguments.\nA change takes effect with the next `sync` or upgrade, " +
      "which removes only arguments that a configuration added. A `console` replaces the node's " +
      "other consoles.",
    examples: [{ value: ["console=ttyS1", "panic=10"] }],
  }),
  image: optional(scalar(text), {
    doc: "The installer image, which contains the release to install.",
    default: "the running release's installer",
    examples: [{ value: `${IMAGE_PREFIX}/installer:${VERSION}` }],
  }),
  extensions: optional(list(installExtension), {
    doc: "The system extensions to install, from those provided with the release.\nA change " +
      "takes effect with the next upgrade.",
  }),
  bootloader: optional(scalar(bool), {
    doc: "Whether to install a boot loader.",
    default: "false",
  }),
  wipe: always(scalar(bool), {
    doc: "Whether to erase the whole disk before installing.",
    default: "false",
  }),
});

export const file = object("MachineFile", "A file to write at boot.", {
  content: always(scalar(text), {
    doc: "The text to write.",
    secret: true,
    restorable: true,
  }),
  permissions: always(scalar(fileMode), { doc: "The file mode, as an octal number." }),
  path: always(scalar(text), {
    doc: "Where to write the file.\nA file outside `/var` is stored in `/var/<path>` and mounted " +
      "read-only over its path.\n`/etc/cri/conf.d/NAME.part` for containerd becomes " +
      "`/var/cri/conf.d/NAME.toml`.",
  }),
  op: always(scalar(word), {
    doc: "The operation: `create` makes a new file (only under `/var` or in " +
      "`/etc/kubernetes/manifests`), `overwrite` requires the file to exist, and `append` " +
      "creates it if it is missing.",
    values: ["create", "append", "overwrite"],
  }),
});

export const systemDiskEncryption = object(
  "SystemDiskEncryptionConfig",
  "Encryption settings for the system partitions.",
  {
    state: optional(encryption, { doc: "The STATE partition, which contains this configuration." }),
    ephemeral: optional(encryption, { doc: "The EPHEMERAL partition, mounted at `/var`." }),
  },
);

const mount = object("Mount", "A mount into a container, as in the OCI runtime specification.", {
  destination: always(scalar(text), { doc: "The directory in the container." }),
  type: always(scalar(text), { doc: "The mount type, such as `bind`." }),
  source: always(scalar(text), {
    doc: "The directory on the machine. It is created with mode 0700 if it does not exist.",
  }),
  options: always(list(scalar(text)), { doc: "Mount options." }),
});

const kubelet = object("KubeletConfig", "The kubelet.", {
  image: optional(scalar(text), {
    doc: "The kubelet's image.",
    default: IMPLICIT_IMAGE,
    examples: [{ value: `${IMAGE_PREFIX}/kubelet:v${KUBERNETES_VERSION}` }],
  }),
  extraArgs: optional(map("flag", scalar(text)), {
    doc: "Additional command line flags for the kubelet, without leading dashes.",
    examples: [{ value: { "max-pods": "250" } }],
  }),
  extraMounts: optional(list(mount), {
    doc: "Additional directories to mount into the kubelet's container.",
    examples: [{
      value: [{
        destination: "/var/lib/example",
        type: "bind",
        source: "/var/lib/example",
        options: ["rshared", "rw"],
      }],
    }],
  }),
  ...KUBELET_FIELDS,
  registerWithFQDN: optional(scalar(bool), {
    doc: "Registers the node with its fully qualified domain name.",
    default: "false",
    effect: now("kubelet", ...CONTROL_PLANE),
  }),
});

const time = object("TimeConfig", "Time synchronization.", {
  disabled: always(scalar(bool), {
    doc: "Disables time synchronization.",
    default: "false",
    effect: now("timed"),
  }),
  servers: optional(list(scalar(text)), {
    doc: "The NTP servers. The machine follows the majority of them.",
    default: "the servers from `ip=`, DHCP or the cloud platform, otherwise pool.ntp.org",
  }),
});

const metrics = object("MetricsConfig", "Metrics for Prometheus.", {
  port: always(scalar(uint16), { doc: "The TCP port." }),
  address: optional(scalar(text), {
    doc: "The local address to listen on.",
    default: "all addresses",
  }),
});

const kubePrism = object(
  "KubePrism",
  "A load balancer for the Kubernetes API that runs on each node.",
  {
    enabled: optional(scalar(bool), {
      doc: "Serves the Kubernetes API on `127.0.0.1`. When disabled, the kubelet uses only the " +
        "cluster endpoint.",
      default: "true",
    }),
    port: optional(scalar(uint16), { doc: "The TCP port.", default: "7445" }),
  },
);

export const hostDns = object("HostDNSConfig", "Names that the node resolves itself.", {
  enabled: optional(scalar(bool), {
    doc: "Required for `resolveMemberNames`. Enabling it causes a warning because the node has " +
      "no DNS proxy.",
    default: "false",
  }),
  resolveMemberNames: optional(scalar(bool), {
    doc: "Lets a control plane node forward Talos API requests to other nodes by Node name.",
    default: "false",
  }),
});

const udev = object("UdevConfig", "Rules for device files.", {
  rules: optional(list(scalar(text)), {
    doc:
      "Rules in udev syntax that set `OWNER`, `GROUP`, `MODE`, `SYMLINK` or `ATTR`. Other rules " +
      "are rejected.",
  }),
});

const features = object("FeaturesConfig", "Optional node features.", {
  kubePrism: optional(kubePrism, {
    doc: "A local load balancer across the cluster endpoint and all API servers.",
    effect: now("kubelet", "kube-proxy", "flannel"),
  }),
  hostDNS: optional(hostDns, { doc: "Resolves the names of other nodes.", effect: now() }),
  stableHostname: optional(scalar(bool), {
    doc: "If neither the configuration nor DHCP provides a hostname, uses one that does not " +
      "depend on the IP address.",
    default: "false",
    effect: now("kubelet", "etcd", ...CONTROL_PLANE),
  }),
  kubernetesTalosAPIAccess: optional(apiAccess, {
    doc: "Lets pods call the Talos API.",
    effect: now(),
  }),
  podMetadataAccess: optional(scalar(bool), {
    doc: "Lets pods read the cloud's metadata service, which exposes the secrets in the user data.",
    default: "false",
    effect: now(),
  }),
  workloadCheck: optional(scalar(bool), {
    doc: "Rolls back a configuration change or upgrade if pods that were ready on this node stop " +
      "being ready.",
    default: "true",
    effect: now(),
  }),
});

/** Directories of the trusted certificates, also under their names on other systems. */
const CERTIFICATES = ["/etc/ssl/", "/etc/pki/"];

function filesIn(...directories: string[]) {
  return (files: readonly { readonly path: string }[] = []) =>
    files.filter(({ path }) => directories.some((one) => plainPath(path).startsWith(one)));
}

export const machine = object("MachineSection", "Settings for this machine.", {
  type: always(scalar(word), {
    doc:
      "The machine's role in the cluster.\n`init` is a control plane node that also bootstraps " +
      "etcd, `controlplane` runs etcd and the Kubernetes\ncontrol plane, and `join` (or " +
      "`worker`) runs workloads only.",
    values: ["init", "controlplane", "join", "worker"],
    effect: REBOOT,
    lasting: "the node changes its role in the cluster",
  }),
  token: always(scalar(text), {
    doc: "The token that a machine uses to request its certificate when it joins the cluster.",
    examples: [{ value: "328hom.uqjzh6jnn2eie9oi" }],
    secret: true,
    effect: now(),
  }),
  ca: optional(pemPair, {
    doc: "The Talos API CA. Workers have only its certificate, not its key.",
    examples: [{ value: EXAMPLE_PEM }],
    effect: now(),
  }),
  acceptedCAs: optional(list(pemCertificate), {
    doc: "Additional CAs that the Talos API trusts.\n`talosctl rotate-ca` sets them while it " +
      "rotates `ca`.",
    examples: [{ value: [{ crt: EXAMPLE_PEM.crt }] }],
    effect: now(),
  }),
  certSANs: always(list(scalar(text)), {
    doc: "Additional names and addresses in the Talos API certificate.",
    examples: [{ value: ["10.0.0.10", "172.16.0.10", "192.168.0.10"] }],
    effect: now(),
  }),
  kubelet: optional(kubelet, {
    doc: "Settings for the kubelet.",
    examples: [{ value: { extraArgs: { "max-pods": "250" } } }],
    effect: now("kubelet"),
  }),
  network: optional(network, {
    doc: "The machine's network settings.",
    examples: [{
      value: {
        hostname: "worker-1",
        interfaces: [{
          interface: "eth0",
          cidr: "192.168.2.10/24",
          routes: [{ network: "0.0.0.0/0", gateway: "192.168.2.1", metric: 1024 }],
          mtu: 1500,
        }],
        nameservers: ["9.8.7.6", "8.7.6.5"],
      },
    }],
    effect: now(),
  }),
  disks: optional(list(disk), {
    doc:
      "Additional disks to partition, format (XFS) and mount.\nThis is done only once: a disk that has partitions is never changed.",
    examples: [{
      value: [{ device: "/dev/sdb", partitions: [{ mountpoint: "/var/mnt/extra" }] }],
    }],
    effect: REBOOT,
    lasting: "the node formats disks",
  }),
  install: optional(install, {
    doc: "How to install the system to a disk.",
    examples: [{
      value: {
        disk: "/dev/sda",
        extraKernelArgs: ["console=ttyS1", "panic=10"],
        image: `${IMAGE_PREFIX}/installer:${VERSION}`,
        bootloader: true,
        wipe: false,
      },
    }],
    effect: { when: "install" },
  }),
  files: optional(list(file), {
    doc: "Files to write at boot.",
    examples: [{
      value: [{
        content: "...",
        permissions: 0o644,
        path: "/var/lib/example/settings.conf",
        op: "create",
      }],
    }],
    effect: now("containerd", "cri", "kubelet"),
    uses: {
      containerd: filesIn(...CERTIFICATES),
      cri: filesIn(...CERTIFICATES, ...CRI_DIRECTORIES),
      kubelet: filesIn(NFS_CONFIG),
    },
  }),
  pods: optional(list(scalar(mapping)), {
    doc: "Static pods, which the kubelet runs without an API server.",
    examples: [{
      value: [JSON.stringify({
        metadata: { name: "web" },
        spec: { containers: [{ name: "web", image: "nginx" }] },
      })],
    }],
    secret: true,
    restorable: true,
    effect: now(),
  }),
  env: optional(map("name", scalar(text)), {
    doc: "Environment variables for the system and all its services.",
    values: ["http_proxy", "https_proxy", "no_proxy"],
    examples: [
      { value: { https_proxy: "http://proxy.example:3128" } },
      { value: { https_proxy: "http://USERNAME:PASSWORD@proxy.example:3128" } },
    ],
    secret: true,
    restorable: true,
    effect: now("containerd", "cri", "kubelet", "etcd"),
    uses: {
      etcd: (value: string, name) => /^(https?|all|no)_proxy$/i.test(name) ? undefined : value,
    },
  }),
  time: optional(time, {
    doc: "Time synchronization.",
    examples: [{ value: { disabled: false, servers: ["time.cloudflare.com"] } }],
    effect: now(),
  }),
  sysctls: optional(map("name", scalar(text)), {
    doc: "Kernel parameters to set.",
    examples: [{ value: { "kernel.domainname": "example.org", "net.ipv4.ip_forward": "0" } }],
    effect: now(),
  }),
  sysfs: optional(map("name", scalar(text)), {
    doc: "Values to write to files in `/sys`, keyed by names such as " +
      "`kernel.mm.transparent_hugepage.enabled`.",
    effect: now(),
  }),
  registries: optional(registries, {
    doc: "Image registry mirrors and credentials.",
    examples: [{
      value: {
        mirrors: { "docker.io": { endpoints: ["https://registry.local"] } },
        config: {
          "registry.local": {
            tls: { clientIdentity: EXAMPLE_PEM },
            auth: { username: "username", password: "password" },
          },
        },
      },
    }],
    effect: now(),
  }),
  ...NODE_FIELDS,
  ...SERVICE_FIELDS,
  udev: optional(udev, {
    doc: "Sets device owners, permissions, symlinks and attributes.",
    effect: now(),
  }),
  features: optional(features, { doc: "Optional node features." }),
  logging: optional(logging, {
    doc: "Forwards service logs to remote servers.",
    effect: now(),
  }),
  metrics: optional(metrics, {
    doc: "Serves metrics for Prometheus at `/metrics`, over HTTP and without authentication.",
    examples: [{ value: { port: 9101 } }],
    effect: now("metricsd"),
  }),
  systemDiskEncryption: optional(systemDiskEncryption, {
    doc: "Encryption settings for the system partitions.",
    examples: [{
      value: { ephemeral: { provider: "luks2", keys: [{ nodeID: {}, slot: 0 }] } },
    }],
    effect: REBOOT,
    lasting: "the node replaces its disk encryption keys",
  }),
  volumes: optional(volumes, { doc: "The size of `/var`, and additional volumes." }),
  filesystemTrim: optional(filesystemTrim, {
    doc: "Discards unused blocks periodically. Can also be set with a `FilesystemTrimConfig`.",
    effect: now(),
  }),
  kernel: optional(kernel, { doc: "Kernel modules.", effect: now() }),
});

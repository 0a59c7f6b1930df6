/** Changes of the configuration that harm pods or the cluster, some from public reports. */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { fetchBusybox } from "../bench/_busybox.ts";
import {
  allow,
  type Change,
  containerdSettings,
  DEFAULT_ROUTE,
  forceConfig,
  MASTER,
  report,
  savedConfig,
  tryChange,
  untilRecovered,
  WORKER,
} from "./_cases.ts";
import { HOST } from "./_why.ts";
import type { ContainerCluster } from "./containers.ts";
import { row } from "./valid_changes.ts";

export interface HarmfulChange extends Change {
  /** The code that the reason has to have. */
  readonly code?: ProblemCode;
  /** A further pattern that the reason has to match. */
  readonly cause?: RegExp;
  readonly prepare?: (cluster: ContainerCluster) => Promise<void>;
}

const RUNTIME = 'plugins."io.containerd.cri.v1.runtime"';

const REPORTED: readonly HarmfulChange[] = [
  // Guides for Multus, KubeVirt and libvirt recommend this.
  {
    title: "a sysctl with which bridged packets bypass kube-proxy",
    code: "pods.noService",
    node: WORKER,
    field: "machine.sysctls",
    value: { "net.bridge.bridge-nf-call-iptables": "0" },
  },
  // https://github.com/ContainerSolutions/runbooks/issues/19
  {
    title: "a limit of pods that flannel and kube-proxy use up",
    cause: /would evict running pods, because the node has \d+ pods but would allow 2/,
    node: WORKER,
    field: "machine.kubelet.extraConfig",
    value: { maxPods: 2 },
  },
  {
    title: "a kubelet that listens only on the loopback address",
    node: WORKER,
    field: "machine.kubelet.extraConfig",
    value: { address: "127.0.0.1" },
  },
  {
    title: "a domain for pods that CoreDNS does not serve",
    node: WORKER,
    field: "machine.kubelet.extraConfig",
    value: { clusterDomain: "corp.example" },
  },
  // https://github.com/k3d-io/k3d/issues/133
  {
    title: "an eviction threshold that is meant as the used part of the disk",
    cause: /nodefs\.available<99% is already crossed/,
    node: WORKER,
    field: "machine.kubelet.extraConfig",
    value: { evictionHard: { "nodefs.available": "99%" } },
  },
  {
    title: "an eviction threshold above the highest possible number of process IDs",
    cause: /pid\.available<5M is already crossed/,
    node: WORKER,
    field: "machine.kubelet.extraArgs",
    value: { "eviction-hard": "pid.available<5M" },
  },
  {
    title: "a sandbox image that does not exist",
    node: WORKER,
    field: "machine.files",
    value: containerdSettings(
      '[plugins."io.containerd.cri.v1.images".pinned_images]',
      'sandbox = "registry.k8s.io/pause:3.1O"',
    ),
  },
  // https://github.com/containerd/cri/issues/1563
  {
    title: "the cgroup driver of systemd",
    node: WORKER,
    field: "machine.files",
    value: containerdSettings(
      `[${RUNTIME}.containerd.runtimes.runc.options]`,
      "SystemdCgroup = true",
    ),
  },
  {
    title: "the configuration of a CNI plugin that is not installed",
    node: WORKER,
    field: "machine.files",
    value: [{
      path: "/etc/cni/net.d/00-multus.conf",
      op: "append",
      permissions: 0o644,
      content: '{"cniVersion": "1.0.0", "name": "multus", "type": "multus"}',
    }],
  },
  // https://github.com/kubernetes/kubeadm/issues/312
  {
    title: "a hardening sysctl that turns off forwarding",
    node: WORKER,
    field: "machine.sysctls",
    value: { "net.ipv4.ip_forward": "0" },
  },
  {
    title: "a sysctl that stops all ARP replies",
    node: WORKER,
    field: "machine.sysctls",
    value: { "net.ipv4.conf.all.arp_ignore": "8" },
  },
  // https://github.com/flannel-io/flannel/issues/1707
  {
    title: "routes to a company network that overlaps that of the pods",
    node: WORKER,
    field: "machine.network.interfaces",
    value: [{
      interface: "eth0",
      routes: ["10.244.0.0/25", "10.244.1.0/25"].map((network) => ({ network, gateway: HOST })),
    }],
  },
  {
    title: "a firewall that opens the VXLAN port of k3s",
    node: WORKER,
    field: "machine.network.firewall",
    value: { ingress: "block", rules: [allow("tcp", ["10250", "50000"]), allow("udp", ["8472"])] },
  },
  {
    title: "a mirror without its CA",
    node: WORKER,
    field: "machine.registries",
    value: ({ machine }) => ({ mirrors: machine.registries?.mirrors }),
    replaces: true,
  },
  {
    title: "a memory limit for Go programs in a unit that they refuse",
    node: WORKER,
    field: "machine.env",
    value: { GOMEMLIMIT: "1GB" },
  },
  // https://github.com/kubernetes/kubeadm/issues/211
  {
    title: "a proxy for the API server without an exception for the nodes",
    node: MASTER,
    field: "cluster.apiServer.env",
    value: { HTTPS_PROXY: `http://${MASTER}:3128` },
  },
  {
    title: "an admission plugin that refuses all pods",
    node: MASTER,
    field: "cluster.apiServer.extraArgs",
    value: { "enable-admission-plugins": "AlwaysDeny" },
  },
  // https://github.com/gardener/gardener/pull/6610
  {
    title: "a scheduler without the default profile",
    node: MASTER,
    field: "cluster.scheduler.config",
    value: { profiles: [{ schedulerName: "bin-packing" }] },
  },
  // https://github.com/kubernetes/kubernetes/issues/46871
  {
    title: "a controller manager that creates no pods for Deployments",
    code: "pods.notCreated",
    node: MASTER,
    field: "cluster.controllerManager.extraArgs",
    value: { controllers: "*,tokencleaner,-replicaset-controller" },
  },
  {
    title: "a former address of the API server for kube-proxy",
    code: "pods.staleServices",
    node: MASTER,
    field: "cluster.proxy.extraArgs",
    value: { master: "https://10.0.2.99:6443" },
  },
  {
    title: "an image of CoreDNS that does not exist",
    node: MASTER,
    field: "cluster.coreDNS",
    value: { image: "registry.k8s.io/coredns/coredns:1.14" },
  },
  // https://github.com/flannel-io/flannel/issues/1978
  {
    title: "a public address for flannel that no node has",
    node: MASTER,
    field: "cluster.network.cni",
    value: { name: "flannel", flannel: { extraArgs: ["--iface=eth0", "--public-ip=10.0.2.99"] } },
  },
];

/** Changes that a trial has once kept, or has rolled back only after minutes. */
const ONCE_MISSED: readonly HarmfulChange[] = [
  {
    title: "a default runtime that is not installed",
    node: WORKER,
    field: "machine.files",
    value: containerdSettings(
      `[${RUNTIME}.containerd]`,
      'default_runtime_name = "nvidia"',
      `[${RUNTIME}.containerd.runtimes.nvidia]`,
      'runtime_type = "io.containerd.runc.v2"',
      `[${RUNTIME}.containerd.runtimes.nvidia.options]`,
      'BinaryName = "/usr/local/bin/nvidia-container-runtime"',
    ),
  },
  {
    title: "a name server for pods that does not exist",
    node: WORKER,
    field: "machine.kubelet.clusterDNS",
    value: ["10.96.0.100"],
  },
  {
    title: "an interface for flannel that does not exist",
    cause: /kube-flannel.*exits/,
    node: MASTER,
    field: "cluster.network.cni",
    value: { name: "flannel", flannel: { extraArgs: ["--iface=eth1"] } },
  },
  {
    title: "mirrors on a closed port",
    node: WORKER,
    field: "machine.registries.mirrors",
    value: {
      "registry.k8s.io": { endpoints: [`http://${MASTER}:5999`] },
      "ghcr.io": { endpoints: [`http://${MASTER}:5999`] },
    },
    replaces: true,
  },
  {
    title: "a virtual IP that is the address of a worker",
    node: MASTER,
    field: "machine.network.interfaces",
    value: [
      { interface: "eth0", cidr: `${MASTER}/24`, routes: [DEFAULT_ROUTE], vip: { ip: WORKER } },
    ],
  },
  {
    title: "a static pod on the port of the API server",
    code: "pods.staticExits",
    node: MASTER,
    field: "machine.pods",
    value: [{
      metadata: { name: "api-proxy", namespace: "kube-system" },
      spec: {
        hostNetwork: true,
        volumes: [{ name: "tools", hostPath: { path: "/var/tools" } }],
        containers: [{
          name: "proxy",
          image: IMAGES.pause,
          command: ["/tools/busybox", "httpd", "-f", "-p", "6443"],
          volumeMounts: [{ name: "tools", mountPath: "/tools" }],
        }],
      },
    }],
    prepare: installBusybox,
  },
  {
    title: "an MTU of 150",
    node: WORKER,
    field: "machine.network.interfaces",
    value: [{ interface: "eth0", cidr: `${WORKER}/24`, routes: [DEFAULT_ROUTE], mtu: 150 }],
  },
  {
    title: "a firewall that does not admit the load balancer",
    node: MASTER,
    field: "machine.network.firewall",
    value: {
      ingress: "block",
      rules: [
        allow("tcp", ["2379-2380", "10250", "50000", "50001"]),
        allow("tcp", ["6443"], [`${MASTER}/32`, `${WORKER}/32`]),
        allow("udp", ["4789"]),
      ],
    },
  },
];

async function installBusybox(cluster: ContainerCluster): Promise<void> {
  const busybox = await fetchBusybox(await Deno.makeTempDir({ dir: cluster.user.home }));
  const directory = `${cluster.path(MASTER, "var")}/tools`;
  await Deno.mkdir(directory, { recursive: true });
  await Deno.chmod(directory, 0o755);
  await Deno.copyFile(busybox, `${directory}/busybox`);
}

const KUBELET = "machine.kubelet.extraConfig";
const API_SERVER = "cluster.apiServer.extraArgs";
const CONTROLLERS = "cluster.controllerManager.extraArgs";

/** Mostly settings that are right on other distributions. */
const FOREIGN_SETTINGS: readonly HarmfulChange[] = [
  // https://github.com/kubernetes/kubernetes/issues/103110
  row(WORKER, KUBELET, "the resolv.conf of systemd", {
    resolvConf: "/run/systemd/resolve/resolv.conf",
  }),
  // https://github.com/kubernetes/kubernetes/issues/112801
  row(WORKER, KUBELET, "a kubelet that serves no logs", { enableDebuggingHandlers: false }),
  row(WORKER, "machine.sysctls", "two local ports", {
    "net.ipv4.ip_local_port_range": "60000 60001",
  }),
  {
    ...row(WORKER, KUBELET, "a reservation of all processors", {
      systemReserved: { cpu: `${navigator.hardwareConcurrency}` },
    }),
    cause: /would evict running pods, because they request \d+m of cpu/,
  },
  row(
    WORKER,
    "machine.files",
    "the snapshotter for ZFS",
    containerdSettings('[plugins."io.containerd.cri.v1.images"]', 'snapshotter = "zfs"'),
  ),
  row(
    WORKER,
    "machine.files",
    "Debian's directory of CNI plugins",
    containerdSettings(`[${RUNTIME}.cni]`, 'bin_dirs = ["/usr/lib/cni"]'),
  ),
  row(WORKER, "machine.network.interfaces", "an MTU below that of the pods", [{
    interface: "eth0",
    mtu: 1300,
  }]),
  row(WORKER, "machine.network.firewall", "a firewall without the port of the kubelet", {
    ingress: "block",
    rules: [allow("tcp", ["50000"]), allow("udp", ["4789"])],
  }),
  row(WORKER, "machine.kubelet.extraMounts", "a mount that hides the logs of pods", [{
    source: "/var/lib/logs",
    destination: "/var/log/pods",
    type: "bind",
    options: ["bind", "ro"],
  }]),
  // https://github.com/siderolabs/talos/issues/9609
  row(MASTER, API_SERVER, "an issuer that the tokens of running pods do not have", {
    "service-account-issuer": "https://oidc.corp.example",
    "api-audiences": "vault",
  }),
  row(MASTER, API_SERVER, "host names for kubelets that no name server knows", {
    "kubelet-preferred-address-types": "Hostname",
  }),
  row(MASTER, API_SERVER, "an advertised address that no node has", {
    "advertise-address": "10.0.2.99",
  }),
  row(MASTER, API_SERVER, "an API server without Deployments", {
    "runtime-config": "apps/v1=false",
  }),
  row(MASTER, CONTROLLERS, "a controller manager that gives Services no endpoints", {
    controllers: "*,tokencleaner,-endpointslice-controller",
  }),
  row(MASTER, CONTROLLERS, "a grace period below the heartbeat of nodes", {
    "node-monitor-grace-period": "2s",
  }),
  row(MASTER, API_SERVER, "an API server that gives pods no tokens", {
    "disable-admission-plugins": "ServiceAccount",
  }),
  row(MASTER, "cluster.network.dnsDomain", "another domain for a running cluster", "corp.example"),
  row(MASTER, "cluster.proxy.extraArgs", "a kubeconfig of kubeadm for kube-proxy", {
    kubeconfig: "/var/lib/kube-proxy/kubeconfig.conf",
  }),
  row(MASTER, "cluster.etcd.extraArgs", "a quota for etcd that is meant in gigabytes", {
    "quota-backend-bytes": "8",
  }),
];

/** Flags with which a program exits. The reason has to quote its error. */
const WRONG_FLAGS: readonly HarmfulChange[] = [
  {
    ...row(MASTER, "machine.kubelet.extraArgs", "a missing certificate of the kubelet", {
      "tls-cert-file": "/missing",
      "tls-private-key-file": "/missing",
    }),
    cause: /kubelet.*\/missing/,
  },
  {
    ...row(MASTER, API_SERVER, "a missing file of the API server", {
      "authentication-token-webhook-config-file": "/missing",
    }),
    cause: /kube-apiserver.*\/missing/,
  },
  {
    ...row(MASTER, "cluster.proxy.extraArgs", "a foreign address for the metrics of kube-proxy", {
      "metrics-bind-address": "192.0.2.1:10249",
      "bind-address-hard-fail": "true",
    }),
    cause: /kube-proxy.*192\.0\.2\.1/,
  },
];

export const HARMFUL_CHANGES: readonly HarmfulChange[] = [
  ...ONCE_MISSED,
  ...REPORTED,
  ...FOREIGN_SETTINGS,
  ...WRONG_FLAGS,
];

/**
 * Sends a change, prints the result, and puts the cluster back.
 *
 * @throws {Error} unless the node refuses or rolls back the change, and names its field
 */
export async function runHarmfulChange(
  cluster: ContainerCluster,
  change: HarmfulChange,
): Promise<void> {
  const { title, node, field, prepare } = change;
  await prepare?.(cluster);
  const before = await savedConfig(cluster, node);
  const { result, seconds, reason } = await tryChange(cluster, change);
  const isUndone = (result === "refused" || result === "rolled back") &&
    await savedConfig(cluster, node) === before;
  const isRight = isUndone && reason.includes(field) && reason.includes(change.code ?? "") &&
    (change.cause?.test(reason) ?? true);
  const note = isUndone && !isRight ? `, without naming ${field}` : "";
  const line = report(isRight, title, `${result} after ${seconds} s${note}`, reason);
  if (!isUndone) await forceConfig(cluster, node, before);
  await untilRecovered(cluster);
  assert.ok(isRight, line);
}

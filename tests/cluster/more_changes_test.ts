/** Tests more harmful changes, mostly settings that are right on other distributions. */
// @size long
import { allow, containerdSettings, MASTER, sharedCluster, WORKER } from "./_cases.ts";
import { containerTest } from "./containers.ts";
import { type HarmfulChange, runHarmfulChange, RUNTIME } from "./harmful_changes.ts";
import { row } from "./valid_changes.ts";

const KUBELET = "machine.kubelet.extraConfig";
const API_SERVER = "cluster.apiServer.extraArgs";
const CONTROLLERS = "cluster.controllerManager.extraArgs";

const CHANGES: readonly HarmfulChange[] = [
  // https://github.com/kubernetes/kubernetes/issues/103110
  row(WORKER, KUBELET, "the resolv.conf of systemd", {
    resolvConf: "/run/systemd/resolve/resolv.conf",
  }),
  // https://github.com/kubernetes/kubernetes/issues/112801
  row(WORKER, KUBELET, "a kubelet that serves no logs", { enableDebuggingHandlers: false }),
  row(WORKER, "machine.sysctls", "two local ports", {
    "net.ipv4.ip_local_port_range": "60000 60001",
  }),
  row(WORKER, KUBELET, "a reservation of all processors", {
    systemReserved: { cpu: `${navigator.hardwareConcurrency}` },
  }),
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

const onCluster = sharedCluster();

for (const change of CHANGES) {
  containerTest(
    `the node refuses or undoes ${change.title}`,
    () => onCluster((cluster) => runHarmfulChange(cluster, change)),
    { size: "long" },
  );
}

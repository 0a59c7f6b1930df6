/** Tests `talosctl why` with more failures, mostly caused by other programs and by kubectl. */
// @size long
import { IMAGES } from "$lib/config/mod.ts";
import { MASTER, sharedCluster, WORKER } from "./_cases.ts";
import * as cause from "./_failure_causes.ts";
import { HOST } from "./_why.ts";
import { containerTest } from "./containers.ts";
import { type Failure, runFailure } from "./failures.ts";

const TAINT = "node.cloudprovider.kubernetes.io/uninitialized";
const CALICO = { cniVersion: "1.0.0", name: "calico", plugins: [{ type: "calico" }] };

const FAILURES: readonly Failure[] = [
  // https://github.com/flannel-io/flannel/issues/1348
  {
    title: "the tunnel of flannel is down",
    cause: cause.ip("link set flannel.1 down"),
    says: /flannel\.1/,
    node: WORKER,
  },
  {
    title: "the neighbours of flannel are gone",
    cause: cause.ip("neighbour flush dev flannel.1 nud permanent"),
    says: /restart.* flannel/i,
    node: WORKER,
  },
  {
    title: "another program turns off forwarding",
    cause: cause.write("/proc/sys/net/ipv4/conf/cni0/forwarding", "0", "1"),
    says: /forward/,
    node: WORKER,
  },
  // https://github.com/flannel-io/flannel/issues/1450
  {
    title: "another program removes all rules of nftables",
    cause: cause.flushRules,
    // kube-proxy writes its rules again by itself.
    code: "pods.noEgress",
    says: /flannel.*NAT/,
    node: WORKER,
  },
  {
    title: "a firewall blocks DNS for pods",
    cause: cause.drop(WORKER, "prerouting", "udp dport 53"),
    says: /^(?=.*(DNS|resolve))(?=.*(firewall|port 53))/is,
    node: WORKER,
  },
  {
    title: "a VPN takes the route to the control plane",
    cause: cause.ip(`route add blackhole ${HOST}/32`, `route flush ${HOST}/32`),
    says: /route|gateway/i,
    node: WORKER,
  },
  {
    title: "the CNI plugins are gone",
    cause: cause.hideFiles("/opt/cni/bin"),
    says: /\/opt\/cni\/bin/,
    node: WORKER,
  },
  {
    title: "a removed Calico has left its configuration",
    cause: cause.write("/etc/cni/net.d/05-calico.conflist", JSON.stringify(CALICO)),
    says: /calico/,
    node: WORKER,
  },
  {
    title: "a CNI plugin hangs",
    cause: cause.hangCniPlugin,
    code: "pods.notStarting",
    says: /bin\/hangs does not return/,
    node: WORKER,
  },
  {
    title: "CoreDNS is scaled to zero",
    cause: cause.kubectl(
      "scale deployment/coredns --replicas=0",
      "scale deployment/coredns --replicas=2",
    ),
    says: /^(?=.*coredns)(?=.*(replica|scale|no pod))/is,
  },
  {
    title: "CoreDNS forwards to itself",
    cause: cause.editCorefile(/\/etc\/resolv\.conf/, "127.0.0.1"),
    says: /^(?=.*coredns)(?=.*(loop|log))/is,
  },
  {
    title: "the Service of the cluster's DNS is deleted",
    cause: cause.remove("service/kube-dns"),
    says: /kube-dns|coredns/i,
  },
  {
    title: "kube-proxy has an image that does not exist",
    cause: cause.kubectl(
      `set image daemonset/kube-proxy *=${IMAGES.pause}-none`,
      "rollout undo daemonset/kube-proxy",
    ),
    says: /^(?=.*kube-proxy)(?=.*(image|pull))/is,
  },
  {
    title: "kube-proxy hangs on the worker",
    cause: cause.hang(WORKER, "kube-proxy"),
    says: /kube-proxy/,
    node: WORKER,
  },
  {
    title: "the scheduler hangs",
    cause: cause.hang(MASTER, "kube-scheduler"),
    says: /scheduler/i,
  },
  {
    title: "all nodes wait for a cloud controller",
    code: "node.allTainted",
    cause: cause.kubectl(
      `taint nodes --all ${TAINT}=true:NoSchedule`,
      `taint nodes --all ${TAINT}-`,
    ),
    says: /taint/i,
  },
  {
    title: "the controller of ReplicaSets has lost its rights",
    cause: cause.remove("clusterrolebinding/system:controller:replicaset-controller"),
    says: /controller.?manager|replicaset-controller/i,
  },
  {
    title: "the controller of endpoints has lost its rights",
    code: "pods.noEndpoints",
    cause: cause.remove("clusterrolebinding/system:controller:endpointslice-controller"),
    says: /controller.?manager|endpointslice-controller/i,
  },
  {
    title: "the server of an aggregated API is gone",
    code: "apiserver.apiServiceDown",
    cause: cause.addDeadApiService,
    says: /metrics\.k8s\.io/,
  },
  {
    title: "an admission webhook for Services has no server",
    code: "apiserver.webhookDown",
    cause: cause.deadWebhook("services", "CREATE"),
    says: /services\.policy\.example/,
  },
  {
    title: "an admission webhook for leases has no server",
    cause: cause.deadWebhook("leases", "UPDATE"),
    says: /webhook/,
  },
];

const onCluster = sharedCluster();

for (const failure of FAILURES) {
  containerTest(
    `why names the cause when ${failure.title}`,
    () => onCluster((cluster) => runFailure(cluster, failure)),
    { size: "long" },
  );
}

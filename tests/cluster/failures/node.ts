/** Failures of the programs and the state of one node. */
import { WORKER } from "../_cases.ts";
import * as cause from "./causes.ts";
import { type Failure, STUCK_DRAIN_MS } from "./row.ts";

const CALICO = { cniVersion: "1.0.0", name: "calico", plugins: [{ type: "calico" }] };

export const NODE_FAILURES: readonly Failure[] = [
  // https://github.com/flannel-io/flannel/issues/1434
  {
    title: "the routes of flannel are gone",
    cause: cause.ip("-4 route flush dev flannel.1"),
    node: WORKER,
    repair: "node",
    says: /no route through flannel|lost routes/,
  },
  // https://github.com/kubernetes/kubernetes/issues/70202
  {
    title: "the subnet file of flannel is gone",
    cause: cause.hideFiles("/run/flannel"),
    says: /subnet\.env|flannel/i,
    node: WORKER,
    repair: "node",
  },
  {
    title: "another program turns off forwarding",
    cause: cause.write("/proc/sys/net/ipv4/conf/cni0/forwarding", "0", "1"),
    says: /forward/,
    node: WORKER,
    repair: "command",
  },
  {
    title: "the CNI configuration is gone",
    cause: cause.hideFiles("/etc/cni/net.d"),
    says: /\bcni\b|network.?plugin|pod.?network/i,
    node: WORKER,
    repair: "node",
  },
  // https://github.com/flannel-io/flannel/issues/1348
  {
    title: "the tunnel of flannel is down",
    cause: cause.ip("link set flannel.1 down"),
    says: /flannel\.1/,
    node: WORKER,
    repair: "node",
  },
  {
    title: "the CNI plugins are gone",
    recoveryMs: STUCK_DRAIN_MS,
    cause: cause.hideFiles("/opt/cni/bin"),
    says: /\/opt\/cni\/bin/,
    node: WORKER,
    repair: "command",
  },
  {
    title: "flannel's neighbor entries are gone",
    cause: cause.ip("neighbour flush dev flannel.1 nud permanent"),
    node: WORKER,
    repair: "node",
    says: /entries for (the )?other nodes/,
  },
  // https://github.com/flannel-io/flannel/issues/1450
  {
    title: "another program removes all rules of nftables",
    cause: cause.flushRules,
    // kube-proxy writes its rules again by itself.
    says: /flannel.*NAT/,
    node: WORKER,
    repair: "node",
  },
  {
    title: "a removed Calico has left its configuration",
    recoveryMs: STUCK_DRAIN_MS,
    cause: cause.write("/etc/cni/net.d/05-calico.conflist", JSON.stringify(CALICO)),
    says: /calico/,
    node: WORKER,
    repair: "command",
  },
  {
    title: "kube-proxy hangs on the worker",
    cause: cause.hang(WORKER, "kube-proxy"),
    says: /kube-proxy/,
    node: WORKER,
    repair: "node",
  },
  // https://github.com/inclavare-containers/inclavare-containers/issues/1364
  {
    title: "the pod bridge has an address from another subnet",
    cause: cause.renumberBridge,
    says: /cni0|bridge/i,
    isRepaired: cause.isBridgeRepaired,
    node: WORKER,
    repair: "node",
  },
  {
    title: "a state file of the kubelet is damaged",
    cause: cause.damageKubeletState,
    says: /memory.?manager|checkpoint/i,
    node: WORKER,
    repair: "node",
  },
  {
    title: "a CNI plugin hangs",
    cause: cause.hangCniPlugin,
    code: "pods.notStarting",
    says: /bin\/hangs is hung/,
    node: WORKER,
    repair: "command",
  },
  {
    title: "the kubelet hangs",
    cause: cause.hang(WORKER, "kubelet"),
    says: /\[service\.(hung|restarted)\] kubelet/,
    node: WORKER,
    repair: "node",
  },
  {
    title: "the CRI containerd hangs",
    cause: cause.hang(WORKER, "containerd", "/etc/cri/"),
    says: /^(?=.*\b(cri|containerd)\b)(?=.*restart)/is,
    node: WORKER,
    repair: "command",
  },
  {
    title: "the Node of the worker is deleted",
    cause: cause.deleteWorker,
    says: /deleted|disappeared|missing|not registered|no Node|does not exist/i,
    node: WORKER,
    repair: "command",
    laterAdvice: /addresses from the previous subnet/,
  },
  // https://github.com/k3s-io/k3s/issues/5885
  {
    title: "all addresses for pods have leaked",
    cause: cause.leakPodAddresses,
    says: /no (free )?(IP )?address|still holding \d+ of the node's pod IP addresses/i,
    node: WORKER,
    repair: "node",
    recoveryMs: 420_000,
  },
];

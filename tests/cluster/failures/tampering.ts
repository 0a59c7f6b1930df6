/** Failures after another program or an edit has changed what the pod network and others need. */
import assert from "node:assert/strict";
import { Shop, workload } from "../_shop.ts";
import { HOST } from "../_why.ts";
import { MASTER, WORKER } from "../_cases.ts";
import * as cause from "./causes.ts";
import { type Failure, STUCK_DRAIN_MS } from "./row.ts";

/** Replaces the pods of a DaemonSet after a change, and again after the change is undone. */
function withNewPods(daemonSet: string, change: cause.Cause): cause.Cause {
  return async (cluster, undo) => {
    const { spec } = await cluster.kubectl.get("-n", "kube-system", `daemonset/${daemonSet}`);
    const labels = Object.entries(spec.selector.matchLabels).map((pair) => pair.join("=")).join();
    const replace = async () => void await cause.system(cluster, "delete", "pods", "-l", labels);
    undo.defer(replace);
    await change(cluster, undo);
    await replace();
  };
}

function kill(node: string, program: string): cause.Cause {
  return async (cluster) => {
    const command = new RegExp(`^(\\S*/)?${program} `);
    for (const pid of await cause.findProcesses(cluster, node, command)) Deno.kill(pid, "SIGKILL");
  };
}

const changeFlannelNetwork: cause.Cause = async (cluster, undo) => {
  const path = "jsonpath={.spec.template.spec.volumes[*].configMap.name}";
  const map = `configmap/${await cause.system(
    cluster,
    "get",
    "daemonset/kube-flannel",
    "-o",
    path,
  )}`;
  const before = (await cluster.kubectl.get("-n", "kube-system", map)).data["net-conf.json"];
  assert.match(before, /10\.244\./);
  const set = async (text: string) => {
    const patch = JSON.stringify({ data: { "net-conf.json": text } });
    await cause.system(cluster, "patch", map, "--type=merge", "-p", patch);
  };
  await set(before.replace("10.244.", "10.224."));
  undo.defer(() => set(before));
};

const announceWrongAddress: cause.Cause = (cluster, undo) => {
  const { name } = cluster.node(WORKER);
  const annotate = `annotate node ${name} flannel.alpha.coreos.com/public-ip-overwrite`;
  return cause.kubectl(`${annotate}=10.0.2.98`, `${annotate}-`)(cluster, undo);
};

const hideContainerdSocket: cause.Cause = async (cluster, undo) => {
  const path = "/run/containerd/containerd.sock";
  await cluster.evaluate(WORKER, `Deno.renameSync("${path}", "${path}.off")`);
  // containerd has a new socket if it was restarted.
  const back = `try { Deno.statSync("${path}") }
    catch { Deno.renameSync("${path}.off", "${path}") }`;
  undo.defer(async () => void await cluster.evaluate(WORKER, back));
};

const damageBridgePlugin: cause.Cause = async (cluster, undo) => {
  const path = "/opt/cni/bin/bridge";
  const onWorker = async (script: string) => void await cluster.evaluate(WORKER, script);
  await onWorker(`Deno.renameSync("${path}", "${path}.off")`);
  undo.defer(() => onWorker(`Deno.renameSync("${path}.off", "${path}")`));
  await onWorker(`Deno.writeTextFileSync("${path}", "#!/lib/missing-loader\\n", { mode: 0o755 })`);
};

const raiseCniVersion: cause.Cause = async (cluster, undo) => {
  const print = (value: string) => cluster.evaluate(WORKER, `console.log(${value})`);
  const name = await print('[...Deno.readDirSync("/etc/cni/net.d")][0].name');
  const path = `/etc/cni/net.d/${name}`;
  const before = await print(`Deno.readTextFileSync("${path}")`);
  const changed = JSON.stringify({ ...JSON.parse(before), cniVersion: "1.9.0" });
  await cause.write(path, changed, before)(cluster, undo);
};

/** Starts a pod that takes the port of the scheduler as soon as it is free. */
const awaitSchedulerPort: cause.Cause = async (cluster, undo) => {
  const exporter = workload("exporter", {
    script: "while :; do httpd -f -p 127.0.0.1:10259 2>/dev/null; usleep 100000; done",
    pod: { hostNetwork: true, nodeName: cluster.node(MASTER).name },
  });
  await cause.create(exporter)(cluster, undo);
  await new Shop(cluster).untilReady([exporter]);
};

export const TAMPERING_FAILURES: readonly Failure[] = [
  // https://github.com/flannel-io/flannel/issues/1983
  // flannel exits on every node.
  {
    title: "flannel's network does not contain the nodes' subnets",
    cause: withNewPods("kube-flannel", changeFlannelNetwork),
    place: /flannel/,
    says: /10\.224\.0\.0|contain.*PodCIDR|net-conf/i,
    repair: "command",
  },
  // https://github.com/kubernetes/kubernetes/issues/21613
  // Answers from a Service's pod on the same node are not translated back.
  {
    title: "bridged packets bypass the packet filter",
    cause: cause.write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0", "1"),
    place: /10\.0\.2\.16|worker-1/,
    says: /bridge-nf-call|br_netfilter/,
    node: WORKER,
    repair: "command",
  },
  // https://github.com/k3s-io/k3s/issues/1824
  // The other nodes send their VXLAN packets to an address that they cannot reach.
  {
    title: "flannel announces the wrong address for the worker",
    cause: withNewPods("kube-flannel", announceWrongAddress),
    place: /10\.0\.2\.16|worker-1/,
    says: /public-ip|10\.0\.2\.98/,
    node: WORKER,
    repair: "command",
  },
  // https://github.com/kubernetes/kubernetes/issues/45359
  // Its old rules stay, but new Services and endpoints get none.
  {
    title: "kube-proxy has lost its permissions",
    cause: withNewPods("kube-proxy", cause.remove("clusterrole/system:node-proxier")),
    place: /kube-proxy/,
    says: /forbidden|node-proxier|RBAC/i,
    repair: "command",
  },
  // https://github.com/coreos/bugs/issues/1726
  // containerd runs, but the restarted kubelet cannot connect to it.
  {
    title: "the socket of containerd is gone",
    cause: cause.inTurn(hideContainerdSocket, kill(WORKER, "kubelet")),
    place: /10\.0\.2\.16|worker-1/,
    says: /containerd\.sock|service cri restart/,
    node: WORKER,
    repair: "command",
  },
  // https://github.com/kubernetes/kubernetes/issues/23011
  // The file exists, but its loader does not.
  {
    title: "a CNI plugin cannot be executed",
    recoveryMs: STUCK_DRAIN_MS,
    cause: damageBridgePlugin,
    place: /10\.0\.2\.16|worker-1/,
    says: /bin\/bridge/,
    node: WORKER,
    repair: "command",
  },
  // https://github.com/kubernetes/website/pull/34204
  // The plugins refuse every new sandbox.
  {
    title: "the CNI configuration is newer than the plugins",
    recoveryMs: STUCK_DRAIN_MS,
    cause: raiseCniVersion,
    place: /10\.0\.2\.16|worker-1/,
    // The error of the plugin does not name the version, so `why` knows only the directory.
    says: /Network plugin returns error.*\/etc\/cni/,
    node: WORKER,
    repair: "command",
  },
  // https://github.com/tailscale/tailscale/issues/14706
  // The main table is intact, but another table comes first.
  {
    title: "a VPN's routing rule captures pod traffic",
    cause: cause.inTurn(
      cause.ip(`route add 10.244.0.0/16 via ${HOST} table 52`, "route flush table 52"),
      cause.ip("rule add priority 5270 lookup 52", "rule delete priority 5270"),
    ),
    place: /10\.0\.2\.16|worker-1/,
    says: /table 52|(routing|ip) rule|rout.*(eth0|10\.0\.2\.2\b)/i,
    node: WORKER,
    repair: "outside",
  },
  // https://github.com/siderolabs/talos/issues/6824
  // CoreDNS is ready and answers, but knows no Service.
  {
    title: "the Corefile lacks the domain of the cluster",
    cause: cause.editCorefile(/kubernetes cluster\.local/, "kubernetes"),
    place: /coredns|kube-dns/i,
    says: /Corefile|config.?map|(serve|know|zone|domain).*cluster\.local/i,
    edit: "s/kubernetes in-addr/kubernetes cluster.local in-addr/",
    repair: "command",
  },
  // https://github.com/kubernetes/kubernetes/issues/18495
  // The scheduler exits at each start.
  {
    title: "a pod has taken the port of the scheduler",
    cause: cause.inTurn(awaitSchedulerPort, kill(MASTER, "kube-scheduler")),
    place: /scheduler/,
    says: /already in use/,
    edit: "s/10259/10260/",
    node: MASTER,
    repair: "command",
  },
];

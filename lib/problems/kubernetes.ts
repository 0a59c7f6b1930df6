import { REDUCE_LOAD } from "./advice_kubernetes.ts";
import { UNRELATED_TO_POD_NETWORK } from "./fields.ts";
import type { ProblemTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

const NO_ENDPOINT = ["trustd.unreachable", "etcd.notBootstrapped", "etcd.dataLost"] as const;

/** Problems of the static pods, of the way to the API server, and of the Node. */
export const KUBERNETES_PROBLEMS = {
  "pod.exited": {
    summary: "A control plane component keeps exiting",
    remedy: "fix the component's settings in the cluster section of the machine configuration",
    failsTrial: true,
    isConfigurable: true,
  },
  "pod.outOfMemory": {
    summary: "A control plane component is running out of memory",
    remedy: "raise resources.limits.memory if the configuration sets it for this component; " +
      "otherwise give the machine more memory",
    isConfigurable: true,
  },
  "pod.noContainer": {
    summary: "A control plane component is not starting",
    remedy: ["see ", talosctl("logs kubelet")],
    isSymptom: true,
  },
  "apiserver.notReady": {
    summary: "The API server on this node is not ready",
    remedy: [
      "find the API server's container with ",
      talosctl("containers -k"),
      ", then read its log with ",
      talosctl("logs -k CONTAINER"),
    ],
    explains: [
      "pod.restarting",
      "manifest.applyFailed",
      "controller.failing",
      "cluster:endpoint.unreachable",
    ],
    graceMs: 120_000,
    isSymptom: true,
  },
  "apiserver.overloaded": {
    summary: "A single account is overloading the API server on this node",
    remedy: REDUCE_LOAD,
    explains: ["apiserver.notReady"],
  },
  "pod.restarting": {
    summary: "A control plane component is restarting",
    remedy: ["check etcd and the API server with ", talosctl("health", "none")],
    graceMs: 90_000,
    isSymptom: true,
  },
  "endpoint.unknownHost": {
    summary: "The cluster endpoint's hostname cannot be resolved",
    remedy: "check cluster.controlPlane.endpoint and machine.network.nameservers",
    explains: [...NO_ENDPOINT],
    graceMs: 45_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "endpoint.unreachable": {
    summary: "No API server is responding at the cluster endpoint",
    remedy: "check that the control plane is running and that cluster.controlPlane.endpoint is " +
      "correct",
    explains: [...NO_ENDPOINT],
    graceMs: 45_000,
    failsTrial: true,
    isConfigurable: true,
    followsControlPlaneOutage: true,
  },
  "endpoint.wrongName": {
    summary: "The API server's certificate is not valid for the cluster endpoint",
    remedy: "add the host from cluster.controlPlane.endpoint to cluster.apiServer.certSANs on " +
      "the control plane nodes, or fix this node's endpoint",
    isConfigurable: true,
    explains: [...NO_ENDPOINT],
    graceMs: 45_000,
    failsTrial: true,
  },
  "endpoint.untrusted": {
    summary: "The cluster endpoint belongs to another cluster",
    remedy: "set cluster.ca and cluster.controlPlane.endpoint to the values that the control " +
      "plane nodes use",
    explains: [...NO_ENDPOINT],
    graceMs: 30_000,
    failsTrial: true,
    isConfigurable: true,
  },
  // A new cluster creates the token after its API server has started.
  "kubelet.tokenRejected": {
    summary: "The API server is rejecting cluster.token",
    remedy: "set cluster.token to the value that the control plane nodes use",
    graceMs: 60_000,
    isConfigurable: true,
  },
  "kubelet.notApproved": {
    summary: "The kubelet's certificate request has not been approved",
    remedy: [
      talosctl("logs machined", "controlPlane"),
      " shows whether the request was refused; if two machines share this name, change " +
      "machine.network.hostname on one of them; if you replaced a machine, delete its old Node object",
    ],
    graceMs: 60_000,
  },
  "kubelet.certificateRejected": {
    summary: "The API server is rejecting the kubelet's certificate",
    remedy: "check that cluster.ca is the same as on the control plane nodes, and check the " +
      "nodes' clocks",
    graceMs: 45_000,
  },
  "node.notRegistered": {
    summary: "The node is not registered in Kubernetes",
    remedy: ["the kubelet only registers at startup: run ", talosctl("service kubelet restart")],
    graceMs: 60_000,
  },
  "manifest.fetchFailed": {
    summary: "A manifest cannot be fetched or read",
    remedy: "check the manifest's URL and contents in cluster.extraManifests, " +
      "cluster.inlineManifests, cluster.network.cni or cluster.externalCloudProvider",
    explains: ["cluster:node.noPodNetwork"],
    graceMs: 30_000,
    isConfigurable: true,
    callsRemoteHost: true,
  },
  "manifest.applyFailed": {
    summary: "A manifest cannot be applied",
    remedy: [
      "fix the manifest or whatever is rejecting it; list your manifests with ",
      talosctl("get manifests --namespace extras"),
    ],
    explains: ["cluster:node.noPodNetwork"],
    graceMs: 120_000,
    isConfigurable: true,
  },
  "addon.missing": {
    summary: "An add-on was deleted and cannot be recreated",
    remedy: "remove whatever is rejecting the add-on, such as an admission webhook or a quota",
    graceMs: 30_000,
    isClusterWide: true,
  },
  "addon.failing": {
    summary: "An add-on's pods keep failing",
    remedy: ["see ", kubectl("-n kube-system get pods -o wide")],
    graceMs: 60_000,
  },
  // The pods of an add-on are replaced after each edit.
  "addon.edited": {
    summary: "An add-on stopped working after it was edited",
    remedy: "undo the edit",
    graceMs: 30_000,
    isClusterWide: true,
  },
  // A new cluster pulls the images first.
  "addon.notReady": {
    summary: "An add-on has no ready pods",
    remedy: ["see ", kubectl("-n kube-system get daemonsets,deployments,pods -o wide")],
    graceMs: 300_000,
    isSymptom: true,
    isClusterWide: true,
  },
  "addon.recreated": {
    summary: "The node recreated a deleted add-on",
    remedy: "to remove the add-on, first disable it in every control plane node's configuration",
    isMinor: true,
    isHistory: true,
    causedByFields: [],
  },
  "kubernetes.apiAccessFailed": {
    summary: "Pods cannot get a talosconfig",
    remedy: "check the API server and anything that could reject the request, such as an " +
      "admission webhook",
    graceMs: 120_000,
    isMinor: true,
  },
  "kubernetes.namespaceStuck": {
    summary: "A namespace is stuck terminating",
    remedy: "repair the API, webhook or operator that is blocking the deletion",
    isProbed: true,
    isMinor: true,
    isClusterWide: true,
  },
  "node.noPodNetwork": {
    summary: "The node has no pod network",
    remedy: ["install a CNI plugin, or check its pods with ", kubectl("get pods -A -o wide")],
    explains: ["addon.notReady/coredns"],
    graceMs: 90_000,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "node.removed": {
    summary: "The node was deleted from Kubernetes and is unreachable",
    remedy: "if you still need the node, check its power and network connection; otherwise this " +
      "notice goes away in an hour",
    isMinor: true,
    reportedBy: "talosctl",
    isNodeLocal: true,
  },
  "node.allCordoned": {
    summary: "Every node that can run workloads is cordoned",
    remedy: ["unless the node is being upgraded or rebooted, run ", kubectl("uncordon {subject}")],
    reportedBy: "talosctl",
    blocksScheduling: true,
  },
  "node.allTainted": {
    summary: "Every node is tainted, so only pods with a matching toleration can run",
    remedy: ["if that is not intended, check the taints with ", kubectl("describe node {subject}")],
    isMinor: true,
    reportedBy: "talosctl",
    blocksScheduling: true,
  },
  "node.cordoned": {
    summary: "The node is cordoned",
    remedy: ["once maintenance on the node is finished, run ", kubectl("uncordon {subject}")],
    isMinor: true,
    reportedBy: "talosctl",
  },
  "node.changeRefused": {
    summary: "The node is not allowed to change a label, annotation or taint",
    remedy: "if this change is in your configuration, make it with kubectl as an administrator; " +
      "labels and taints control which pods the node receives",
    graceMs: 15_000,
    isMinor: true,
  },
  "node.pressure": {
    summary: "The node is low on resources, so pods are being evicted",
    remedy: ["run ", talosctl("processes"), " to see each process's thread count and memory usage"],
    isNodeLocal: true,
  },
  "node.talosNotReady": {
    summary: "A Talos node is not ready in Kubernetes",
    remedy: "use Talos' own talosctl to check the kubelet service and its log on that node",
    reportedBy: "talosctl",
    isSymptom: true,
    blocksScheduling: true,
  },
  "node.notReady": {
    summary: "Kubernetes reports that the node is not ready",
    remedy: ["see ", talosctl("logs kubelet")],
    graceMs: 60_000,
    isSymptom: true,
    blocksScheduling: true,
  },
} as const satisfies ProblemTable;

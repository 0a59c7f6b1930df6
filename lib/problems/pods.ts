import { UNRELATED_TO_POD_NETWORK } from "./fields.ts";
import type { ProblemTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

const CONTROLLERS_REMEDY = [
  "see ",
  kubectl("-n kube-system logs -l k8s-app=kube-controller-manager"),
  ", and check cluster.controllerManager; if the API server has just restarted, wait two minutes " +
  "first",
];

/** Why the failure of a probe does not count, as the end of "Not checked: …". */
export const SKIP_REASONS = {
  policy: "the probe fails, but a NetworkPolicy applies to that traffic",
  unknownPolicies:
    "the probe fails, but the node cannot check whether a NetworkPolicy is blocking the traffic",
  neverWorked: "the probe fails, but it has never passed on that node",
  onlyPods: "the probe fails only from pods, which may be due to a CNI network policy",
} as const;

export type SkipReason = keyof typeof SKIP_REASONS;

/** What the probes of a node find: something that the pods of users need does not work. */
export const POD_PROBLEMS = {
  "pods.notStarting": {
    summary: "New pods are not starting on this node",
    remedy: [
      "see ",
      talosctl("logs kubelet"),
      ", and check the containerd settings in " +
      "machine.files",
    ],
    isProbed: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.noRoom": {
    summary: "The kubelet is rejecting or evicting pods",
    remedy: "check the limits and resource reservations in machine.kubelet",
    isProbed: true,
    isConfigurable: true,
  },
  "pods.noNetwork": {
    summary: "Pods on this node cannot reach other nodes",
    // A node sees only its own end of the tunnel, so it cannot tell these two causes apart.
    remedy: "check that flannel is ready on the other nodes; if it is, open UDP port 4789 " +
      "between the nodes, in both directions",
    explains: ["pods.noDns", "pods.noService", "pods.noEgress", "cluster:pods.notAdmitted"],
    isProbed: true,
    followsWorkerProblem: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.transportBlocked": {
    summary: "Pods on different nodes can ping each other, but TCP or UDP is dropped",
    remedy: "checksum offload often causes this on virtual machines: set the " +
      "tx-checksum-ip-generic feature to false for the affected node's NIC in " +
      "machine.network.ethernet; if that doesn't help, look for a packet filter on that node",
    explains: ["pods.noDns", "cluster:pods.notAdmitted"],
    isProbed: true,
    probes: ["transport"],
    // Which nodes can see it depends on where CoreDNS runs.
    isSeenIntermittently: true,
    followsWorkerProblem: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.unreachable": {
    summary: "Running pods on this node have lost network connectivity",
    remedy: "check this node's network interfaces and packet filter rules",
    explains: ["cluster:pods.noDns", "cluster:pods.notAdmitted"],
    isProbed: true,
    isNodeLocal: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  // It is minor, because the pods work, and no later change of the node should wait for it.
  "pods.policiesNotEnforced": {
    summary: "This node does not enforce NetworkPolicies",
    remedy: [
      "see ",
      kubectl("-n kube-system logs -l k8s-app=kube-network-policies"),
      "; if the " +
      "node runs in a container, the host kernel must support nft_queue",
    ],
    graceMs: 90_000,
    isMinor: true,
    isNodeLocal: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.policiesIgnored": {
    summary: "The cluster has NetworkPolicies, but nothing enforces them",
    remedy: [
      "review them with ",
      kubectl("get networkpolicies -A"),
      ", then set cluster.network.cni to {name: flannel, flannel: {kubeNetworkPoliciesEnabled: " +
      "true}} on the control plane nodes; nodes in containers also need nft_queue in the host kernel",
    ],
    isProbed: true,
    isMinor: true,
    isClusterWide: true,
    reportedBy: "controlPlane",
    causedByFields: ["cluster.network.cni"],
  },
  // It is minor and explains nothing, because a measurement must never decide a rollout.
  "pods.packetLoss": {
    summary: "There is packet loss or high latency between nodes",
    remedy: "check the links, switches and packet filters between these nodes",
    isProbed: true,
    isMinor: true,
    isSymptom: true,
    followsWorkerProblem: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.smallMtu": {
    summary: "Large packets between pods are being dropped",
    remedy: "use the same MTU on all links between the nodes, or set mtu in " +
      "machine.network.interfaces to the smallest MTU on the path",
    isProbed: true,
    isConfigurable: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.noService": {
    summary: "Pods on this node cannot connect to a Service",
    remedy: [
      "check kube-proxy or its replacement with ",
      kubectl("-n kube-system get pods -o wide"),
    ],
    explains: ["pods.noDns", "pods.staleServices"],
    isProbed: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.noEgress": {
    summary: "Pods on this node cannot reach hosts outside the cluster",
    remedy: [
      "remove the software that is dropping forwarded packets or changing the NAT rules, " +
      "then ",
      "run ",
      talosctl("reboot"),
    ],
    isProbed: true,
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  // kube-proxy reconnects slowly after a restart of the API server.
  "pods.staleServices": {
    summary: "Changes to Services are not taking effect on this node",
    remedy: [
      "see ",
      kubectl("-n kube-system logs -l k8s-app=kube-proxy"),
      ", and check cluster.proxy",
    ],
    graceMs: 30_000,
    isProbed: true,
    probes: ["newService"],
    unrelatedFields: UNRELATED_TO_POD_NETWORK,
  },
  "pods.noDns": {
    summary: "Pods on this node cannot resolve cluster DNS names",
    remedy: ["see ", kubectl("-n kube-system logs -l k8s-app=kube-dns")],
    isProbed: true,
    followsWorkerProblem: true,
  },
  "pods.notAdmitted": {
    summary: "The API server is rejecting new pods or Services",
    remedy: [
      "repair the admission webhook; list all webhooks with ",
      kubectl("get mutatingwebhookconfigurations,validatingwebhookconfigurations"),
    ],
    isProbed: true,
    reportedBy: "controlPlane",
    followsWorkerProblem: true,
    blocksScheduling: true,
    probes: ["admission"],
  },
  // Another control plane takes over after 15 seconds.
  "pods.notCreated": {
    summary: "kube-controller-manager is not creating pods",
    remedy: CONTROLLERS_REMEDY,
    explains: ["pods.noEndpoints"],
    graceMs: 20_000,
    isProbed: true,
    reportedBy: "controlPlane",
    blocksScheduling: true,
    probes: ["scheduling"],
  },
  "pods.noEndpoints": {
    summary: "kube-controller-manager is not updating Service endpoints",
    remedy: CONTROLLERS_REMEDY,
    graceMs: 20_000,
    isProbed: true,
    reportedBy: "controlPlane",
    probes: ["endpointSlices"],
  },
  "pods.notScheduled": {
    summary: "kube-scheduler is not assigning pods to nodes",
    remedy: [
      "see ",
      kubectl("-n kube-system logs -l k8s-app=kube-scheduler"),
      ", and check cluster.scheduler",
    ],
    graceMs: 20_000,
    isProbed: true,
    reportedBy: "controlPlane",
    blocksScheduling: true,
    probes: ["scheduling"],
  },
  "kubelet.unreachable": {
    summary: "The API server cannot access a kubelet, so kubectl logs and exec fail",
    remedy: "allow the control plane nodes to reach TCP port 10250 on {subject}, and check that " +
      "node's machine.kubelet",
    isProbed: true,
    reportedBy: "controlPlane",
    followsWorkerProblem: true,
    probes: ["kubelet"],
  },
  // These two are normal while an add-on is installed.
  "apiserver.webhookDown": {
    summary: "An admission webhook is down, so the requests that it checks are rejected",
    remedy: "start the webhook server, or set the webhook's failurePolicy to Ignore",
    isProbed: true,
    isMinor: true,
    isClusterWide: true,
  },
  "apiserver.apiServiceDown": {
    summary: "An aggregated API is unavailable, so namespaces cannot be deleted",
    remedy: [
      "start the server behind this APIService; if you uninstalled that server, run ",
      kubectl("delete apiservice {subject}"),
    ],
    isProbed: true,
    isMinor: true,
    isClusterWide: true,
  },
  "pods.staticExits": {
    summary: "A configured static pod keeps exiting",
    remedy: "fix or remove the pod in machine.pods",
    isProbed: true,
    isMinor: true,
    isConfigurable: true,
  },
  // talosctl finds these two in the workloads that a control plane lists.
  "workload.failsOnNode": {
    summary: "Pods fail only on this node",
    remedy: "check whether this node is missing something that the pod needs",
  },
  "workload.failing": {
    summary: "A workload or another Kubernetes object is failing",
    remedy: "see the object's events, and the logs of its pods",
    isMinor: true,
  },
} as const satisfies ProblemTable;

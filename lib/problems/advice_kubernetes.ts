import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** For an overloaded API server, whether it is still ready or not. */
export const REDUCE_LOAD =
  "stop or slow down the client that uses this account, or throttle it with a FlowSchema";

/** Advice about the programs of the control plane, add-ons and Nodes. */
export const KUBERNETES_ADVICE = {
  "program.seeLog": {
    text: ["see ", talosctl("logs -k {container}")],
    args: { container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "program.correctFlag": {
    text: ['fix "{flag}" in {field}; see ', talosctl("logs -k {container}")],
    args: { flag: "word", field: "word", container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "program.restart": {
    text: ["run ", talosctl("restart -k {container}")],
    args: { container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "program.findCause": {
    text: [
      "see ",
      talosctl("logs -k {container}"),
      ", and check {field}; if the API server has just restarted, wait two minutes first",
    ],
    args: { container: "ownContainer", field: "word" },
    givenBy: "controlPlane",
    isCauseUnknown: true,
  },
  "program.checkLeader": {
    text: ["see ", talosctl("logs -k {container}", "namedNode"), ", and check {field} on {node}"],
    args: { node: "name", container: "object", field: "word" },
    givenBy: "controlPlane",
  },
  "program.findLeader": {
    text: [
      "find the leader with ",
      kubectl("-n kube-system get lease {program}"),
      ", and check {field} on that node",
    ],
    args: { program: "name", field: "word" },
    givenBy: "controlPlane",
    isCauseUnknown: true,
  },
  "port.takenByPod": {
    text: "pod {pod} is using port {port}; move that pod to a different port",
    args: { pod: "object", port: "number" },
    givenBy: "controlPlane",
  },
  "port.takenByWorkload": {
    text: [
      "pod {pod} is using port {port}; move that pod to a different port with ",
      kubectl("-n {namespace} edit {workload}"),
    ],
    args: { pod: "object", port: "number", namespace: "name", workload: "object" },
    givenBy: "controlPlane",
  },
  "apiserver.restoreRoles": {
    text: [
      "restart the API server, which restores the default RBAC roles at startup: run ",
      talosctl("restart -k {container}"),
    ],
    args: { container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "apiserver.checkEtcd": {
    text: ["check whether etcd is slow or failing: see ", talosctl("logs etcd")],
    givenBy: "controlPlane",
  },
  "apiserver.reduceLoad": {
    text: REDUCE_LOAD,
    givenBy: "controlPlane",
  },
  "apiserver.checkAdmission": {
    text: "check the admission plugins in cluster.apiServer",
    givenBy: "controlPlane",
  },
  "apiserver.correctAddress": {
    text: "fix advertise-address in cluster.apiServer.extraArgs",
    givenBy: "controlPlane",
  },
  "webhook.ignoreFailures": {
    text: [
      "start the webhook server; to let requests bypass the webhook in the meantime, run ",
      kubectl(
        "patch {kind} {configuration} -p 'webhooks: [{name: {webhook}, failurePolicy: Ignore}]'",
      ),
    ],
    args: { kind: "name", configuration: "name", webhook: "name" },
    givenBy: "controlPlane",
  },
  "namespace.removeFinalizer": {
    text: [
      "wait for the operator that owns the finalizer, or start it; if the operator was ",
      "uninstalled, skip its cleanup by removing the finalizer with ",
      kubectl("-n {namespace} edit {kinds}"),
    ],
    args: { namespace: "name", kinds: "kinds" },
    givenBy: "controlPlane",
  },
  "kubelet.checkConfig": {
    text: "check machine.kubelet on {node}",
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "kubelet.signCertificate": {
    text: [
      "check machine.kubelet on {node}: the kubelet's serving certificate must be issued by the " +
      "cluster; ",
      'if that node runs Talos, set rotate-server-certificates: "true" in ',
      "machine.kubelet.extraArgs; list pending requests with ",
      kubectl("get csr"),
      ", and manually approve any from Talos control plane nodes",
    ],
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "kubelet.lowerThreshold": {
    text: "lower this eviction threshold in machine.kubelet; with the default thresholds, no " +
      "pods would be evicted",
    givenBy: "anyNode",
  },
  "node.findDiskUse": {
    text: ["run ", talosctl("usage /var"), " to see what is using the space"],
    givenBy: "anyNode",
  },
  "node.findMemoryUse": {
    text: ["run ", talosctl("stats -k"), " to see each container's memory usage"],
    givenBy: "anyNode",
  },
  "kubelet.rejoin": {
    text: [
      talosctl("logs machined", "controlPlane"),
      " shows whether the request was refused; if two machines share this name, change " +
      "machine.network.hostname on one of them; if the machine was replaced or lost its key, run ",
      kubectl("delete node {node}"),
    ],
    args: { node: "ownNode" },
    givenBy: "anyNode",
  },
  // Any other label, or the removal of a taint, can bring a worker the pods of others.
  "node.labelAsWorker": {
    text: [
      "run ",
      kubectl("label node {node} --overwrite node-role.kubernetes.io/worker="),
      " as an administrator",
    ],
    args: { node: "ownNode" },
    givenBy: "anyNode",
  },
  "node.changeAsAdministrator": {
    text: ["run ", kubectl("{verb} node {node} {change}"), " as an administrator"],
    args: { verb: "metadataVerb", node: "name", change: "metadataChange" },
    givenBy: "controlPlane",
  },
  "node.resolveConflict": {
    text: [
      "remove that key from the machine configuration, or run ",
      kubectl("{verb} node {node} {change}"),
    ],
    args: { verb: "metadataVerb", node: "name", change: "metadataChange" },
    givenBy: "controlPlane",
  },
  "addon.disable": {
    text: 'to remove the add-on, first set "{setting}: {value}" in {field} on every control ' +
      "plane node",
    args: { setting: "word", value: "word", field: "word" },
    givenBy: "controlPlane",
  },
  "addon.describePod": {
    text: ["see ", kubectl("-n kube-system describe pod {pod}"), ", and check {field}"],
    args: { pod: "name", field: "word" },
    givenBy: "controlPlane",
  },
  "addon.scaleUp": {
    text: ["run ", kubectl("-n kube-system scale {object} --replicas={replicas}")],
    args: { object: "object", replicas: "number" },
    givenBy: "controlPlane",
  },
  "addon.undoRollout": {
    text: ["to undo the edit, run ", kubectl("-n kube-system rollout undo {object}")],
    args: { object: "object" },
    givenBy: "controlPlane",
  },
  "addon.recreate": {
    text: [
      "fix the object, or let the node recreate the original: save your version with ",
      kubectl("-n kube-system get {object} -o yaml > edited.yaml"),
      ", then run ",
      kubectl("-n kube-system delete {object}"),
    ],
    args: { object: "object" },
    givenBy: "controlPlane",
  },
  "addon.recreateClusterWide": {
    text: [
      "fix the object, or let the node recreate the original: save your version with ",
      kubectl("get {object} -o yaml > edited.yaml"),
      ", then run ",
      kubectl("delete {object}"),
    ],
    args: { object: "object" },
    givenBy: "controlPlane",
  },
} as const satisfies AdviceTable;

import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** For an overloaded API server, whether it is still ready or not. */
export const REDUCE_LOAD =
  "stop or slow down the program that uses this account, or limit it with a FlowSchema";

/** Advice about the programs of the control plane, add-ons and Nodes. */
export const KUBERNETES_ADVICE = {
  "program.seeLog": {
    text: ["see ", talosctl("logs -k {container}")],
    args: { container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "program.correctFlag": {
    text: ['correct "{flag}" in {field}; see ', talosctl("logs -k {container}")],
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
      ", and check {field}; after a restart of the API server, first wait two minutes",
    ],
    args: { container: "ownContainer", field: "word" },
    givenBy: "controlPlane",
    isCauseUnknown: true,
  },
  "port.takenByPod": {
    text: "the pod {pod} has port {port}, and needs another one",
    args: { pod: "object", port: "number" },
    givenBy: "controlPlane",
  },
  "port.takenByWorkload": {
    text: [
      "the pod {pod} has port {port}, and needs another one: run ",
      kubectl("-n {namespace} edit {workload}"),
    ],
    args: { pod: "object", port: "number", namespace: "name", workload: "object" },
    givenBy: "controlPlane",
  },
  "apiserver.restoreRoles": {
    text: [
      "an API server restores the default roles when it starts: run ",
      talosctl("restart -k {container}"),
    ],
    args: { container: "ownContainer" },
    givenBy: "controlPlane",
  },
  "apiserver.checkEtcd": {
    text: ["etcd does not answer it in time: see ", talosctl("logs etcd")],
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
    text: "correct advertise-address in cluster.apiServer.extraArgs",
    givenBy: "controlPlane",
  },
  "webhook.ignoreFailures": {
    text: [
      "start its server; to admit requests without its checks until then, run ",
      kubectl(
        "patch {kind} {configuration} -p 'webhooks: [{name: {webhook}, failurePolicy: " +
          "Ignore}]'",
      ),
    ],
    args: { kind: "name", configuration: "name", webhook: "name" },
    givenBy: "controlPlane",
  },
  "namespace.removeFinalizer": {
    text: [
      "wait for the operator that owns the finalizer, or start it; if it is gone for good, ",
      "skip its cleanup by removing the finalizer with ",
      kubectl("-n {namespace} edit {kinds}"),
    ],
    args: { namespace: "name", kinds: "kinds" },
    givenBy: "controlPlane",
  },
  "kubelet.checkConfig": {
    text: "check machine.kubelet of {node}",
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "kubelet.signCertificate": {
    text: [
      "check machine.kubelet of {node}, whose serving certificate must come from the cluster; if ",
      'it runs Talos, set rotate-server-certificates: "true" in machine.kubelet.extraArgs; ',
      kubectl("get csr"),
      " lists pending requests, and you must approve a Talos control plane's yourself",
    ],
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "kubelet.lowerThreshold": {
    text: "the default thresholds would evict no pod: lower this one in machine.kubelet",
    givenBy: "anyNode",
  },
  "node.findDiskUse": {
    text: [talosctl("usage /var"), " shows what needs the space"],
    givenBy: "anyNode",
  },
  "node.findMemoryUse": {
    text: [talosctl("stats -k"), " shows the memory of each container"],
    givenBy: "anyNode",
  },
  "kubelet.rejoin": {
    text: [
      talosctl("logs machined", "controlPlane"),
      " shows the reason; if two machines have this name, give one another ",
      "machine.network.hostname; if its machine was replaced or has lost its key, run ",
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
    text: ["remove it from the configuration, or run ", kubectl("{verb} node {node} {change}")],
    args: { verb: "metadataVerb", node: "name", change: "metadataChange" },
    givenBy: "controlPlane",
  },
  "addon.disable": {
    text: 'to remove it, first set "{setting}: {value}" in {field} of each control plane',
    args: { setting: "word", value: "word", field: "word" },
    givenBy: "controlPlane",
  },
  "addon.describePod": {
    text: ["see ", kubectl("-n kube-system describe pod {pod}"), ", and check {field}"],
    args: { pod: "name", field: "word" },
    givenBy: "controlPlane",
  },
  "addon.freePort": {
    text: "remove the pod that uses this port on that node",
    givenBy: "controlPlane",
  },
  "addon.clearLinks": {
    text: [
      "remove the pod or the old pod network that uses this port on that node; to clear the ",
      "links that it has left, run ",
      talosctl("reboot", "namedNode"),
    ],
    args: { node: "name" },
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
      "correct it, or let the node create the original again: save yours with ",
      kubectl("-n kube-system get {object} -o yaml > edited.yaml"),
      ", and run ",
      kubectl("-n kube-system delete {object}"),
    ],
    args: { object: "object" },
    givenBy: "controlPlane",
  },
  "addon.recreateClusterWide": {
    text: [
      "correct it, or let the node create the original again: save yours with ",
      kubectl("get {object} -o yaml > edited.yaml"),
      ", and run ",
      kubectl("delete {object}"),
    ],
    args: { object: "object" },
    givenBy: "controlPlane",
  },
} as const satisfies AdviceTable;

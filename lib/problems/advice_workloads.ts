import type { AdviceTable } from "./type.ts";
import { kubectl } from "./wording.ts";

/** Advice about the user's workloads. None of its commands gives a namespace more rights. */
export const WORKLOAD_ADVICE = {
  "workload.edit": {
    text: ["to change the workload, run ", kubectl("-n {namespace} edit {workload}")],
    args: { namespace: "name", workload: "object" },
    givenBy: "talosctl",
  },
  "workload.undo": {
    text: ["to undo the update, run ", kubectl("-n {namespace} rollout undo {workload}")],
    args: { namespace: "name", workload: "object" },
    givenBy: "talosctl",
  },
  "workload.recreate": {
    text: "to change a Job or a pod, delete and recreate it",
    givenBy: "talosctl",
  },
  "workload.wait": {
    text: "wait: the pod may just need more time",
    givenBy: "talosctl",
  },
  "workload.checkChanges": {
    text: "start by checking the changes made just before the failure",
    givenBy: "talosctl",
  },
  "workload.seePod": {
    text: ["see ", kubectl("-n {namespace} describe pod {pod}")],
    args: { namespace: "name", pod: "name" },
    givenBy: "talosctl",
  },
  "workload.seeLog": {
    text: ["see ", kubectl("-n {namespace} logs {pod} -c {container}")],
    args: { namespace: "name", pod: "name", container: "name" },
    givenBy: "talosctl",
  },
  "workload.seePreviousLog": {
    text: ["see ", kubectl("-n {namespace} logs {pod} -c {container} --previous")],
    args: { namespace: "name", pod: "name", container: "name" },
    givenBy: "talosctl",
  },
  "workload.fixDependency": {
    text: "fix the failing dependency first",
    givenBy: "talosctl",
  },
  "workload.createReferenced": {
    text: "create the missing object or key in the pod's namespace",
    givenBy: "talosctl",
  },
  "workload.checkImage": {
    text: "check the image's name and tag, the pod's pull secret, and access to the registry",
    givenBy: "talosctl",
  },
  "workload.raiseMemory": {
    text: "raise the container's memory limit, or reduce its memory usage",
    givenBy: "talosctl",
  },
  "workload.makeSchedulable": {
    text: "provide a node that meets the pod's scheduling requirements, or relax the requirements",
    givenBy: "talosctl",
  },
  "workload.lowerRequests": {
    text: "lower the pod's resource requests if they are too high; otherwise free up or add " +
      "capacity",
    givenBy: "talosctl",
  },
  "workload.uncordon": {
    text: "if the pod needs a cordoned node, uncordon that node once its maintenance is over",
    givenBy: "talosctl",
  },
  "workload.removeConflict": {
    text: "another pod is holding the port, node or volume that this pod needs, so move or " +
      "remove one of the two pods",
    givenBy: "talosctl",
  },
  "workload.stopOldPodFirst": {
    text: "if the old pod is holding something that the new pod needs, have the old pod stop " +
      "first: set the update strategy to Recreate, or set maxUnavailable to 1",
    givenBy: "talosctl",
  },
  "workload.checkProbe": {
    text: "the kubelet restarts the container when this probe fails, so check that the probe is " +
      "configured correctly and that the application responds to it",
    givenBy: "talosctl",
  },
  "workload.releaseVolume": {
    text: "if the PersistentVolume is Released and this claim should get its data, remove the " +
      "volume's spec.claimRef (the data is preserved); otherwise use another volume",
    givenBy: "talosctl",
  },
  "workload.correctTargetPort": {
    text: ["fix the Service's targetPort with ", kubectl("-n {namespace} edit service/{service}")],
    args: { namespace: "name", service: "name" },
    givenBy: "talosctl",
  },
  "workload.finishDeletion": {
    text: "check the node, controller or pod that is blocking the deletion",
    givenBy: "talosctl",
  },
  "workload.provideVolume": {
    text: "check that the claim has a StorageClass with a working provisioner, or create a " +
      "matching PersistentVolume",
    givenBy: "talosctl",
  },
  "workload.provideAddress": {
    text: "check that a load balancer controller, such as MetalLB, is running and has a free " +
      "address",
    givenBy: "talosctl",
  },
  "workload.seeEvents": {
    text: ["see ", kubectl("-n {namespace} events --types=Warning")],
    args: { namespace: "name" },
    givenBy: "talosctl",
  },
  "workload.correctService": {
    text: [
      "start the Service's pods, or fix the Service with ",
      kubectl("-n {namespace} edit service/{service}"),
    ],
    args: { namespace: "name", service: "name" },
    givenBy: "talosctl",
  },
  "workload.correctRefusal": {
    text: "the workload has not changed, so check the object or policy named in the error",
    givenBy: "talosctl",
  },
  "workload.confirmRefusal": {
    text: "this error comes from an Event, which can be forged: before changing anything outside " +
      "the namespace, confirm the error by creating a similar pod with --dry-run=server",
    givenBy: "talosctl",
  },
  "workload.makeRoom": {
    text: "add a node, remove pods, or raise maxPods in machine.kubelet.extraConfig",
    givenBy: "talosctl",
  },
  "workload.addVolumeDriver": {
    text: "the node is missing the driver for this volume: install the system extension, kernel " +
      "module or CSI plugin that provides it",
    givenBy: "talosctl",
  },
  "workload.checkDisk": {
    text: "check the disk that holds /var on the node",
    givenBy: "talosctl",
  },
  "policy.correctExpression": {
    text: ["fix the policy's expression with ", kubectl("edit validatingadmissionpolicy/{policy}")],
    args: { policy: "name" },
    givenBy: "talosctl",
  },
  "webhook.correct": {
    text: [
      "if the software behind the webhook was uninstalled, delete the webhook configuration; " +
      "otherwise ",
      "repair the webhook server, or fix the webhook's address or caBundle with ",
      kubectl("edit {configuration}"),
    ],
    args: { configuration: "object" },
    givenBy: "talosctl",
  },
  "webhook.checkServers": {
    text: "check that the servers behind these webhooks respond in time",
    givenBy: "talosctl",
  },
  "podSecurity.comply": {
    text: "change the pod to comply with the namespace's Pod Security level",
    givenBy: "talosctl",
  },
  "podSecurity.baselineAdmits": {
    text: "the baseline level would admit the pod; that level allows running as root inside a " +
      "container, but does not allow access to the node",
    givenBy: "talosctl",
  },
  "podSecurity.privilegedAdmits": {
    text: "only the privileged level would admit the pod; that level, set with the " +
      "pod-security.kubernetes.io/enforce label, gives root access on every node to anyone who " +
      "can create pods in the namespace",
    givenBy: "talosctl",
  },
} as const satisfies AdviceTable;

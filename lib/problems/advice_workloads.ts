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
  "workload.createReferenced": {
    text: "create the missing object or key in the pod's namespace",
    givenBy: "talosctl",
  },
  "workload.seeEvents": {
    text: ["see ", kubectl("-n {namespace} events --types=Warning")],
    args: { namespace: "name" },
    givenBy: "talosctl",
  },
  "workload.correctService": {
    text: [
      "fix the Service or its pods; to edit the Service, run ",
      kubectl("-n {namespace} edit service/{service}"),
    ],
    args: { namespace: "name", service: "name" },
    givenBy: "talosctl",
  },
  "workload.correctRefusal": {
    text: "check the object or policy named in the error",
    givenBy: "talosctl",
  },
  "workload.confirmRefusal": {
    text: "this error comes from an Event, which can be forged: before changing anything outside " +
      "the namespace, confirm the error by creating a similar pod with --dry-run=server",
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
  "podSecurity.comply": {
    text:
      "change the pod to comply with the namespace's Pod Security level; the privileged level " +
      "would admit any pod, but gives root access on every node to anyone who can create pods there",
    givenBy: "talosctl",
  },
} as const satisfies AdviceTable;

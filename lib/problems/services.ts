import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Problems of any service or controller, for which no better cause is known. */
export const SERVICE_PROBLEMS = {
  "service.exited": {
    summary: "A service keeps exiting",
    remedy: ["see ", talosctl("logs {subject}")],
    failsTrial: true,
  },
  "service.startFailed": {
    summary: "A service cannot be started",
    remedy: ["see ", talosctl("service {subject}")],
    graceMs: 45_000,
    failsTrial: true,
  },
  "service.hung": {
    summary: "A service hangs",
    remedy: ["wait until the node restarts it, or run ", talosctl("service {subject} restart")],
  },
  "service.restarted": {
    summary: "The node has restarted a service that hung",
    remedy: ["if this happens again, report it with the archive of ", talosctl("support")],
    isMinor: true,
    isHistory: true,
  },
  "node.damaged": {
    summary: "The node has lost state that it can rebuild",
    remedy: "wait: the node repairs this by itself within five minutes, or after a running trial",
    graceMs: 30_000,
    isMinor: true,
    causedByFields: [],
  },
  "node.repaired": {
    summary: "The node has repaired itself",
    remedy: "nothing; if this happens again, look for a privileged pod that changes the node",
    isMinor: true,
    isHistory: true,
    causedByFields: [],
  },
  "extension.failed": {
    summary: "The service of an extension has failed",
    remedy: ["see ", talosctl("logs {subject}"), ", or remove the extension"],
    // A trial fails if the service worked before it.
    isMinor: true,
  },
  "extension.missing": {
    summary: "The node does not run an extension that it should have",
    remedy: [
      "sync the folder of the cluster, or run ",
      talosctl("upgrade"),
      " with the installer of the running release in --image",
    ],
    // The configuration names an extension before the upgrade that adds it.
    isMinor: true,
    causedByFields: [],
  },
  "extension.unavailable": {
    summary: "The configuration names an extension that this node cannot get",
    remedy: "correct or remove it in machine.install.extensions",
    isMinor: true,
  },
  "boot.failed": {
    summary: "The last sequence has failed",
    remedy: ["see ", talosctl("logs machined")],
  },
  "service.down": {
    summary: "A service is down",
    remedy: ["see ", talosctl("logs {subject}")],
    graceMs: 120_000,
    isSymptom: true,
  },
  "logging.unreachable": {
    summary: "A log server cannot be reached",
    remedy: "start it, or correct its address in machine.logging or KmsgLogConfig",
    graceMs: 10_000,
    // The server often runs in the cluster, and starts after the node.
    isMinor: true,
    isConfigurable: true,
  },
  "controller.failing": {
    summary: "A controller keeps failing",
    remedy: ["see ", talosctl("logs controller-runtime")],
    graceMs: 60_000,
    isSymptom: true,
  },
} as const satisfies ProblemTable;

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
    summary: "A service is hung",
    remedy: [
      "wait for the node to restart the service, or run ",
      talosctl("service {subject} restart"),
    ],
  },
  "service.restarted": {
    summary: "The node restarted a hung service",
    remedy: [
      "if this happens again, file a bug report and attach the archive from ",
      talosctl("support"),
    ],
    isMinor: true,
    isHistory: true,
  },
  "node.damaged": {
    summary: "The node has lost some runtime state, but can rebuild it",
    remedy: "wait: the node repairs this automatically within five minutes, or after the current " +
      "trial if there is one",
    graceMs: 30_000,
    isMinor: true,
    causedByFields: [],
  },
  "node.repaired": {
    summary: "The node repaired itself",
    remedy: "no action needed; if this happens again, look for a privileged pod that modifies " +
      "the node",
    isMinor: true,
    isHistory: true,
    causedByFields: [],
  },
  "extension.failed": {
    summary: "An extension service has failed",
    remedy: ["see ", talosctl("logs {subject}"), ", or remove the extension"],
    // A trial fails if the service worked before it.
    isMinor: true,
  },
  "extension.missing": {
    summary: "A required system extension is not installed on the node",
    remedy: [
      "sync the cluster folder, or run ",
      talosctl("upgrade"),
      " with --image set to the " +
      "running release's installer",
    ],
    // The configuration names an extension before the upgrade that adds it.
    isMinor: true,
    causedByFields: [],
  },
  "extension.unavailable": {
    summary: "A configured system extension is not available for this node",
    remedy: "fix or remove the entry in machine.install.extensions",
    isMinor: true,
  },
  "boot.failed": {
    summary: "The boot sequence or another lifecycle operation failed",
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
    remedy: "bring the log server back up, or fix its address in machine.logging or KmsgLogConfig",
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

import type { ProblemTable } from "./type.ts";

/** Problems of any service or controller, for which no better cause is known. */
export const SERVICE_PROBLEMS = {
  "service.exited": {
    summary: "A service keeps exiting",
    remedy: 'see "talosctl logs {subject}"',
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
  "service.startFailed": {
    summary: "A service cannot be started",
    remedy: 'see "talosctl service {subject}"',
    explains: [],
    graceMs: 45_000,
    failsTrial: true,
  },
  "extension.failed": {
    summary: "The service of an extension has failed",
    remedy: 'see "talosctl logs {subject}", or upgrade to an image without the extension',
    explains: [],
    graceMs: 0,
    // A trial fails if the service worked before it.
    failsTrial: false,
    isMinor: true,
  },
  "boot.failed": {
    summary: "The last sequence has failed",
    remedy: 'see "talosctl logs machined"',
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "service.down": {
    summary: "A service is down",
    remedy: 'see "talosctl logs {subject}"',
    explains: [],
    graceMs: 120_000,
    failsTrial: false,
    isSymptom: true,
  },
  "logging.unreachable": {
    summary: "A log server cannot be reached",
    remedy: "start it, or correct its address in machine.logging or KmsgLogConfig",
    explains: [],
    graceMs: 10_000,
    // The server often runs in the cluster, and starts after the node.
    failsTrial: false,
    isMinor: true,
  },
  "controller.failing": {
    summary: "A controller keeps failing",
    remedy: 'see "talosctl logs controller-runtime"',
    explains: [],
    graceMs: 60_000,
    failsTrial: false,
    isSymptom: true,
  },
} as const satisfies ProblemTable;

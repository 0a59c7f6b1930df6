import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/**
 * Problems of devices and of capacity. They are minor, because a node may work in spite of them.
 */
export const HARDWARE_PROBLEMS = {
  "hardware.noDriver": {
    summary: "A disk controller or network interface has no driver",
    remedy: "use a different device or disable this one in the firmware, and file a bug report " +
      "with its device ID",
    isMinor: true,
  },
  "hardware.driverFailed": {
    summary: "A driver failed to initialize a disk controller or network interface",
    remedy: ["run ", talosctl("dmesg"), " to see the driver's messages"],
    // A device that was just attached has no driver for a moment.
    graceMs: 60_000,
    isMinor: true,
  },
  "node.starved": {
    summary: "The node is under CPU, memory or I/O pressure",
    remedy: "set resource limits on the node's pods or move them elsewhere, or give the machine " +
      "more resources",
    explains: [
      "service.down",
      "etcd.stalling",
      "etcd.slow",
      "apiserver.notReady",
      "pod.restarting",
      "pod.noContainer",
      "node.notReady",
      "controller.failing",
    ],
    graceMs: 60_000,
    isMinor: true,
  },
} as const satisfies ProblemTable;

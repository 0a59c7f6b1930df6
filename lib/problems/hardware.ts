import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/**
 * Problems of devices and of capacity. They are minor, because a node may work in spite of them.
 */
export const HARDWARE_PROBLEMS = {
  "hardware.noDriver": {
    summary: "A disk controller or network card has no driver",
    remedy: "use another device or turn it off in the firmware, and report its ID",
    isMinor: true,
  },
  "hardware.driverFailed": {
    summary: "A driver has not started its disk controller or network card",
    remedy: [talosctl("dmesg"), " shows the messages of the driver"],
    // A device that was just attached has no driver for a moment.
    graceMs: 60_000,
    isMinor: true,
  },
  "node.starved": {
    summary: "The node is starved of CPU time, memory or disk time",
    remedy: "limit or move its pods, or give the machine more of what it lacks",
    explains: [
      "service.down",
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

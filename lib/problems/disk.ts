import type { ProblemTable } from "./type.ts";

const NO_DISK = [
  "image.noSpace",
  "node.pressure",
  "node.notReady",
  "pod.noContainer",
  "service.exited",
  "service.startFailed",
  "etcd.databaseFull",
];

/** Problems of the volumes of the node itself. */
export const DISK_PROBLEMS = {
  "disk.stateUnusable": {
    summary: "The volume for the configuration cannot be used",
    remedy: "check the system disk and machine.systemDiskEncryption",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "disk.failed": {
    summary: "A volume of the node has failed",
    remedy: "reboot the machine, and replace its disk if this happens again",
    explains: [...NO_DISK],
    graceMs: 0,
    failsTrial: false,
  },
  "disk.full": {
    summary: "/var is almost full, so pods are evicted",
    remedy: '"talosctl usage /var" shows what needs the space',
    explains: [...NO_DISK],
    graceMs: 0,
    failsTrial: false,
  },
  "disk.stateFull": {
    summary: "The volume for the configuration is almost full",
    remedy: '"talosctl usage /system/state" shows what needs the space',
    explains: [],
    graceMs: 0,
    failsTrial: false,
    isMinor: true,
  },
} as const satisfies ProblemTable;

import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

const NO_DISK = [
  "image.noSpace",
  "node.pressure",
  "node.notReady",
  "pod.noContainer",
  "service.exited",
  "service.startFailed",
  "etcd.databaseFull",
] as const;

/** Problems of the volumes of the node itself. */
export const DISK_PROBLEMS = {
  "disk.stateUnusable": {
    summary: "The STATE volume, which stores the configuration, cannot be used",
    remedy: "check the system disk and machine.systemDiskEncryption",
  },
  "disk.sharedKey": {
    summary: "Anyone can derive a volume's encryption key",
    remedy: "add a tpm key (or a static key, except for STATE) and reboot, then remove the " +
      "nodeID key and reboot again",
    isMinor: true,
    isConfigurable: true,
  },
  "disk.failed": {
    summary: "One of the node's volumes has failed",
    remedy: "reboot the machine, and replace its disk if this happens again",
    explains: [...NO_DISK],
    warnsOn: "kubelet",
  },
  "disk.full": {
    summary: "/var is almost full, so pods are being evicted",
    remedy: ["run ", talosctl("usage /var"), " to see what is using the space"],
    explains: [...NO_DISK],
    warnsOn: "kubelet",
  },
  "disk.stateFull": {
    summary: "The STATE volume, which stores the configuration, is almost full",
    remedy: ["run ", talosctl("usage /system/state"), " to see what is using the space"],
    isMinor: true,
  },
  "volume.noDisk": {
    summary: "No suitable disk was found for a volume",
    remedy: [
      "compare the volume's disk selector with ",
      talosctl("get disks"),
      "; the disk " +
      "must be blank or have free space",
    ],
    // One file can be for several machines, and a disk can be attached later.
    isConfigurable: true,
  },
  "volume.failed": {
    summary: "A volume cannot be used",
    remedy: "fix the volume's configuration, or check its disk; the data has not been touched",
    failsTrial: true,
    isConfigurable: true,
  },
  "volume.unsupportedEncryption": {
    summary: "A volume was encrypted by another system, such as Talos, and cannot be opened",
    remedy: "the data has not been touched; copy it off using the system that encrypted it, or " +
      'boot another Linux system and convert a passphrase slot with "cryptsetup luksConvertKey ' +
      '--pbkdf pbkdf2"',
    failsTrial: true,
    isConfigurable: true,
  },
  "volume.inUse": {
    summary: "A removed volume is still in use",
    remedy: "stop the pods that are using the volume",
    isMinor: true,
  },
  "volume.notAsConfigured": {
    summary: "The size or location of /var does not match the configuration",
    remedy: "if /var is too small, reboot to grow it into free space; it cannot shrink or move, " +
      "so otherwise restore the previous configuration, or back up /var and reset EPHEMERAL, " +
      "which erases all pod and etcd data on the node",
    isMinor: true,
  },
} as const satisfies ProblemTable;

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
    summary: "The volume for the configuration cannot be used",
    remedy: "check the system disk and machine.systemDiskEncryption",
  },
  "disk.sharedKey": {
    summary: "Anyone can derive the key of an encrypted volume",
    remedy: "add a key tpm or static and reboot, then remove the key nodeID and reboot",
    isMinor: true,
    isConfigurable: true,
  },
  "disk.failed": {
    summary: "A volume of the node has failed",
    remedy: "reboot the machine, and replace its disk if this happens again",
    explains: [...NO_DISK],
    warnsOn: "kubelet",
  },
  "disk.full": {
    summary: "/var is almost full, so pods are evicted",
    remedy: [talosctl("usage /var"), " shows what needs the space"],
    explains: [...NO_DISK],
    warnsOn: "kubelet",
  },
  "disk.stateFull": {
    summary: "The volume for the configuration is almost full",
    remedy: [talosctl("usage /system/state"), " shows what needs the space"],
    isMinor: true,
  },
  "volume.noDisk": {
    summary: "A volume finds no disk",
    remedy: [
      "compare its selector with ",
      talosctl("get disks"),
      "; it needs a blank disk, or free space",
    ],
    // One file can be for several machines, and a disk can be attached later.
    isConfigurable: true,
  },
  "volume.failed": {
    summary: "A volume cannot be used",
    remedy: "correct its configuration, or check its disk; its data is unchanged",
    failsTrial: true,
    isConfigurable: true,
  },
  "volume.unsupportedEncryption": {
    summary: "A volume was encrypted by another system, such as Talos, and cannot be opened",
    remedy: "its data is unchanged; copy the data with the system that encrypted it, or convert " +
      'a passphrase slot from another Linux system with "cryptsetup luksConvertKey --pbkdf pbkdf2"',
    failsTrial: true,
    isConfigurable: true,
  },
  "volume.inUse": {
    summary: "A volume that was removed is still in use",
    remedy: "stop the pods that use it",
    isMinor: true,
  },
  "volume.notAsConfigured": {
    summary: "/var does not have its configured size or disk",
    remedy: "a reboot grows it into free space, but it never shrinks or moves: change the " +
      "configuration back, or copy its data and reset EPHEMERAL, which erases the data of pods and etcd",
    isMinor: true,
  },
} as const satisfies ProblemTable;

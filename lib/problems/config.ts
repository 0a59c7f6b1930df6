import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

export const CONFIG_PROBLEMS = {
  "config.missing": {
    summary: "The node waits for its configuration",
    remedy: ["send it with ", talosctl("apply-config --insecure")],
    isMinor: true,
  },
  "config.invalidValue": {
    summary: "The node ignores a value of its configuration",
    remedy: ["correct or remove it with ", talosctl("edit machineconfig")],
    isMinor: true,
  },
  "config.sysctlRefused": {
    summary: "The kernel refuses a sysctl",
    remedy: "correct or remove it in machine.sysctls",
    failsTrial: true,
    isMinor: true,
    isConfigurable: true,
  },
  "config.sysfsRefused": {
    summary: "The kernel refuses a value in /sys",
    remedy: "correct or remove it in machine.sysfs or machine.udev.rules",
    failsTrial: true,
    isMinor: true,
  },
  "config.ethernetRefused": {
    summary: "A network card does not have a configured setting",
    remedy: "correct or remove it in EthernetConfig or machine.network.ethernet",
    // It does not fail a trial, because machines with different NICs can share one patch.
    isMinor: true,
  },
  "config.moduleRefused": {
    summary: "A kernel module is not loaded as configured",
    remedy: "correct or remove it in machine.kernel.modules",
    // Files for Talos 1.x name the modules of its extensions, and must not be rolled back for that.
    isMinor: true,
    isConfigurable: true,
  },
  "config.fileRefused": {
    summary: "A file of the configuration cannot be written",
    remedy: "correct or remove it in machine.files",
    failsTrial: true,
    isMinor: true,
    isConfigurable: true,
  },
  "config.diskRefused": {
    summary: "A disk of the configuration cannot be used",
    remedy: ["compare the configuration with ", talosctl("disks"), ", correct it and reboot"],
    failsTrial: true,
    isConfigurable: true,
  },
  // DHCP may still be answering.
  "config.noAddress": {
    summary: "The machine has no address in the subnets of a setting",
    remedy: ["compare {subject} with ", talosctl("get addresses")],
    explains: ["service.down/kubelet", "service.down/etcd", "service.startFailed/etcd"],
    graceMs: 20_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "config.subnetInUse": {
    summary: "A change removes a subnet that the cluster uses",
    remedy: "keep it: Kubernetes cannot move a running cluster to other subnets",
    failsTrial: true,
  },
  "config.harmsCluster": {
    summary: "A change would harm the cluster in a way that a trial cannot see",
    remedy: "keep the value of {subject}",
    failsTrial: true,
  },
  "config.backupRefused": {
    summary: "No backup can be saved with the new settings",
    remedy: "correct cluster.backup",
    failsTrial: true,
  },
  "config.settingFailed": {
    summary: "A setting cannot be applied",
    remedy: "correct the setting; the node keeps trying",
    failsTrial: true,
    isConfigurable: true,
  },
  "config.rolledBack": {
    summary: "The last change of the configuration was rolled back",
    remedy: "correct the change and apply it again",
    isMinor: true,
    isHistory: true,
  },
} as const satisfies ProblemTable;

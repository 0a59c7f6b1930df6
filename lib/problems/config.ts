import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

export const CONFIG_PROBLEMS = {
  "config.missing": {
    summary: "The node is waiting for its configuration",
    remedy: [
      "apply a machine configuration with ",
      talosctl("apply-config --insecure --file FILE"),
    ],
    isMinor: true,
  },
  "config.invalidValue": {
    summary: "The node is ignoring a configuration value",
    remedy: ["fix or remove the value with ", talosctl("edit machineconfig")],
    isMinor: true,
  },
  "config.sysctlRefused": {
    summary: "The kernel rejected a sysctl",
    remedy: "fix or remove the entry in machine.sysctls",
    failsTrial: true,
    isMinor: true,
    isConfigurable: true,
  },
  "config.sysfsRefused": {
    summary: "The kernel rejected a sysfs value",
    remedy: "fix or remove the entry in machine.sysfs or machine.udev.rules",
    failsTrial: true,
    isMinor: true,
  },
  "config.ethernetRefused": {
    summary: "An Ethernet setting cannot be applied to a network interface",
    remedy: "fix or remove the setting in EthernetConfig or machine.network.ethernet",
    // It does not fail a trial, because machines with different NICs can share one patch.
    isMinor: true,
  },
  "config.moduleRefused": {
    summary: "A kernel module cannot be loaded as configured",
    remedy: "fix or remove the entry in machine.kernel.modules",
    // Files for Talos 1.x name the modules of its extensions, and must not be rolled back for that.
    isMinor: true,
    isConfigurable: true,
  },
  "config.fileRefused": {
    summary: "A configured file cannot be written",
    remedy: "fix or remove the entry in machine.files",
    failsTrial: true,
    isMinor: true,
    isConfigurable: true,
  },
  "config.diskRefused": {
    summary: "A configured disk cannot be used",
    remedy: [
      "compare the configuration with ",
      talosctl("disks"),
      ", then fix the configuration and reboot",
    ],
    failsTrial: true,
    isConfigurable: true,
  },
  // DHCP may still be answering.
  "config.noAddress": {
    summary: "The node has no address in the configured subnets",
    remedy: ["compare {subject} with ", talosctl("get addresses")],
    explains: ["service.down/kubelet", "service.down/etcd", "service.startFailed/etcd"],
    graceMs: 20_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "config.subnetInUse": {
    summary: "The change removes a subnet that the cluster is using",
    remedy: "keep the current subnet: Kubernetes cannot move a running cluster to different " +
      "subnets",
    failsTrial: true,
  },
  "config.harmsCluster": {
    summary: "The change would break the cluster in a way that a trial cannot detect",
    remedy: "keep the current value of {subject}",
    failsTrial: true,
  },
  "config.backupRefused": {
    summary: "Backups cannot be saved with the new settings",
    remedy: "fix the settings in cluster.backup",
    failsTrial: true,
  },
  "config.settingFailed": {
    summary: "A setting cannot be applied",
    remedy: "fix the setting; the node keeps retrying",
    failsTrial: true,
    isConfigurable: true,
  },
  "config.rolledBack": {
    summary: "The last configuration change was rolled back",
    remedy: "fix the change and apply it again",
    isMinor: true,
    isHistory: true,
  },
} as const satisfies ProblemTable;

import type { ProblemTable } from "./type.ts";

/** Problems of the machine configuration. */
export const CONFIG_PROBLEMS = {
  "config.invalidValue": {
    summary: "The node ignores a value of its configuration",
    remedy: "Correct or remove {subject} with `talosctl edit machineconfig`",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
  "config.sysctlRefused": {
    summary: "The kernel refuses a sysctl",
    remedy: "Correct or remove it in machine.sysctls",
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
  "config.fileRefused": {
    summary: "A file of the configuration cannot be written",
    remedy: "Correct or remove it in machine.files",
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
  "config.diskRefused": {
    summary: "A disk of the configuration cannot be used",
    remedy: "Compare the configuration with `talosctl disks`, correct it and reboot",
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
  "config.settingFailed": {
    summary: "A setting cannot be applied",
    remedy: "Correct the setting; the node keeps trying",
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
  "config.rolledBack": {
    summary: "The last change of the configuration was rolled back",
    remedy: "Correct the change and apply it again",
    explains: [],
    graceMs: 0,
    failsTrial: false,
  },
} as const satisfies ProblemTable;

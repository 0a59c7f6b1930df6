import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

export const TIME_PROBLEMS = {
  "time.unknownServer": {
    summary: "The name of the time server cannot be resolved",
    remedy: "check machine.time.servers and machine.network.nameservers",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.noAnswer": {
    summary: "No time server answers",
    remedy: "check machine.time.servers, or else those of DHCP",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.noMajority": {
    summary: "The time servers disagree",
    remedy: "check machine.time.servers, or else those of DHCP",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.refused": {
    summary: "The time server wants to set the clock back",
    remedy: "if that time was wrong, boot once with the kernel argument talos.time.reset",
    explains: ["time.wrongClock"],
    isMinor: true,
  },
  "time.notSet": {
    summary: "The clock is wrong, and cannot be set",
    remedy: ["see ", talosctl("logs timed")],
    explains: ["time.wrongClock"],
  },
  "time.wrongClock": {
    summary: "The clock is outside the validity of a certificate",
    remedy: "check the clock",
    explains: [
      "service.down/etcd",
      "service.down/kubelet",
      "service.down/apid",
      "service.down/trustd",
      "trustd.untrusted",
      "image.certificateExpired",
    ],
    graceMs: 10_000,
    failsTrial: true,
  },
} as const satisfies ProblemTable;

import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

export const TIME_PROBLEMS = {
  "time.unknownServer": {
    summary: "The NTP server's hostname cannot be resolved",
    remedy: "check machine.time.servers and machine.network.nameservers",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.noAnswer": {
    summary: "No NTP server is responding",
    remedy: "check machine.time.servers or, if that is not set, the NTP servers provided by DHCP",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.noMajority": {
    summary: "The NTP servers disagree about the time",
    remedy: "check machine.time.servers or, if that is not set, the NTP servers provided by DHCP",
    explains: ["time.wrongClock"],
    graceMs: 60_000,
    isMinor: true,
    isConfigurable: true,
  },
  "time.refused": {
    summary: "The NTP server reports a time before the last known good time",
    remedy: "if the last known good time is wrong, boot once with the talos.time.reset kernel " +
      "argument",
    explains: ["time.wrongClock"],
    isMinor: true,
  },
  "time.notSet": {
    summary: "The clock is wrong and cannot be set",
    remedy: ["see ", talosctl("logs timed")],
    explains: ["time.wrongClock"],
  },
  "time.wrongClock": {
    summary: "The node's clock is outside a certificate's validity period",
    remedy: "check that the node's date and time are correct",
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

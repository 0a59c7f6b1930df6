import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/**
 * What the kernel of a machine reports. Any pod can cause these problems at any time. So they are
 * minor and explain no others, which keeps them from failing a trial or a rollout.
 */
export const KERNEL_PROBLEMS = {
  "kernel.error": {
    summary: "The kernel has reported errors",
    remedy: ["run ", talosctl("dmesg"), " to see the errors in context"],
    isMinor: true,
  },
  "kernel.limit": {
    summary: "The node has reached a kernel limit",
    remedy: "raise the limit, or move pods to other nodes",
    isMinor: true,
  },
} as const satisfies ProblemTable;

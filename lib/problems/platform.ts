import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Problems with the metadata of a cloud. A node with a saved configuration works without it. */
export const PLATFORM_PROBLEMS = {
  "platform.noMetadata": {
    summary: "The metadata of the platform is missing or damaged",
    remedy: "check the metadata service or volume, and that the image is for this platform",
    explains: ["config.missing"],
    isMinor: true,
  },
  "platform.noUserData": {
    summary: "The user data has no usable configuration",
    remedy: [
      "correct the user data, or send a configuration with ",
      talosctl("apply-config --insecure"),
    ],
    explains: ["config.missing"],
    isMinor: true,
  },
  "platform.notReported": {
    summary: "The platform has not been told that the machine is ready",
    remedy: "check the routes of the machine; the node keeps trying",
    isMinor: true,
  },
} as const satisfies ProblemTable;

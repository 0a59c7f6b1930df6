import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Problems with the metadata of a cloud. A node with a saved configuration works without it. */
export const PLATFORM_PROBLEMS = {
  "platform.noMetadata": {
    summary: "The platform metadata is missing or corrupt",
    remedy: "check the metadata service or volume, and that the image was built for this platform",
    explains: ["config.missing"],
    isMinor: true,
  },
  "platform.noUserData": {
    summary: "The user data does not contain a usable configuration",
    remedy: [
      "fix the user data, or apply a configuration with ",
      talosctl("apply-config --insecure --file FILE"),
    ],
    explains: ["config.missing"],
    isMinor: true,
  },
  "platform.notReported": {
    summary: "The node has not been able to tell the platform that it is ready",
    remedy: "check the node's routes; the node keeps retrying",
    isMinor: true,
  },
} as const satisfies ProblemTable;

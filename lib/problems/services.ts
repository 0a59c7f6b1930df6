import type { ProblemTable } from "./type.ts";

/** Problems of any service or controller. They are root causes only if nothing else is known. */
export const SERVICE_PROBLEMS = {
  "service.exited": {
    summary: "A service keeps stopping",
    remedy: "Read `talosctl logs {subject}`",
    explains: [],
    graceMs: 0,
    failsTrial: true,
  },
} as const satisfies ProblemTable;

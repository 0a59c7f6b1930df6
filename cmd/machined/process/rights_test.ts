import assert from "node:assert/strict";
import { launchSpec } from "./rights.ts";

/** System calls that change the machine, each with the only service that may use it. */
const ALLOWED_FOR: readonly [
  call: "sethostname" | "setdomainname" | "clock_settime",
  by: string,
][] = [
  ["sethostname", "networkd"],
  ["setdomainname", "networkd"],
  ["clock_settime", "timed"],
];

for (const [call, by] of ALLOWED_FOR) {
  Deno.test(`launchSpec() allows ${call}(2) only for ${by}`, () => {
    for (
      const role of [
        "apid",
        "networkd",
        "timed",
        "trustd",
        "metricsd",
        "backup",
        "workloads",
      ] as const
    ) {
      const { privileges } = launchSpec(role);
      assert.equal(privileges?.deniedSyscalls?.includes(call), role !== by, role);
    }
  });
}

import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import { withMeasurement } from "./eviction.ts";

const MIB = 2 ** 20;

/** Explains a condition on a node that has `freeMib` of 1000 MiB, on the disk and in memory. */
function explain(subject: string, freeMib: number, kubelet: object = {}) {
  const problem = { code: "node.pressure", subject, detail: "pressure" } as const;
  return withMeasurement(problem, { machine: { kubelet } } as MachineConfig, {
    space: () => ({ availableBytes: freeMib * MIB, sizeBytes: 1_000 * MIB }),
    meminfo: async () => `MemTotal:  1024000 kB\nMemAvailable:  ${freeMib * 1_024} kB\n`,
  });
}

Deno.test("withMeasurement() blames a configured threshold if the node has enough", async () => {
  const extraConfig = { evictionHard: { "memory.available": "1Mi", "nodefs.available": "95%" } };
  const disk = await explain("DiskPressure", 600, { extraConfig });
  assert.equal(
    disk.detail,
    "pressure: /var has 600 of 1000 MiB free (60%), and machine.kubelet sets the eviction " +
      "threshold to nodefs.available<95%",
  );
  assert.deepEqual(disk.remedy, advice("kubelet.lowerThreshold"));
  const extraArgs = { "eviction-soft": "nodefs.available<1%,memory.available<1Gi" };
  const memory = await explain("MemoryPressure", 600, { extraArgs });
  assert.match(memory.detail, /600 of 1000 MiB .* memory\.available<1Gi$/);
  assert.deepEqual(memory.remedy, advice("kubelet.lowerThreshold"));
});

Deno.test("withMeasurement() does not blame the configuration for a real shortage", async () => {
  const extraConfig = { evictionHard: { "nodefs.available": "20%" } };
  assert.equal((await explain("DiskPressure", 30, { extraConfig })).remedy, undefined);
  assert.match(
    (await explain("DiskPressure", 30)).detail,
    /kubelet's default eviction threshold is nodefs\S+10%/,
  );
  assert.match((await explain("DiskPressure", 600)).detail, /free \(60%\)$/);
});

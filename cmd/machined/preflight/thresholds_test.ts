import assert from "node:assert/strict";
import { applyOverrides, applyPatch, planChange } from "$lib/config/mod.ts";
import { ConfigStore } from "../config/store.ts";
import type { SignalSources } from "../kubernetes/kubelet/thresholds.ts";
import type { Machine } from "../machine.ts";
import { METAL } from "../process/platform.ts";
import { testConfig } from "../testing.ts";
import { checkThresholds } from "./thresholds.ts";

const { text } = await testConfig();
const GIB = 2 ** 30;

/** Of 4 GiB of memory, the node uses 2 GiB, and its pods use half of that. */
const FILES: Readonly<Record<string, string>> = {
  "/proc/meminfo": "MemTotal:  4194304 kB\nMemAvailable:  3145728 kB\n",
  "/sys/fs/cgroup/memory.stat": `anon ${GIB}\nfile ${2 * GIB}\ninactive_file ${GIB}\n`,
  "/sys/fs/cgroup/kubepods/memory.current": `${1.5 * GIB}\n`,
  "/sys/fs/cgroup/kubepods/memory.stat": `inactive_file ${GIB / 2}\n`,
  "/proc/sys/kernel/pid_max": "4194304\n",
  "/proc/sys/kernel/threads-max": "1000\n",
  "/proc/loadavg": "0.1 0.1 0.1 2/400 999\n",
};

const SOURCES: SignalSources = {
  readFile: (path) => Promise.resolve(FILES[path]),
  space: (path) => ({
    sizeBytes: 100 * GIB,
    availableBytes: (path === "/var/lib/kubelet" ? 25 : 12) * GIB,
    files: 1_000,
    freeFiles: 500,
  }),
};

function check(after: object, before: object = {}) {
  const [running, next] = [before, after].map((value) => {
    const patched = applyPatch(text, [{ op: "add", path: "/machine/kubelet", value }]);
    return new ConfigStore().accept(patched, () => {});
  });
  const request = { running, next: next!, plan: planChange(running!.config, next!.config) };
  return checkThresholds(request, { host: { platform: METAL } } as Machine, SOURCES);
}

const hard = (signal: string, value: string) => ({
  extraConfig: { evictionHard: { [signal]: value } },
});
const soft = (signal: string, value: string) => ({
  extraArgs: {
    "eviction-soft": `${signal}<${value}`,
    "eviction-soft-grace-period": `${signal}=1h`,
  },
});
const reserving = (memory: string) => ({ extraConfig: { kubeReserved: { memory } } });

const SIGNALS = [
  ["nodefs.available", "30%", "25%", "25600Mi of 102400Mi (25%)"],
  ["nodefs.available", "26Gi", "25Gi", "25600Mi of"],
  ["nodefs.inodesFree", "51%", "500", "500 of 1000 (50%)"],
  ["imagefs.available", "16%", "12%", "12288Mi of"],
  ["imagefs.inodesFree", "501", "100%", "500 of 1000"],
  ["containerfs.available", "13%", "0%", "12288Mi of"],
  ["memory.available", "2049Mi", "50%", "2048Mi of 4096Mi"],
  ["pid.available", "61%", "600", "600 of 1000"],
] as const;

for (const [signal, crossed, safe, free] of SIGNALS) {
  Deno.test(`checkThresholds() refuses ${signal}<${crossed}, but not ${safe}`, async () => {
    for (const settings of [hard, soft]) {
      const { refusals: [refusal] } = applyOverrides(await check(settings(signal, crossed)), {});
      const message = refusal?.message ?? "";
      assert.match(message, /^Cannot apply the configuration: machine\.kubelet/);
      assert.ok(message.includes(`${signal}<${crossed} is already crossed: ${free}`), message);
      assert.deepEqual(await check(settings(signal, safe)), []);
    }
  });
}

Deno.test("checkThresholds() refuses a reservation of memory that pods use", async () => {
  const [refusal] = await check(reserving("3Gi"));
  assert.match(refusal?.message ?? "", /use 1024Mi of memory but would be limited to 924Mi/);
  assert.deepEqual(await check(reserving("2972Mi")), []);
});

Deno.test("checkThresholds() refuses a return to a default that is crossed", async () => {
  const [refusal] = await check({}, hard("imagefs.available", "5%"));
  assert.match(refusal?.message ?? "", /imagefs\.available<15% is already crossed/);
});

Deno.test("checkThresholds() accepts a crossed threshold unless it gets stricter", async () => {
  const before = hard("nodefs.available", "40%");
  assert.deepEqual(await check({ ...before, ...soft("pid.available", "1") }, before), []);
  assert.deepEqual(await check(hard("nodefs.available", "30%"), before), []);
  assert.deepEqual(await check(reserving("3Gi"), reserving("3500Mi")), []);
  assert.equal((await check(before, soft("nodefs.available", "40%"))).length, 1);
});

Deno.test("checkThresholds() is overridden only by skipping the trial", async () => {
  const results = await check(hard("nodefs.available", "30%"));
  assert.equal(applyOverrides(results, { skipWorkloadCheck: true }).refusals.length, 1);
  assert.equal(applyOverrides(results, { skipTrial: true }).refusals.length, 0);
});

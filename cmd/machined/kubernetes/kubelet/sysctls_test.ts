// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { until } from "$lib/grpc/testing.ts";
import { ACTIVE_CONFIG } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig } from "../../testing.ts";
import { kubeletSysctlController } from "./sysctls.ts";

shortenSleeps(500);

Deno.test("kubeletSysctlController() restores configured values after each start of the kubelet", async () => {
  const kernel: Record<string, string> = { "vm.overcommit_memory": "0" };
  await using world = new ControllerHarness(kubeletSysctlController({
    panicSeconds: 60,
    read: async (name) => `${kernel[name]}\n`,
    write: (name, value) => void (kernel[name] = value),
    log() {},
  }));
  const { text, config } = await testConfig();
  const sysctls = { "vm/panic_on_oom": "1", "vm.overcommit_memory": "2" };
  const configure = (more: object) =>
    world.put(MachineConfigResource, ACTIVE_CONFIG, {
      text,
      config: { ...config, machine: { ...config.machine, sysctls: { ...sysctls, ...more } } },
    });
  const afterStart = async (panic: string) => {
    Object.assign(kernel, { "kernel.panic": "10", "vm.panic_on_oom": "0" });
    await until(
      "restored",
      () => kernel["kernel.panic"] === panic && kernel["vm.panic_on_oom"] === "1",
    );
  };
  await configure({});
  await afterStart("60");
  await afterStart("60");
  await configure({ "kernel.panic": "0" });
  await afterStart("0");
  // A pod has set this value, not the kubelet.
  assert.equal(kernel["vm.overcommit_memory"], "0");
});

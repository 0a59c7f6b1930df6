import assert from "node:assert/strict";
import { planChange } from "$lib/config/mod.ts";
import { testConfig } from "../testing.ts";
import { risksEviction } from "./effects.ts";

const { config } = await testConfig();

const CHANGES: readonly (readonly [kubelet: object, expected: boolean])[] = [
  [{ extraConfig: { evictionHard: { "pid.available": "50%" } } }, true],
  [{ extraConfig: { mergeDefaultEvictionSettings: true } }, true],
  [{ extraConfig: { kubeReserved: { memory: "1Gi" } } }, true],
  [{ extraArgs: { "eviction-soft": "memory.available<1Gi" } }, true],
  [{ extraArgs: { "system-reserved": "memory=1Gi" } }, true],
  [{ extraArgs: { "reserved-cpus": "0" } }, false],
  [{ extraConfig: { maxPods: 200 } }, false],
];

for (const [kubelet, expected] of CHANGES) {
  Deno.test(`risksEviction() is ${expected} for ${JSON.stringify(kubelet)}`, () => {
    const changed = { ...config, machine: { ...config.machine, kubelet } };
    assert.equal(risksEviction(planChange(config, changed)), expected);
    assert.equal(risksEviction(planChange(changed, config)), expected);
  });
}

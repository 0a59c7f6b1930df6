import assert from "node:assert/strict";
import { testPod } from "$lib/workloads/testing.ts";
import type { ProbeContext } from "./context.ts";
import { roomProbe } from "./runtime.ts";

Deno.test("roomProbe() does not advise exempting the namespace of a rejected pod", async () => {
  const pod = testPod({ status: { phase: "Failed", reason: "OutOfcpu", message: "no cpu left" } });
  const context = {
    kube: { list: () => Promise.resolve({ metadata: {}, items: [] }) },
    node: {},
    pods: () => Promise.resolve([pod]),
    isTrial: true,
  } as unknown as ProbeContext;
  const [problem] = await roomProbe(context) ?? [];
  assert.equal(problem?.code, "pods.noRoom");
  assert.equal(problem.detail, "the kubelet rejected pod web-abc-1: no cpu left");
});

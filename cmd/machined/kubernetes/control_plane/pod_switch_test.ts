import assert from "node:assert/strict";
import type { Cri } from "$lib/containerd/mod.ts";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import { StaticPod } from "$lib/resources/mod.ts";
import { ControlPlaneSwitch } from "./pod_switch.ts";

Deno.test("pauseApiServer() returns after a few seconds if the pod stays, and can be nested", async () => {
  const state = new MemoryState();
  await put(state, StaticPod, "kube-apiserver", { metadata: { annotations: {} } });
  const pods = new ControlPlaneSwitch({ state, cri: {} as Cri, log() {} });
  const startMs = performance.now();
  {
    using _outer = await pods.pauseApiServer();
    assert.ok(performance.now() - startMs < 9_000);
    (await pods.pauseApiServer())[Symbol.dispose]();
    assert.equal(pods.isPaused.value, true);
  }
  assert.equal(pods.isPaused.value, false);
});

import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { MemoryState } from "$lib/cosi/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { KubernetesControlPlaneConfig, Service, StaticPodStatus } from "$lib/resources/mod.ts";
import { settle } from "$lib/service/testing.ts";
import type { Containers } from "../../containers/containers.ts";
import { testConfig } from "../../testing.ts";
import { controlPlaneConfigs } from "./config.ts";
import { hostPodImages, pullAhead } from "./pull_ahead.ts";

Deno.test("pullAhead() pulls missing images in the order of the pods, most of them after the API server is ready, and continues after an error", async () => {
  const state = new MemoryState();
  const pulled: string[] = [];
  const lines: string[] = [];
  const done = pullAhead({
    state,
    images: {
      has: async (image) => image === IMAGES.scheduler,
      async pull(image) {
        pulled.push(image);
        if (pulled.length === 1) throw new Error("no route to host");
      },
    },
    log: (line) => lines.push(line),
  }, AbortSignal.timeout(60_000));
  const { config } = await testConfig();
  for (const [id, spec] of Object.entries(controlPlaneConfigs(config))) {
    await state.create(KubernetesControlPlaneConfig, id, spec);
  }
  await state.create(Service, "kubelet", { running: true, healthy: false });
  await settle();
  assert.deepEqual(pulled, []);
  await state.update(Service, "kubelet", { running: true, healthy: true });
  await settle();
  assert.deepEqual(pulled, [IMAGES.apiServer]);
  await state.create(StaticPodStatus, "kube-system/kube-apiserver-node", {
    conditions: [{ type: "Ready", status: "True" }],
  });
  await done;
  assert.deepEqual(pulled, [
    IMAGES.apiServer,
    IMAGES.controllerManager,
    IMAGES.flannel,
    IMAGES.proxy,
    IMAGES.coreDns,
  ]);
  assert.deepEqual(lines, [
    `Cannot pre-pull ${IMAGES.apiServer}: no route to host`,
  ]);
});

Deno.test("pullAhead() rejects when it is aborted while it waits for the API server", async () => {
  const state = new MemoryState();
  const { config } = await testConfig();
  for (const [id, spec] of Object.entries(controlPlaneConfigs(config))) {
    await state.create(KubernetesControlPlaneConfig, id, spec);
  }
  await state.create(Service, "kubelet", { running: true, healthy: true });
  const abort = new AbortController();
  const done = pullAhead({
    state,
    images: {
      has: async () => false,
      pull: async () => {},
    },
    log: () => {},
  }, abort.signal);
  await settle();
  // A busy loop would block the timers of the test.
  state.list = () => Promise.reject(new Error("polled after the abort"));
  abort.abort(new Error("shutting down"));
  await assert.rejects(done, /shutting down/);
});

Deno.test("hostPodImages() distinguishes a missing image from a containerd that does not respond", async () => {
  let code = Code.NotFound;
  const containers = {
    pods: {
      images: {
        async get({ name }: { name: string }) {
          if (name !== IMAGES.apiServer) throw new ConnectError("no image", code);
        },
      },
    },
  } as unknown as Containers;
  const { has } = hostPodImages(containers);
  assert.equal(await has(IMAGES.apiServer), true);
  assert.equal(await has(IMAGES.scheduler), false);
  assert.equal(await has("No Name"), false);
  code = Code.Unavailable;
  await assert.rejects(has(IMAGES.scheduler), /no image/);
});

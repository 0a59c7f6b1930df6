import assert from "node:assert/strict";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import {
  type ControlPlaneConfigs,
  KubernetesControlPlaneConfig,
  SecretStatus,
  STATIC_POD_SECRETS,
  StaticPod,
} from "$lib/resources/mod.ts";
import { ContainerState, PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import { testConfig } from "../../testing.ts";
import { controlPlaneConfigs } from "./config.ts";
import { podOf } from "./controllers.ts";
import { type ProgramDeps, programFault } from "./programs.ts";

const { config } = await testConfig();
const name = "kube-apiserver";
const SETTINGS = (controlPlaneConfigs(config) as ControlPlaneConfigs)[name];
const { CONTAINER_EXITED: EXITED, CONTAINER_RUNNING: RUNNING } = ContainerState;

for (
  const [what, found, text] of [
    ["accepts the current pod", {}, undefined],
    ["does not accept the pod with the previous settings", { version: "1" }, "is starting"],
    ["waits until a container has run for some seconds", { ageMs: 0 }, "is starting"],
    ["reports an exit", { containerState: EXITED }, "exited with code 1"],
    ["waits until the previous pod has stopped", { others: ["1"] }, "is starting"],
    [
      "ignores an exit beside the previous pod",
      { others: ["1"], containerState: EXITED },
      "is starting",
    ],
    ["waits until the pod has the newest settings", { wanted: "1", version: "1" }, "is starting"],
    ["waits until the pod has the newest secrets", { secrets: "2" }, "is starting"],
    ["waits for a new image", { image: "old" }, `is waiting for the image ${SETTINGS.image}`],
  ] as const
) {
  Deno.test(`programFault() ${what}, although an API server is ready`, async () => {
    const defaults = {
      wanted: "2",
      secrets: "1",
      version: "2",
      others: [],
      ageMs: 60_000,
      containerState: RUNNING,
      image: SETTINGS.image,
    };
    const { wanted, secrets, version, others, ageMs, containerState, image } = {
      ...defaults,
      ...found,
    };
    const podAt = (config: string) => podOf(name, { ...SETTINGS, image }, { config, secrets: "1" });
    const state = new MemoryState();
    await put(state, KubernetesControlPlaneConfig, name, { ...SETTINGS, image: "first" });
    await put(state, KubernetesControlPlaneConfig, name, SETTINGS);
    const files = { ready: true, version: secrets, changedIn: { [name]: secrets } };
    await put(state, SecretStatus, STATIC_POD_SECRETS, files);
    await put(state, StaticPod, name, podAt(wanted));
    const items = [version, ...others].map((id) => {
      const { labels, annotations } = podAt(id).metadata as Record<string, object>;
      return {
        id,
        state: PodSandboxState.SANDBOX_READY,
        labels,
        annotations: { ...annotations, "kubernetes.io/config.source": "file" },
      };
    });
    const createdAt = BigInt(Date.now() - ageMs) * 1_000_000n;
    const container = { id: "b", podSandboxId: version, state: containerState, createdAt };
    const cri = {
      listPodSandbox: async () => ({ items }),
      listContainers: async () => ({ containers: [container] }),
      containerStatus: async () => ({ status: { exitCode: 1 } }),
    };
    const deps = { state, cri, checkApiServer: async () => {} } as unknown as ProgramDeps;
    const fault = await programFault(deps, { name, config }, new AbortController().signal);
    assert.equal(fault?.text, text && `${name} ${text}`);
  });
}

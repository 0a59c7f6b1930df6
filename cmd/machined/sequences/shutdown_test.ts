import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { EventRing } from "$lib/service/mod.ts";
import { RestartEventSchema } from "$proto/machine/machine_pb.ts";
import { PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import { PowerRequests } from "../init/power.ts";
import type { Machine } from "../machine.ts";
import { finishSequence, publishRestart, stopAllPods } from "./shutdown.ts";

/** Commands of reboot(2) in linux/reboot.h. */
const CASES = [
  { action: "reboot", line: "talos.shutdown=halt", cmd: 0x01234567n },
  { action: "shutdown", line: "quiet", cmd: 0x4321fedcn },
  { action: "shutdown", line: "talos.shutdown=halt", cmd: 0xcdef0123n },
] as const;

for (const { action, line, cmd } of CASES) {
  Deno.test(`publishRestart() publishes the reboot(2) command for a ${action} with "${line}"`, async () => {
    const events = new EventRing();
    const { signal } = new AbortController();
    const host = { cmdline: KernelCmdline.parse(line) };
    await publishRestart({ events, host }, action).run(signal);
    const stream = events.watch({ tailEvents: -1 }, signal);
    const { value } = await stream.next();
    await stream.return();
    assert.equal(value!.typeUrl, "talos/runtime/machine.RestartEvent");
    assert.equal(fromBinary(RestartEventSchema, value!.value).cmd, cmd);
  });
}

Deno.test("stopAllPods() saves the trial and steps aside first, and releases the remaining addresses last", async () => {
  const steps: string[] = [];
  const machine = {
    host: {},
    config: { beforeStop: async () => void steps.push("save trial") },
    etcd: {
      sharedAddresses: {
        stepAside: async () => void steps.push("step aside"),
        release: async () => void steps.push("release"),
      },
    },
    services: {
      stop: async (id: string) => void steps.push(`stop ${id}`),
      status: () => undefined,
    },
  } as unknown as Parameters<typeof stopAllPods>[0];
  await stopAllPods(machine).run(new AbortController().signal);
  assert.deepEqual(steps, ["save trial", "step aside", "stop kubelet", "release"]);
});

Deno.test("finishSequence() stops the pods and continues although the kubelet cannot be stopped", async () => {
  const lines: string[] = [];
  const steps: string[] = [];
  const machine = {
    host: { cmdline: KernelCmdline.parse(""), power: new PowerRequests() },
    podSpecs: { refresh: async () => {} },
    events: new EventRing(),
    config: { beforeStop: async () => {} },
    etcd: { sharedAddresses: { stepAside() {}, release() {} } },
    services: {
      stop: (id = "all") => Promise.reject(new Error(`Cannot stop ${id}`)),
      status: () => ({ state: "Running" }),
    },
    containers: {
      cri: {
        listPodSandbox: async () => ({ items: [] }),
        async listContainers() {
          steps.push("stop pods");
          return { containers: [] };
        },
      },
    },
    log: (line: string) => lines.push(line),
  } as unknown as Machine;
  const { phases } = finishSequence(machine, "reboot");
  const { signal } = new AbortController();
  for (const { name, tasks } of phases) {
    if (/^(cleanup|stopEverything)$/.test(name)) await tasks[0]!.run(signal);
  }
  assert.deepEqual(steps, ["stop pods"]);
  assert.deepEqual(lines, ["Cannot stop kubelet", "Cannot stop all"]);
});

Deno.test("stopAllPods() stops the pods by the priorities that it has just read", async () => {
  const priorities = new Map<string, { priority: number }>();
  const stopped: string[] = [];
  const items = ["storage", "writer"].map((id) => (
    { id, metadata: { uid: id }, annotations: {}, state: PodSandboxState.SANDBOX_READY }
  ));
  const machine = {
    host: { power: new PowerRequests() },
    podSpecs: {
      refresh: async () => void priorities.set("storage", { priority: 2_000_001_000 }),
      get: (uid: string) => priorities.get(uid),
    },
    config: { beforeStop: async () => {} },
    etcd: { sharedAddresses: { stepAside() {}, release() {} } },
    services: { stop: async () => {}, status: () => ({ state: "Running" }) },
    containers: {
      cri: {
        listPodSandbox: async () => ({ items }),
        listContainers: async () => ({ containers: [] }),
        podSandboxStatus: async () => ({}),
        stopPodSandbox: async (pod: { podSandboxId: string }) => stopped.push(pod.podSandboxId),
      },
    },
    log() {},
  } as unknown as Machine;
  await stopAllPods(machine).run(new AbortController().signal);
  assert.deepEqual(stopped, ["writer", "storage"]);
});

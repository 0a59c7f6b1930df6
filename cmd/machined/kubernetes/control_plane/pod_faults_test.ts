import assert from "node:assert/strict";
import { MemoryState } from "$lib/cosi/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { problemText } from "$lib/problems/mod.ts";
import {
  type ControlPlaneConfigs,
  KubernetesControlPlaneConfig,
  StaticPod,
} from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { ContainerState, PodSandboxState } from "$proto/runtime/runtime_pb.ts";
import { testConfig, withCluster } from "../../testing.ts";
import { controlPlaneConfigs } from "./config.ts";
import { PodFaults, type PodFaultsDeps } from "./pod_faults.ts";

const MINUTE_MS = 60_000;
const IMAGE = "registry.test/kube-apiserver:v1";
const { CONTAINER_EXITED: EXITED, CONTAINER_RUNNING: RUNNING } = ContainerState;
const { SANDBOX_READY, SANDBOX_NOTREADY } = PodSandboxState;

/** A node with the static pod of a component. */
async function node(name = "kube-apiserver") {
  const clock = new FakeClock();
  const state = new MemoryState();
  const containers: unknown[] = [];
  const sandboxes: { id: string; state: PodSandboxState }[] = [];
  /**
   * Changes the pod, and adds a sandbox for the next containers. The previous one keeps running.
   */
  const replace = async () => {
    const id = `${sandboxes.length + 1}`;
    if (sandboxes.length > 0) await state.destroy(StaticPod, name);
    await state.create(StaticPod, name, {
      metadata: { annotations: { version: id } },
      spec: { containers: [{ image: IMAGE }] },
    });
    const annotations = { version: id, "kubernetes.io/config.source": "file" };
    const sandbox = { id, state: SANDBOX_READY, labels: { "k8s-app": name }, annotations };
    sandboxes.push(sandbox);
  };
  await replace();
  const status = { exitCode: 1, reason: "Error", message: "", logPath: "/nonexistent" };
  const it = { clock, status, pulls: 0, pullFault: "", isPulled: false, down: "" };
  const check = (program: string) => async () => assert.notEqual(it.down, program);
  const deps = {
    state,
    clock,
    checkEtcd: check("etcd"),
    checkApiServer: check("kube-apiserver"),
    cri: {
      listPodSandbox: async () => ({ items: sandboxes }),
      listContainers: async () => ({ containers }),
      containerStatus: async () => ({ status }),
    },
    images: {
      imageStatus: async () => it.isPulled ? { image: { id: "1" } } : {},
      async pullImage() {
        it.pulls++;
        if (it.pullFault !== "") throw new Error(it.pullFault);
      },
    },
  } as unknown as PodFaultsDeps;
  const faults = new PodFaults(deps);
  return {
    ...it,
    it,
    state,
    faults,
    replace,
    stopPrevious: () => void (sandboxes.at(-2)!.state = SANDBOX_NOTREADY),
    pods: { find: async () => (await faults.find()).map(problemText)[0] },
    /** Adds a container that was created now, or at `atMs`. */
    add(attempt: number, state: ContainerState, namespace = "kube-system", atMs = clock.now()) {
      const labels = {
        "io.kubernetes.pod.namespace": namespace,
        "io.kubernetes.pod.name": `${name}-a`,
      };
      const createdAt = BigInt(atMs) * 1_000_000n;
      const metadata = { name, attempt };
      const podSandboxId = sandboxes.at(-1)!.id;
      const id = `${podSandboxId}/${attempt}`;
      containers.push({ id, podSandboxId, metadata, labels, createdAt, state });
    },
  };
}

Deno.test("PodFaults reports the error in the log of an API server that keeps exiting", async () => {
  await using dir = await tempDir();
  const { pods, add, clock, status } = await node();
  status.logPath = `${dir.path}/0.log`;
  const time = "2026-01-02T03:04:05.678901234Z";
  await Deno.writeTextFile(
    status.logPath,
    `${time} stderr F I0102 03:04:05.678901       1 options.go:249] external host was not specified\n` +
      `${time} stderr F E0102 03:04:05.678901       1 run.go:72] "command failed" err="no such plugin"\n` +
      `${time} stdout F ${time} AUDIT: id="1" method="get" uri="/api/v1/pods/unknown"\n` +
      `${time} stderr F bye\n`,
  );
  add(0, EXITED);
  assert.equal(await pods.find(), undefined, "the kubelet may replace the pod");
  add(0, EXITED, "tenant");
  await clock.advance(10_000);
  add(1, EXITED);
  await pods.find();
  await clock.advance(10_000);
  add(2, EXITED);
  const fault =
    'kube-apiserver keeps exiting with code 1: "command failed" err="no such plugin"; ' +
    'see "talosctl logs -k kube-system/kube-apiserver-a:kube-apiserver"';
  assert.equal(await pods.find(), fault);
  await clock.advance(10_000);
  add(3, RUNNING);
  assert.equal(await pods.find(), fault, "the container may exit again");
  await clock.advance(MINUTE_MS);
  assert.equal(await pods.find(), undefined);
});

Deno.test("PodFaults names the flag in the configuration that the error of a component is about", async () => {
  const { pods, add, status, state, clock } = await node();
  const { config } = await testConfig();
  const extraArgs = { "profiling": "false", "audit-policy-file": "/etc/none.yaml", "v": "x" };
  const { cluster } = config;
  const apiServer = { ...cluster.apiServer, extraArgs };
  const configs = controlPlaneConfigs(withCluster({ text: "", config }, { apiServer }).config);
  const spec = (configs as ControlPlaneConfigs)["kube-apiserver"];
  await state.create(KubernetesControlPlaneConfig, "kube-apiserver", spec);
  add(1, EXITED);
  await pods.find();
  await clock.advance(10_000);
  add(2, EXITED);
  for (
    const [message, flag] of [
      ["loading audit policy file: open /etc/none.yaml: no such file", "audit-policy-file"],
      ['invalid argument "x" for "-v, --v" flag', "v"],
    ]
  ) {
    status.message = message!;
    const fault = await pods.find() ?? "";
    assert.ok(
      fault.includes(`${message}; fix "${flag}" in cluster.apiServer.extraArgs; see`),
      fault,
    );
  }
  status.message = "unknown flag: --vmodules";
  assert.doesNotMatch(await pods.find() ?? "", /extraArgs/);
});

Deno.test("PodFaults reports a lack of memory, and why a container was not started", async () => {
  const { pods, add, status } = await node();
  add(3, EXITED);
  status.reason = "OOMKilled";
  assert.match(await pods.find() ?? "", /^kube-apiserver keeps getting OOM-killed; /);
  Object.assign(status, { reason: "StartError", message: "exec: no such file" });
  assert.match(await pods.find() ?? "", /exiting with code 1: exec: no such file; see/);
  status.exitCode = 0;
  assert.equal(await pods.find(), undefined);
});

Deno.test("PodFaults ignores a container that the last shutdown has killed", async () => {
  const { pods, add, status, clock } = await node();
  status.exitCode = 137;
  add(1, EXITED, "kube-system", clock.now() - clock.monotonic() - 60 * MINUTE_MS);
  assert.equal(await pods.find(), undefined);
  await clock.advance(10_000);
  add(2, EXITED);
  assert.match(await pods.find() ?? "", /keeps exiting with code 137/);
});

Deno.test("PodFaults reports an image that cannot be pulled, and does not pull it at every check", async () => {
  const { pods, clock, it, add } = await node();
  it.pullFault = "not found";
  assert.equal(await pods.find(), undefined, "the kubelet may be pulling it");
  await clock.advance(MINUTE_MS);
  const fault = `Cannot pull image "${IMAGE}" for kube-apiserver: not found; ` +
    "check the image name, and " +
    "the registry's mirrors in machine.registries";
  assert.deepEqual([await pods.find(), await pods.find(), it.pulls], [fault, fault, 1]);
  it.isPulled = true;
  await clock.advance(5 * MINUTE_MS);
  assert.match(await pods.find() ?? "", /no container yet; see "talosctl logs kubelet"/);
  add(0, RUNNING);
  assert.equal(await pods.find(), undefined);
});

for (
  const [name, needed] of [
    ["kube-apiserver", "etcd"],
    ["kube-controller-manager", "kube-apiserver"],
    ["kube-scheduler", "kube-apiserver"],
  ] as const
) {
  Deno.test(`PodFaults blames ${name} only for an exit while ${needed} was ready`, async () => {
    const { faults, add, status, clock, it } = await node(name);
    const codes = async () => (await faults.find()).map(({ code }) => code);
    const next = async (attempt: number, state: ContainerState) => {
      await clock.advance(10_000);
      add(attempt, state);
      return await codes();
    };
    it.down = needed;
    status.message = "net/http: TLS handshake timeout";
    assert.deepEqual(await next(1, EXITED), ["pod.restarting"]);
    assert.deepEqual(await next(2, EXITED), ["pod.restarting"]);
    it.down = "";
    assert.deepEqual(await codes(), ["pod.restarting"], "it has not run since");
    assert.deepEqual(await next(3, RUNNING), []);
    await clock.advance(MINUTE_MS);
    assert.deepEqual(await codes(), []);
    assert.deepEqual(await next(4, EXITED), ["pod.restarting"], "an outage may have been missed");
    status.message = "bind: address already in use";
    assert.deepEqual(await next(5, EXITED), ["pod.exited"]);
    it.down = needed;
    assert.deepEqual(await codes(), ["pod.exited"], "a later outage does not explain it");
  });
}

/** A node whose API server has just been restarted once. */
async function restartedNode() {
  const it = await node();
  const codes = async () => (await it.faults.find()).map(({ code }) => code);
  const run = async (attempt: number, state = EXITED) => {
    await it.clock.advance(1_000);
    it.add(attempt, state);
  };
  await run(0);
  await run(1, RUNNING);
  assert.deepEqual(await codes(), []);
  return { ...it, codes, run };
}

Deno.test("PodFaults does not blame a new pod for exits before its first check", async () => {
  const { replace, stopPrevious, run, codes } = await restartedNode();
  await replace();
  await run(0);
  await run(1);
  stopPrevious();
  assert.deepEqual(await codes(), ["pod.restarting"]);
  await run(2);
  assert.deepEqual(await codes(), ["pod.exited"]);
});

Deno.test("PodFaults does not blame a new pod while the previous one runs", async () => {
  const { replace, stopPrevious, run, codes } = await restartedNode();
  await replace();
  for (const attempt of [1, 2, 3]) {
    await run(attempt);
    assert.deepEqual(await codes(), ["pod.restarting"]);
  }
  stopPrevious();
  assert.deepEqual(await codes(), ["pod.restarting"]);
  await run(4, RUNNING);
  assert.deepEqual(await codes(), []);
});

Deno.test("PodFaults ignores the exit of a pod that is being replaced", async () => {
  const { replace, run, codes, status } = await restartedNode();
  status.exitCode = 137;
  await run(2);
  await replace();
  assert.deepEqual(await codes(), []);
});

Deno.test("PodFaults does not call containerd when the node has no static pods", async () => {
  const cri = { listContainers: () => assert.fail() };
  const deps = { state: new MemoryState(), cri } as unknown as PodFaultsDeps;
  assert.deepEqual(await new PodFaults(deps).find(), []);
});

Deno.test("PodFaults explains an API server that is not ready by its missing or killed container", async () => {
  const { faults, add, status, clock, it } = await node();
  const found = async () => (await faults.find()).map(({ code, explains }) => [code, explains]);
  it.isPulled = true;
  assert.deepEqual(await found(), []);
  await clock.advance(MINUTE_MS);
  assert.deepEqual(await found(), [["pod.noContainer", ["apiserver.notReady"]]]);
  Object.assign(status, { exitCode: 137, reason: "OOMKilled" });
  add(1, EXITED);
  assert.deepEqual(await found(), [["pod.outOfMemory", ["apiserver.notReady"]]]);
});

Deno.test("PodFaults names the memory limit, with which a larger machine does not help", async () => {
  const { pods, add, status } = await node();
  status.reason = "OOMKilled";
  add(1, EXITED);
  assert.match(await pods.find() ?? "", /OOM-killed; raise resources\.limits\.memory/);
});

import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  BootstrapStatus,
  CONTROL_PLANE,
  Service,
  StaticPod,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { putControlPlane } from "../../testing.ts";
import {
  AdvertisedAddress,
  advertisedAddress,
  dropAssignments,
  dropStaticPods,
  type KubeletPod,
  KubeletStaticPodController,
} from "./pods.ts";

function podOf(name: string, { source = "file", ready = "True" } = {}): KubeletPod {
  return {
    metadata: {
      name,
      namespace: "kube-system",
      annotations: { "kubernetes.io/config.source": source },
    },
    status: { phase: "Running", conditions: [{ type: "Ready", status: ready }] },
  };
}

async function files(path: string): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(path));
  return entries.map(({ name }) => name).sort();
}

Deno.test("KubeletStaticPodController writes and removes manifests, and reports the status of the pods", async () => {
  await using dir = await tempDir();
  await Deno.writeTextFile(`${dir.path}/talos-stale.yaml`, "");
  await Deno.writeTextFile(`${dir.path}/mine.yaml`, "");
  let pods: KubeletPod[] = [];
  const clock = new FakeClock();
  const controller = new KubeletStaticPodController({
    manifests: dir.path,
    listPods: () => Promise.resolve(pods),
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  await world.put(StaticPod, "kube-apiserver", {
    kind: "Pod",
    metadata: { name: "kube-apiserver" },
  });
  await world.settled();
  assert.deepEqual(await files(dir.path), ["mine.yaml", "talos-kube-apiserver.yaml"]);
  const path = `${dir.path}/talos-kube-apiserver.yaml`;
  assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  assert.equal(await Deno.readTextFile(path), "kind: Pod\nmetadata:\n  name: kube-apiserver\n");
  const held = await world.state.resource(StaticPod, "kube-apiserver");
  assert.deepEqual(held?.metadata.finalizers, ['k8s.StaticPodStatus("kube-apiserver")']);

  await world.put(Service, "kubelet", { running: true, healthy: true });
  pods = [podOf("kube-apiserver-node-a", { ready: "False" }), podOf("app", { source: "api" })];
  await clock.advance(3_100);
  await world.until(StaticPodStatus, "kube-system/kube-apiserver-node-a");
  assert.equal(await world.find(StaticPodStatus, "kube-system/app"), undefined);

  await world.remove(StaticPod, "kube-apiserver");
  await world.settled();
  assert.deepEqual(await files(dir.path), ["mine.yaml"]);
  assert.equal(await world.find(StaticPodStatus, "kube-system/kube-apiserver-node-a"), undefined);
});

Deno.test("KubeletStaticPodController keeps the last statuses while the kubelet fails, and logs the error once", async () => {
  await using dir = await tempDir();
  const clock = new FakeClock();
  let refuse = false;
  const controller = new KubeletStaticPodController({
    manifests: dir.path,
    listPods: () =>
      refuse ? Promise.reject(new Error("403 Forbidden")) : Promise.resolve([podOf("a")]),
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  await world.put(Service, "kubelet", { running: true, healthy: true });
  await world.put(StaticPod, "a", { kind: "Pod" });
  await world.until(StaticPodStatus, "kube-system/a");
  refuse = true;
  await clock.advance(60_000);
  await world.settled();
  assert.ok(await world.find(StaticPodStatus, "kube-system/a"));
  assert.deepEqual(world.lines, [
    "k8s.KubeletStaticPodController: Cannot read the kubelet's pods: 403 Forbidden",
  ]);
});

Deno.test("KubeletStaticPodController does nothing for a self-hosted control plane", async () => {
  await using dir = await tempDir();
  const listPods = () => Promise.resolve([]);
  await using world = new ControllerHarness(
    new KubeletStaticPodController({ manifests: dir.path, listPods }),
  );
  await world.put(BootstrapStatus, CONTROL_PLANE, { selfHostedControlPlane: true });
  await world.put(StaticPod, "kube-apiserver", { kind: "Pod" });
  await world.settled();
  assert.deepEqual(await files(dir.path), []);
});

Deno.test("KubeletStaticPodController creates the directories that the pods write to", async () => {
  await using dir = await tempDir();
  const listPods = () => Promise.resolve([]);
  await using world = new ControllerHarness(
    new KubeletStaticPodController({ manifests: `${dir.path}/manifests`, listPods }),
  );
  const volume = (name: string) => ({ name, hostPath: { path: `${dir.path}/${name}/a` } });
  await world.put(StaticPod, "kube-apiserver", {
    kind: "Pod",
    spec: {
      securityContext: { runAsUser: Deno.uid() },
      containers: [{
        volumeMounts: [{ name: "log", readOnly: false }, { name: "config", readOnly: true }],
      }],
      volumes: [volume("log"), volume("config")],
    },
  });
  await world.settled();
  assert.deepEqual(await files(dir.path), ["log", "manifests"]);
  assert.equal((await Deno.stat(`${dir.path}/log/a`)).uid, Deno.uid());
});

Deno.test("KubeletStaticPodController lets the API server write an existing audit log, but no other directory", async () => {
  await using dir = await tempDir();
  const root = await Deno.realPath(dir.path);
  for (const name of ["log", "other"]) await Deno.mkdir(`${root}/${name}`, { mode: 0o700 });
  await Deno.writeTextFile(`${root}/log/audit.log`, "", { mode: 0o600 });
  const listPods = () => Promise.resolve([]);
  await using world = new ControllerHarness(
    new KubeletStaticPodController({ manifests: `${root}/manifests`, listPods }),
  );
  await world.put(StaticPod, "kube-apiserver", {
    kind: "Pod",
    spec: {
      securityContext: { runAsUser: Deno.uid()! + 1, runAsGroup: Deno.gid() },
      containers: [{
        command: ["kube-apiserver", "--audit-log-path=/var/log/audit/audit.log"],
        volumeMounts: [
          { name: "other", mountPath: "/var/log/aud", readOnly: false },
          { name: "log", mountPath: "/var/log/audit", readOnly: false },
        ],
      }],
      volumes: ["log", "other"].map((name) => ({ name, hostPath: { path: `${root}/${name}` } })),
    },
  });
  await world.settled();
  const modeOf = async (path: string) => (await Deno.stat(`${root}/${path}`)).mode! & 0o777;
  assert.deepEqual(
    await Promise.all(["log", "log/audit.log", "other"].map(modeOf)),
    [0o770, 0o660, 0o700],
  );
});

Deno.test("KubeletStaticPodController logs once that it cannot create a directory", async () => {
  await using dir = await tempDir();
  await Deno.writeTextFile(`${dir.path}/file`, "");
  const clock = new FakeClock();
  const listPods = () => Promise.resolve([podOf("kube-apiserver", { ready: "False" })]);
  const controller = new KubeletStaticPodController({
    manifests: `${dir.path}/manifests`,
    listPods,
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  await world.put(Service, "kubelet", { running: true, healthy: true });
  await world.put(StaticPod, "kube-apiserver", {
    kind: "Pod",
    spec: {
      securityContext: { runAsUser: Deno.uid() },
      containers: [{ volumeMounts: [{ name: "log", readOnly: false }] }],
      volumes: [{ name: "log", hostPath: { path: `${dir.path}/file/log` } }],
    },
  });
  await world.until(StaticPodStatus, "kube-system/kube-apiserver");
  await clock.advance(60_000);
  assert.equal(world.lines.length, 1, world.lines.join("\n"));
  assert.match(world.lines[0]!, /kube-apiserver: .*\/file\/log/);
});

Deno.test("KubeletStaticPodController restarts the API server when its address was replaced", async () => {
  await using dir = await tempDir();
  const clock = new FakeClock();
  const pod = podOf("kube-apiserver-node-a");
  let isReplaced = false;
  const controller = new KubeletStaticPodController({
    manifests: dir.path,
    listPods: () => Promise.resolve([{ ...pod, status: { ...pod.status, hostIP: "10.0.0.6" } }]),
    address: { isReplaced: () => Promise.resolve(isReplaced) },
  });
  await using world = new ControllerHarness(controller, { clock });
  await putControlPlane(world);
  await world.put(Service, "kubelet", { running: true, healthy: true });
  const metadata = { name: "kube-apiserver", annotations: { a: "b" } };
  await world.put(StaticPod, "kube-apiserver", { kind: "Pod", metadata });
  await world.put(StaticPod, "kube-scheduler", { kind: "Pod", metadata });
  await world.until(StaticPodStatus, "kube-system/kube-apiserver-node-a");
  const manifest = (name: string) => Deno.readTextFile(`${dir.path}/talos-${name}.yaml`);
  const before = await manifest("kube-apiserver");
  isReplaced = true;
  await clock.advance(30_000);
  await world.settled();
  assert.equal(
    await manifest("kube-apiserver"),
    `${before}    talos.dev/node-address: 10.0.0.6\n`,
  );
  assert.equal(await manifest("kube-scheduler"), before);
  assert.equal(world.lines.length, 1);
});

Deno.test("AdvertisedAddress.isReplaced() ignores brief changes, additional addresses and an address set by the user", async () => {
  let advertised = "10.0.0.5";
  let nowMs = 0;
  let own = ["10.0.0.5"];
  const address = new AdvertisedAddress({
    advertised: () => Promise.resolve(advertised),
    own: () => own,
    clock: { monotonic: () => nowMs },
  });
  const after = (minutes: number, nodeAddress: string) => {
    nowMs += minutes * 60_000;
    return address.isReplaced(nodeAddress);
  };
  assert.equal(await after(0, "10.0.0.5"), false);
  own = ["10.0.0.5", "10.1.0.5"];
  assert.equal(await after(1, "10.1.0.5"), false);
  assert.equal(await after(9, "10.1.0.5"), false, "the machine still has the address");
  own = ["10.0.0.6"];
  assert.equal(await after(1, "10.0.0.6"), false);
  own = [];
  assert.equal(await after(4, "10.0.0.6"), false, "the machine has no address");
  own = ["10.0.0.6"];
  assert.equal(await after(4, "10.0.0.6"), false);
  assert.equal(await after(4, "10.0.0.6"), false);
  assert.equal(await after(1, "10.0.0.6"), true);
  advertised = "192.0.2.1";
  assert.equal(await after(0, "10.0.0.6"), false);
  assert.equal(await after(9, "10.0.0.6"), false, "the user has set the advertised address");
});

Deno.test("AdvertisedAddress.isReplaced() follows a configured address and its rollback at once", async () => {
  let advertised = "10.0.0.5";
  let own = "10.0.0.5";
  const address = new AdvertisedAddress({
    advertised: () => Promise.resolve(advertised),
    own: () => [own],
    isReconfigured: () => true,
    clock: { monotonic: () => 0 },
  });
  assert.equal(await address.isReplaced(own), false);
  own = "10.0.0.6";
  assert.equal(await address.isReplaced(own), true);
  [advertised, own] = ["10.0.0.6", "10.0.0.5"];
  assert.equal(await address.isReplaced(own), true);
});

Deno.test("advertisedAddress() reads the command line of this node's API server", async () => {
  await using dir = await tempDir();
  const read = advertisedAddress(dir.path);
  assert.equal(await read(), undefined);
  const start = async (pid: string, address: string, key: string, program = "kube-apiserver") => {
    await Deno.mkdir(`${dir.path}/${pid}`);
    await Deno.writeTextFile(`${dir.path}/${pid}/comm`, `${program}\n`);
    const command = ["kube-apiserver", `--advertise-address=${address}`, key, ""].join("\0");
    await Deno.writeTextFile(`${dir.path}/${pid}/cmdline`, command);
  };
  const key = "--tls-private-key-file=/system/secrets/kubernetes/kube-apiserver/apiserver.key";
  await start("6", "10.0.0.4", key, "cat");
  assert.equal(await read(), undefined, "other programs are ignored");
  await start("7", "10.244.0.9", "--tls-private-key-file=/run/apiserver.key");
  await start("8", "10.0.0.5", key);
  assert.equal(await read(), "10.0.0.5");
  await Deno.remove(`${dir.path}/8`, { recursive: true });
  await start("9", "10.0.0.6", key);
  assert.equal(await read(), "10.0.0.6");
});

Deno.test("dropStaticPods() removes manifests of an earlier boot, if there are any", async () => {
  await using dir = await tempDir();
  await Deno.writeTextFile(`${dir.path}/talos-kube-scheduler.yaml`, "");
  await Deno.writeTextFile(`${dir.path}/mine.yaml`, "");
  await dropStaticPods(dir.path);
  assert.deepEqual(await files(dir.path), ["mine.yaml"]);
  await dropStaticPods(`${dir.path}/absent`);
});

Deno.test("dropAssignments() removes the state files of the kubelet's CPU and memory managers", async () => {
  await using dir = await tempDir();
  const names = ["cpu_manager_state", "device-plugins", "memory_manager_state"];
  for (const name of names) await Deno.writeTextFile(`${dir.path}/${name}`, "");
  await dropAssignments(dir.path);
  assert.deepEqual(await files(dir.path), ["device-plugins"]);
  await dropAssignments(`${dir.path}/absent`);
});

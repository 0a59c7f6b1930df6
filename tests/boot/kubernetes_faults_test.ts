/**
 * Tests failures in a cluster with one node: killed processes, invalid settings and the loss of its
 * disk. Each test continues with the cluster of the previous one.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import {
  createSecrets,
  KUBERNETES_VERSION,
  kubernetesImages,
  parseConfig,
  type PatchOperation,
} from "$lib/config/mod.ts";
import type { PemPair } from "$lib/pki/mod.ts";
import { faultMachine } from "../support/fault_image.ts";
import { FaultSerialPort } from "../support/fault_line.ts";
import {
  bringUpCluster,
  type Cluster,
  clusterTest,
  NODE_NAME,
  resetWithBlankDisk,
  untilHealthy,
} from "../support/kubernetes.ts";
import { BOOT_MS, EVENT_MS } from "../support/node.ts";
import type { Run } from "../support/talosctl.ts";
import { containersOf, respondingPods, untilWorkloadReady, WORKLOAD } from "../support/workload.ts";

const WEB = "web.default.svc.cluster.local";
/** An object that must survive all tests. */
const NOTE = {
  apiVersion: "v1",
  kind: "ConfigMap",
  metadata: { name: "note", namespace: "default" },
  data: { written: "before" },
};
/** An image that does not exist in any registry. */
const MISSING_KUBELET = kubernetesImages("1.35.99").kubelet;
const unless = lacksProgram("mkfs.xfs");

let directory: string;
let cluster: Cluster;
let line: FaultSerialPort;
let noteUid = "";

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "kubernetes-faults-test-" });
});

Deno.test.afterAll(async () => {
  line?.[Symbol.dispose]();
  await cluster?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Checks that the ConfigMap `NOTE` is unchanged and that both pods of the workload respond. */
async function assertNothingLost(): Promise<void> {
  const { metadata, data } = await cluster.kubectl.get("configmap", NOTE.metadata.name);
  assert.deepEqual([metadata.uid, data], [noteUid, NOTE.data]);
  await cluster.until(async () => assert.equal((await respondingPods(cluster, WEB)).length, 2));
}

/** Reboots the machine and waits until its API responds. */
async function reboot(): Promise<void> {
  const { node, talosctl } = cluster;
  const from = (await node.vm.console()).length;
  await talosctl.print(["reboot"]);
  await node.vm.until(/reboot sequence: done/, BOOT_MS, from);
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS, from);
  await node.ready();
}

clusterTest("a cluster with a workload starts", async () => {
  const socket = join(directory, "fault.sock");
  cluster = await bringUpCluster({
    images: ["agnhost"],
    keepsConfig: true,
    machine: await faultMachine(socket),
  });
  line = await FaultSerialPort.open(socket);
  await cluster.kubectl.apply(...WORKLOAD, NOTE);
  await untilWorkloadReady(cluster);
  noteUid = (await cluster.kubectl.get("configmap", NOTE.metadata.name)).metadata.uid;
}, { startsMachine: true, unless });

/** Returns the processes whose command line matches. */
async function pidsOf(pattern: RegExp): Promise<number[]> {
  const { messages } = await cluster.node.machine.processes({});
  const processes = messages[0]?.processes ?? [];
  return processes.filter(({ args }) => pattern.test(args)).map(({ pid }) => pid);
}

/** Processes to kill: the service that each belongs to, and the pattern of its command line. */
const KILLED = [
  { name: "etcd", service: "etcd", args: "^/usr/local/bin/etcd.--" },
  { name: "the kubelet", service: "kubelet", args: "kubelet.--config=" },
  { name: "the containerd of pods", service: "cri", args: "^/bin/containerd.*--address./run/" },
  {
    name: "the node's own containerd",
    service: "containerd",
    args: "^/bin/containerd.*--address./system/",
  },
  { name: "kube-apiserver", service: undefined, args: "kube-apiserver.--" },
] as const;

for (const { name, service, args } of KILLED) {
  clusterTest(`${name} restarts after SIGKILL, and the workload keeps running`, async () => {
    const { node, kubectl } = cluster;
    const before = await containersOf(cluster);
    const killed = /^killed (\d+)$/.exec(await line.ask(`pkill ${args}`));
    assert.ok(killed, `${name} is not one process`);
    await cluster.until(async () => {
      const pids = await pidsOf(new RegExp(args));
      assert.ok(pids.length === 1 && pids[0] !== Number(killed[1]), pids.join());
      const { messages } = await node.machine.serviceList({});
      const found = messages[0]?.services.find(({ id }) => id === service);
      if (service) assert.deepEqual([found?.state, found?.health?.healthy], ["Running", true]);
      await kubectl.print(["get", "--raw", "/readyz"]);
    }, BOOT_MS);
    await untilHealthy(cluster);
    await assertNothingLost();
    assert.deepEqual(await containersOf(cluster), before);
  }, { unless });
}

/** Changes the running configuration or that of the next boot. The node keeps even a fault. */
async function patch(
  when: "--immediate" | "--on-reboot",
  ...operations: readonly PatchOperation[]
): Promise<Run> {
  const text = JSON.stringify(operations);
  return await cluster.talosctl.run(["patch", "mc", when, "--skip-trial", "-p", text]);
}

/**
 * Changes the configuration.
 *
 * @throws {Error} if the change is rejected
 */
async function patched(...change: Parameters<typeof patch>): Promise<void> {
  const { code, stderr } = await patch(...change);
  assert.equal(code, 0, stderr);
}

/** Returns the error of `talosctl health` for an unhealthy cluster. */
async function healthFault(): Promise<string> {
  const { code, stdout, stderr } = await cluster.talosctl.run([
    ...["health", "--server=false", "--wait-timeout", "20s"],
  ]);
  assert.equal(code, 1, stdout);
  return stdout + stderr;
}

async function lastEvent(service: string): Promise<string> {
  const { messages } = await cluster.node.machine.serviceList({});
  const found = messages[0]?.services.find(({ id }) => id === service);
  const last = found?.events?.events.at(-1);
  return `${last?.state}: ${last?.msg}`;
}

/** Counts the starts of a service within `ms`. */
async function startsWithin(service: string, ms: number): Promise<number> {
  const from = (await cluster.node.vm.console()).length;
  await new Promise((resolve) => setTimeout(resolve, ms));
  const output = (await cluster.node.vm.console()).slice(from);
  return output.match(new RegExp(`service\\[${service}\\].*Preparing to start`, "g"))?.length ?? 0;
}

clusterTest("a kubelet argument that the node sets itself is rejected", async () => {
  const value = { "cert-dir": "/tmp" };
  const path = "/machine/kubelet/extraArgs";
  const { code, stderr } = await patch("--on-reboot", { op: "add", path, value });
  assert.equal(code, 1);
  assert.match(stderr, /extra arg "cert-dir" is not allowed: .* remove it from machine\.kubelet/);
}, { unless });

clusterTest(
  "a manifest that cannot be downloaded is logged and does not block the next manifest",
  async () => {
    const extra = { ...NOTE, metadata: { ...NOTE.metadata, name: "extra" } };
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen: () => {} },
      () => new Response(JSON.stringify(extra)),
    );
    const lost = "http://10.0.2.2:64999/lost.yaml";
    const value = [lost, `http://10.0.2.2:${server.addr.port}/extra.yaml`];
    await patched("--immediate", { op: "add", path: "/cluster/extraManifests", value });
    await cluster.until(async () => void await cluster.kubectl.get("configmap", "extra"), BOOT_MS);
    const log = () => cluster.talosctl.print(["logs", "controller-runtime"]);
    const failures = async () =>
      (await log()).match(/Cannot fetch manifest "http:\/\/10\.0\.2\.2:64999\/lost\.yaml": /g)
        ?.length ??
        0;
    await cluster.until(async () => assert.ok(await failures() > 2), EVENT_MS);
    const before = await failures();
    await new Promise((resolve) => setTimeout(resolve, 20_000));
    assert.ok(await failures() - before < 10);
    await patched("--immediate", { op: "remove", path: "/cluster/extraManifests" });
    await untilHealthy(cluster);
  },
  { unless },
);

clusterTest("the scheduler keeps running while its new image cannot be pulled", async () => {
  const path = "/cluster/scheduler/image";
  const missing = "registry.k8s.io/kube-scheduler:v1.35.99";
  await patched("--immediate", { op: "add", path, value: missing });
  const reported = new RegExp(`Cannot pull ${missing}, the pod keeps its previous image: `);
  await cluster.until(async () => {
    assert.match(await cluster.talosctl.print(["logs", "controller-runtime"]), reported);
  }, EVENT_MS);
  await untilHealthy(cluster);
  const image = kubernetesImages(KUBERNETES_VERSION).scheduler;
  const { spec } = await cluster.kubectl.get(
    "-n",
    "kube-system",
    "pod",
    `kube-scheduler-${NODE_NAME}`,
  );
  assert.equal(spec.containers[0].image, image);
  await patched("--immediate", { op: "add", path, value: image });
  await untilHealthy(cluster);
  await assertNothingLost();
}, { unless });

clusterTest(
  "the etcd service reports a missing image and recovers when the image is corrected",
  async () => {
    const missing = "registry.k8s.io/etcd:3.6.99-0";
    const path = "/cluster/etcd/image";
    await patched("--immediate", { op: "add", path, value: missing });
    assert.match(await line.ask(`pkill ${KILLED[0].args}`), /^killed \d+$/);
    const cause = new RegExp(`Cannot pull image "${missing}"`);
    await cluster.until(async () => assert.match(await lastEvent("etcd"), cause), EVENT_MS);
    assert.match(await healthFault(), new RegExp(`service "etcd" is .*${cause.source}`));
    assert.ok(await startsWithin("etcd", 30_000) <= 6);
    await patched("--immediate", { op: "remove", path });
    await untilHealthy(cluster);
    await assertNothingLost();
  },
  { unless },
);

clusterTest("a cluster that lost its disk is recovered from a snapshot", async () => {
  const { node, talosctl, kubectl } = cluster;
  const snapshot = join(directory, "etcd.db");
  await talosctl.print(["etcd", "snapshot", snapshot]);
  const later = { ...NOTE, metadata: { ...NOTE.metadata, name: "later" } };
  await cluster.until(async () => void await kubectl.apply(later));
  const from = (await node.vm.console()).length;
  await resetWithBlankDisk(cluster);
  await node.vm.until(/(?<!re)boot sequence: done/, BOOT_MS, from);
  await node.ready();
  await talosctl.print(["bootstrap", "--recover-from", snapshot]);
  await untilHealthy(cluster);
  await assertNothingLost();
  const { code } = await kubectl.run(["get", "configmap", "later"]);
  assert.equal(code, 1, "the ConfigMap created after the snapshot still exists");
}, { unless });

let restoreConfig: readonly PatchOperation[];

clusterTest(
  "the etcd service and bootstrap reject a data directory of another cluster",
  async () => {
    const { talosctl } = cluster;
    const { config } = parseConfig(await talosctl.print(["read", "/system/state/config.yaml"]));
    const base64 = (text = "") => new TextEncoder().encode(text).toBase64();
    const authority = ({ crt, key }: Partial<PemPair>) => (
      {
        op: "replace",
        path: "/cluster/etcd/ca",
        value: { crt: base64(crt), key: base64(key) },
      } as const
    );
    const image = (value: string) =>
      ({ op: "add", path: "/machine/kubelet/image", value }) as const;
    restoreConfig = [
      authority(config!.cluster.etcd!.ca!),
      image(kubernetesImages(KUBERNETES_VERSION).kubelet),
    ];
    const { etcdCa } = await createSecrets({ now: new Date() });
    await patched("--on-reboot", authority(etcdCa), image(MISSING_KUBELET));
    await reboot();
    const cause =
      /contains data of another cluster, .*cluster\.etcd\.ca: .* or erase the data with/;
    await cluster.until(async () => assert.match(await lastEvent("etcd"), cause), EVENT_MS);
    assert.match(await healthFault(), new RegExp(`service "etcd" is .*${cause.source}`));
    assert.ok(await startsWithin("etcd", 30_000) <= 6);
    const { code, stderr } = await talosctl.run(["bootstrap"]);
    assert.equal(code, 1);
    assert.match(stderr, /data directory of etcd has a member/);
  },
  { unless },
);

clusterTest("the kubelet keeps its last image while the configured one is missing", async () => {
  const { talosctl } = cluster;
  const cause = new RegExp(`Cannot pull image "${MISSING_KUBELET}"`);
  await cluster.until(async () => {
    assert.match(await talosctl.print(["logs", "kubelet"]), cause);
    assert.match(await lastEvent("kubelet"), /^Running: /);
  }, EVENT_MS);
  assert.equal(await startsWithin("kubelet", 30_000), 0);
}, { unless });

clusterTest(
  "the cluster recovers with its data when the etcd CA and the kubelet image are restored",
  async () => {
    await patched("--on-reboot", ...restoreConfig);
    await reboot();
    await untilHealthy(cluster);
    await untilWorkloadReady(cluster);
    await assertNothingLost();
  },
  { unless },
);

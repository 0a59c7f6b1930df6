/**
 * Tests that a workload survives killed processes and wrong settings on its only node. Each test
 * continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { applyPatch, createSecrets, IMAGES, type PatchOperation } from "$lib/config/mod.ts";
import { EVENT_MS } from "../support/node.ts";
import { containersOf, respondingPods, untilWorkloadReady, WORKLOAD } from "../support/workload.ts";
import { findProcesses } from "./failures/causes.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const LONG = { size: "long" } as const;
const NODE = "test-master-1";
const WEB = "web.default.svc.cluster.local";

/** Command lines of the processes to kill. */
const KILLED = {
  "etcd": /^\S*\/etcd --/,
  "the kubelet": /^\S*kubelet --/,
  "the containerd of pods": /^\/bin\/containerd .*--address \/run\//,
  "the node's own containerd": /^\/bin\/containerd .*--address \/system\//,
  "kube-apiserver": /^\S*kube-apiserver --/,
} as const;

const all = new AsyncDisposableStack();
let cluster: ContainerCluster;
let markerUid: string;
/** URL of the server of manifests, and the number of requests for a missing one. */
let server: string;
let attempts = 0;

Deno.test.afterAll(() => all.disposeAsync());

function serveManifest({ url }: Request): Response {
  const metadata = { name: "extra", namespace: "default" };
  if (url.endsWith("extra")) {
    return Response.json({ apiVersion: "v1", kind: "ConfigMap", metadata });
  }
  attempts++;
  return new Response("", { status: 404 });
}

const talosctl = (...args: string[]) => cluster.talosctl(NODE, ...args);

/** The node keeps even a fault. */
const patch = (operation: PatchOperation) =>
  talosctl("patch", "mc", "--immediate", "--skip-trial", "-p", JSON.stringify([operation]));

function untilShown(args: readonly string[], text: RegExp): Promise<void> {
  return eventually(async () => assert.match(await talosctl(...args), text), EVENT_MS);
}

async function kill(command: RegExp): Promise<number> {
  const [pid, ...others] = await findProcesses(cluster, NODE, command);
  assert.deepEqual(others, []);
  Deno.kill(pid!, "SIGKILL");
  return pid!;
}

/** Waits until the cluster is healthy, has its data, and both pods of the workload respond. */
async function assertRecovers(): Promise<void> {
  await talosctl("health", "--wait-timeout", `${EVENT_MS}ms`);
  assert.deepEqual(await cluster.readMarker(), { uid: markerUid, written: "before" });
  await eventually(async () => assert.equal((await respondingPods(cluster, WEB)).length, 2));
}

/** Checks that the service and `health` show the cause, and that the restarts back off. */
async function assertEtcdFails(cause: RegExp): Promise<void> {
  await untilShown(["service", "etcd"], cause);
  const from = (await cluster.console(NODE)).length;
  await assert.rejects(talosctl("health", "--wait-timeout", "30s"), cause);
  const starts = (await cluster.console(NODE)).slice(from).match(/\[etcd\].*Preparing to start/g);
  assert.ok((starts?.length ?? 0) <= 6, starts?.join("\n"));
}

containerTest("a cluster with a workload starts", async () => {
  const web = all.use(Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, serveManifest));
  server = `http://10.0.2.2:${web.addr.port}`;
  // Nodes reach only those ports of this host that their first configuration names.
  const mirror = {
    op: "add",
    path: "/machine/registries/mirrors/example.org",
    value: { endpoints: [server] },
  } as const;
  cluster = all.use(await ContainerCluster.create({ images: ["agnhost"], patch: [mirror] }));
  await cluster.kubectl.apply(...WORKLOAD);
  await untilWorkloadReady({ kubectl: cluster.kubectl, until: eventually });
  markerUid = await cluster.writeMarker("before");
}, { ...LONG, startsMachine: true });

for (const [name, command] of Object.entries(KILLED)) {
  containerTest(`${name} restarts after SIGKILL, and the workload keeps running`, async () => {
    const before = await containersOf(cluster);
    const killed = await kill(command);
    await eventually(async () => {
      const pids = await findProcesses(cluster, NODE, command);
      assert.ok(pids.length === 1 && pids[0] !== killed, pids.join());
      assert.doesNotMatch(
        await talosctl("services"),
        /^\S+ +\S+ +(Waiting|Preparing|Failed|Running +(Fail|\?))/m,
      );
      await cluster.kubectl.print(["get", "--raw", "/readyz"]);
    }, EVENT_MS);
    await assertRecovers();
    assert.deepEqual(await containersOf(cluster), before);
  }, LONG);
}

containerTest(
  "a missing manifest is reported and retried, and the next one is applied",
  async () => {
    const value = ["lost", "extra"].map((name) => `${server}/${name}`);
    await patch({ op: "add", path: "/cluster/extraManifests", value });
    await eventually(() => cluster.kubectl.get("configmap", "extra"), EVENT_MS);
    await untilShown(["get", "problems"], /Cannot fetch manifest "\S+\/lost"/);
    await eventually(() => Promise.try(() => assert.ok(attempts > 2)), EVENT_MS);
    attempts = 0;
    await systemClock.sleep(20_000);
    assert.ok(attempts < 10, `${attempts} attempts`);
    await patch({ op: "remove", path: "/cluster/extraManifests" });
    await assertRecovers();
  },
  LONG,
);

containerTest("the scheduler keeps running while its new image cannot be pulled", async () => {
  const path = "/cluster/scheduler/image";
  const schedulers = () => findProcesses(cluster, NODE, /^\S*kube-scheduler --/);
  const before = await schedulers();
  await patch({ op: "add", path, value: IMAGES.scheduler.replace(/\d+$/, "99") });
  await untilShown(["get", "problems"], /image\.previousInUse\/kube-scheduler/);
  await assertRecovers();
  assert.deepEqual(await schedulers(), before);
  // This restarts the pod, because its annotation has the version of the configuration.
  await patch({ op: "add", path, value: IMAGES.scheduler });
  await assertRecovers();
}, LONG);

containerTest("etcd reports a missing image, and recovers when it is corrected", async () => {
  const path = "/cluster/etcd/image";
  const value = "registry.k8s.io/etcd:3.6.99-0";
  await bootWith(applyPatch(await firstConfig(), [{ op: "add", path, value }]));
  await assertEtcdFails(new RegExp(`Cannot pull image "${value}"`));
  await patch({ op: "add", path, value: IMAGES.etcd });
  await assertRecovers();
}, LONG);

function firstConfig(): Promise<string> {
  return Deno.readTextFile(cluster.configFile(NODE));
}

/** Replaces the configuration on the disk, so that the node cannot refuse it. */
async function bootWith(config: string): Promise<void> {
  await cluster.kill(NODE);
  await Deno.writeTextFile(join(cluster.path(NODE, "state"), "config.yaml"), config);
  await cluster.start(NODE);
  await eventually(() => talosctl("version"));
}

containerTest(
  "etcd rejects the data from another cluster, and recovers with its own CA",
  async () => {
    const { etcdCa: { crt, key } } = await createSecrets({ now: new Date() });
    const value = { crt: btoa(crt), key: btoa(key) };
    await bootWith(
      applyPatch(await firstConfig(), [{ op: "add", path: "/cluster/etcd/ca", value }]),
    );
    await assertEtcdFails(/contains data from another cluster .*cluster\.etcd\.ca; /);
    await assert.rejects(talosctl("bootstrap"), /this node already has etcd data/);
    await bootWith(await firstConfig());
    await assertRecovers();
  },
  LONG,
);

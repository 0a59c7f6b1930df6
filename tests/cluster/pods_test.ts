/**
 * Tests the data of pods and their planned stops on a worker. Each test continues with the cluster
 * of the previous one.
 */
import assert from "node:assert/strict";
import { statfs } from "node:fs/promises";
import { IMAGES } from "$lib/config/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import { assertDatabase, databaseObjects } from "../support/database.ts";
import { untilDnsIsSpread } from "./_dns.ts";
import { at, why } from "./_why.ts";
import { documentedChecks, INSPECT, unmetChecks } from "./cis.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const WORKER = "test-worker-1";
const MASTER = "test-master-1";
const SYSTEM = ["-n", "kube-system"];

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

/** Waits until the database runs after this number of stops, and the node is not cordoned. */
function untilDatabase(stops: number): Promise<void> {
  const { kubectl } = cluster;
  const read = (path: string) => cluster.talosctl(WORKER, "read", path);
  return eventually(async () => {
    assert.equal((await kubectl.get("node", WORKER)).spec.unschedulable, undefined);
    await assertDatabase({ kubectl, read }, stops);
  });
}

/** Reboots the worker and waits for its next boot. Returns its console since the request. */
async function reboot(...flags: string[]): Promise<string> {
  const from = (await cluster.console(WORKER)).length;
  const since = async () => (await cluster.console(WORKER)).slice(from);
  await cluster.talosctl(WORKER, "reboot", "--wait=false", ...flags);
  await eventually(async () => assert.match(await since(), /(?<!re)boot sequence: done/));
  return await since();
}

containerTest("a database writes to /opt, to /var and to a subPath of the node", async () => {
  cluster = await ContainerCluster.create({ workers: 1 });
  await cluster.kubectl.apply(...databaseObjects(WORKER));
  await untilDatabase(0);
}, { startsMachine: true });

containerTest("CoreDNS runs on both nodes", () => untilDnsIsSpread(cluster));

containerTest("the control plane meets the CIS benchmark, except as documented", async () => {
  const stdout = await cluster.evaluate(MASTER, INSPECT);
  const { blocks, bsize } = await statfs(cluster.path(MASTER, "var"));
  const hasSmallVar = blocks * bsize < 22_000 * 2 ** 20;
  const expected = (await documentedChecks()).filter((one) => one !== "1.2.19" || hasSmallVar);
  assert.deepEqual(unmetChecks(JSON.parse(stdout)), expected);
});

containerTest("the control plane shows strangers only its health, at its own address", async () => {
  const ca = await cluster.talosctl(MASTER, "read", "/etc/kubernetes/pki/ca.crt");
  const script = `const client = Deno.createHttpClient({ caCerts: [${JSON.stringify(ca)}] });
    for (const path of ["livez", "version"]) {
      const { status } = await fetch("https://${cluster.node(MASTER).ip}:6443/" + path, { client });
      console.log(String(status));
    }`;
  assert.equal(await cluster.evaluate(WORKER, script), "200\n401");
});

containerTest("the control plane writes the audit log of Kubernetes to /var", async () => {
  const path = `${cluster.path(MASTER, "var")}/log/audit/kube/kube-apiserver.log`;
  assert.ok((await Deno.readTextFile(path)).startsWith('{"kind":"Event"'));
});

containerTest("a restart of the kubelet adds no mounts to the node", async () => {
  const mounts = () => cluster.talosctl(WORKER, "read", "/proc/1/mounts");
  const before = await mounts();
  await cluster.talosctl(WORKER, "service", "kubelet", "restart");
  await untilDatabase(0);
  const outsideOfPods = (text: string) =>
    text.split("\n").filter((line) => !/containerd|kubelet\/pods|netns/.test(line));
  assert.deepEqual(outsideOfPods(await mounts()), outsideOfPods(before));
});

/** Returns the ID of the process of a node whose command line matches. */
async function pidOf(node: string, command: RegExp): Promise<string> {
  const lines = (await cluster.talosctl(node, "processes")).split("\n");
  const pid = lines.find((line) => command.test(line))?.split(/\s+/)[1];
  assert.ok(pid, `no process matches ${command}`);
  return pid;
}

/** Sends SIGSTOP to a process of a node, and returns its ID. */
async function suspend(node: string, command: RegExp): Promise<string> {
  const pid = await pidOf(node, command);
  await cluster.evaluate(node, `Deno.kill(${pid}, "SIGSTOP")`);
  return pid;
}

/** Connects to trustd, which may be idle, and waits until its process closes the connection. */
async function wakeTrustd(): Promise<void> {
  const script = `
    const connection = await Deno.connect({ hostname: "${cluster.node(MASTER).ip}", port: 50001 });
    await connection.closeWrite();
    await new Response(connection.readable).bytes().catch(() => {});`;
  await cluster.evaluate(MASTER, script);
}

containerTest("a new configuration of the scheduler restarts only the scheduler", async () => {
  const programs = [/\/kube-apiserver /, /\/kube-controller-manager /, /\/kube-scheduler /];
  const pids = () => Promise.all(programs.map((command) => pidOf(MASTER, command)));
  const before = await pids();
  const patch = JSON.stringify({ cluster: { scheduler: { config: { parallelism: 7 } } } });
  await cluster.talosctl(MASTER, "patch", "machineconfig", "-p", patch);
  assert.deepEqual((await pids()).map((pid, i) => pid === before[i]), [true, true, false]);
});

containerTest("nodes restart services that hang and report it, and pods keep running", async () => {
  await suspend(WORKER, /containerd .*--config/);
  await wakeTrustd();
  await suspend(MASTER, / trustd$/);
  for (const [node, id] of [[WORKER, "cri"], [MASTER, "trustd"]] as const) {
    await eventually(async () => {
      const { causes, history } = await why(cluster, ...at(cluster, node));
      assert.deepEqual([causes, history.map(problemId)], [[], [`service.restarted/${id}`]]);
    }, 180_000);
  }
  await cluster.talosctl(WORKER, "service", "cri", "restart");
  await untilDatabase(0);
});

containerTest("a pod with a subPath that the node cannot keep does not start", async () => {
  const volumeMounts = [{ name: "data", mountPath: "/data", subPath: "database" }];
  await cluster.kubectl.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "lost", namespace: "kube-system" },
    spec: {
      nodeName: WORKER,
      containers: [{ name: "app", image: IMAGES.pause, volumeMounts }],
      volumes: [{ name: "data", hostPath: { path: "/data/pvc", type: "DirectoryOrCreate" } }],
    },
  });
  await eventually(async () => {
    const events = await cluster.kubectl.print(["events", ...SYSTEM, "--for", "pod/lost"]);
    assert.match(events, /mkdir \/data: read-only file system/);
  });
  await cluster.kubectl.print(["delete", ...SYSTEM, "pod", "lost", "--wait=false"]);
});

containerTest(
  "a reboot that a budget forbids is refused, and the database keeps running",
  async () => {
    await assert.rejects(
      cluster.talosctl(WORKER, "reboot", "--wait=false"),
      /cannot evict pod kube-system\/database-0: disruption budget database needs 1 .*--force/,
    );
    await untilDatabase(0);
  },
);

containerTest("a forced reboot stops the pods in order, and keeps their data", async () => {
  assert.doesNotMatch(await reboot("--force"), /evicted kube-system\/database-0|Cannot stop pod/);
  await untilDatabase(1);
});

containerTest(
  "without the budget, a reboot evicts the database before its storage stops",
  async () => {
    await cluster.kubectl.print(["delete", ...SYSTEM, "poddisruptionbudget", "database"]);
    assert.match(await reboot(), /evicted kube-system\/database-0/);
    await untilDatabase(2);
  },
);

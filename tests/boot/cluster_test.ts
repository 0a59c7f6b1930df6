/**
 * Tests a cluster of several machines from `talosctl cluster create`: one machine loses its data, one is
 * disconnected for a while, one leaves and is replaced, and one is lost. Each test continues with the cluster
 * of the previous one.
 */
import assert from "node:assert/strict";
import { clusterTest } from "./kubernetes.ts";
import { KERNEL_FLAGS, until } from "./node.ts";
import { say } from "./served_images.ts";
import { eventually, MASTERS, SeveralMachines, WORKER } from "./several_machines.ts";

/** Time for a boot that pulls all images again. */
const JOIN_MS = 45 * 60_000;
/** The load balancer probes every 2 s, and a pending call must end first. */
const FAIL_OVER_MS = 5 * 60_000;
const [FIRST, ...OTHERS] = MASTERS;

let directory: string;
let cluster: SeveralMachines;
/** ID of the lost etcd member, and a function that starts the replacement machine. */
let lost: string | undefined;
let replaceFirst: () => Promise<void>;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "cluster-create-" });
});

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

async function assertReady(names: readonly string[]): Promise<void> {
  assert.deepEqual(await cluster.readyNodes(), names);
}

clusterTest("three control planes, one of type init, and a worker become Ready", async () => {
  cluster = await SeveralMachines.create(directory, {
    name: "several",
    workers: 1,
    flags: ["--with-init-node", ...KERNEL_FLAGS],
  });
  await assertReady(cluster.names);
  assert.deepEqual(await cluster.memberNames(), cluster.masterNames);
}, { startsMachine: true });

clusterTest("one endpoint responds for all control planes", async () => {
  const answer = await cluster.user.print(["-n", MASTERS.join(), "memory"]);
  assert.deepEqual(firstColumn(answer), [...MASTERS]);
});

clusterTest("the init node rejoins the cluster after losing its EPHEMERAL partition", async () => {
  const uid = await cluster.writeMarker("before");
  const before = await cluster.members();
  await cluster.user.print([
    ...["-n", FIRST, "reset", "--graceful=false", "--reboot"],
    ...["--system-labels-to-wipe", "EPHEMERAL"],
  ]);
  await eventually(async () => {
    const after = await cluster.members();
    assert.notEqual(after.get(FIRST), before.get(FIRST));
    for (const address of OTHERS) assert.equal(after.get(address), before.get(address));
  }, JOIN_MS);
  // The node's old etcd member has been removed.
  assert.deepEqual(await cluster.memberNames(), cluster.masterNames);
  await eventually(() => assertReady(cluster.names), JOIN_MS);
  assert.deepEqual(await cluster.readMarker(), { uid, written: "before" });
});

clusterTest(
  "a disconnected etcd leader is replaced, and becomes a follower when it is back",
  async () => {
    const members = await cluster.members();
    const leader = await cluster.leader();
    const index = MASTERS.findIndex((address) => members.get(address) === leader);
    const [cut, others] = [cluster.masterNames[index]!, MASTERS.filter((_, i) => i !== index)];
    await cluster.setLink(cut, false);
    try {
      const began = performance.now();
      await until(
        async () => assert.notEqual(await cluster.leader(others), leader),
        FAIL_OVER_MS,
      );
      say(`etcd has a new leader after ${Math.round((performance.now() - began) / 1_000)} s`);
      await until(async () => void await cluster.writeMarker("without the leader"), FAIL_OVER_MS);
    } finally {
      await cluster.setLink(cut, true);
    }
    await eventually(async () => assert.notEqual(await cluster.leader(), leader), JOIN_MS);
    await eventually(() => assertReady(cluster.names), JOIN_MS);
    // Calls can time out while the member catches up and its API server starts to serve again.
    await eventually(async () => {
      assert.deepEqual(await cluster.members(), members);
      assert.equal((await cluster.readMarker()).written, "without the leader");
    }, FAIL_OVER_MS);
  },
);

clusterTest(
  "a worker is no longer Ready after a reset, and a blank machine replaces it",
  async () => {
    const [worker] = cluster.names.slice(-1);
    const replace = await cluster.replacement(worker!);
    await cluster.user.print(["-n", WORKER, "reset", "--graceful", "--reboot=false"]);
    await eventually(() => assertReady(cluster.masterNames), JOIN_MS);
    await cluster.kubectl.print(["delete", "node", worker!, "--ignore-not-found"]);
    await replace();
    await eventually(() => assertReady(cluster.names), JOIN_MS);
  },
);

clusterTest("the cluster keeps running without its first machine", async () => {
  const [first] = cluster.masterNames;
  replaceFirst = await cluster.replacement(first!);
  lost = (await cluster.members()).get(FIRST);
  await cluster.kill(first!);
  await until(async () => {
    const answer = await cluster.user.print(["-n", OTHERS.join(), "memory"]);
    assert.deepEqual(firstColumn(answer), OTHERS);
  }, FAIL_OVER_MS);
  await until(async () => void await cluster.writeMarker("without the first"), FAIL_OVER_MS);
  assert.equal((await cluster.readMarker()).written, "without the first");
});

clusterTest(
  "a graceful reset of a control plane is rejected while another etcd member is down",
  async () => {
    const [second] = OTHERS;
    const { code, stderr } = await cluster.user.run(["-n", second!, "reset", "--graceful"]);
    assert.equal(code, 1);
    assert.match(stderr, /etcd member \w+ is not healthy; all members must be healthy/);
    const answer = await cluster.user.print(["-n", OTHERS.join(), "memory"]);
    assert.deepEqual(firstColumn(answer), OTHERS);
  },
);

clusterTest("a blank machine replaces the lost one", async () => {
  await replaceFirst();
  await eventually(
    async () => assert.notEqual((await cluster.members()).get(FIRST), lost),
    JOIN_MS,
  );
  assert.deepEqual(await cluster.memberNames(), cluster.masterNames);
  await eventually(() => assertReady(cluster.names), JOIN_MS);
  assert.equal((await cluster.readMarker()).written, "without the first");
});

/** Returns the first column of a table without its header. */
function firstColumn(table: string): string[] {
  return table.trimEnd().split("\n").slice(1).map((line) => line.split(/\s+/)[0] ?? "").toSorted();
}

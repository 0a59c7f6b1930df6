/**
 * Tests `plan` and `sync` with three control planes and a worker, while clients write to
 * Kubernetes. Each test continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { startWriters } from "../faults/run.ts";
import type { Writers } from "../faults/writers.ts";
import { say } from "../support/served_images.ts";
import { Operator } from "./_sync.ts";
import { unlist } from "./_three_control_planes.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const LONG = { size: "long" } as const;
const FIRST = "test-master-1";
const SECOND = "test-master-2";
const THIRD = "test-master-3";
const WORKER = "test-worker-1";

let cluster: ContainerCluster;
let operator: Operator;
let writers: Writers;

Deno.test.afterAll(async () => {
  await writers?.[Symbol.asyncDispose]();
  await cluster?.[Symbol.asyncDispose]();
});

/** Returns the nodes whose history of configurations has changed during `work`. */
async function touchedBy(work: () => Promise<unknown>): Promise<string[]> {
  const read = () =>
    Promise.all(
      cluster.names.map((name) =>
        Deno.readTextFile(join(cluster.path(name, "state"), "changes.json")).catch(() => "")
      ),
    );
  const before = await read();
  await work();
  const after = await read();
  return cluster.names.filter((_, at) => before[at] !== after[at]);
}

containerTest("blank nodes become a healthy cluster by one sync", async () => {
  cluster = await ContainerCluster.create({ blank: true, masters: 3, workers: 1 });
  operator = new Operator(cluster);
  await operator.sync(["--new", cluster.names.join()]);
  await operator.expect(0, "-n", cluster.masters[0]!, "health", "--wait-timeout", "1m");
  await cluster.fetchKubeconfig();
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
  writers = await startWriters(cluster);
}, { ...LONG, startsMachine: true });

containerTest("plan returns 0, and 2 after an edit or a staged change", async () => {
  await operator.expect(0, "plan");
  const EDITOR = "sed -i 's/^machine:/&\\n    nodeLabels: {by: hand}/'";
  await cluster.user.print(["-n", cluster.node(SECOND).ip, "edit", "mc"], { EDITOR });
  await cluster.talosctl(WORKER, "patch", "mc", "--on-reboot", "-p", "{machine: {env: {A: b}}}");
  const text = await operator.expect(2, "plan");
  assert.match(text, /1\. test-worker-1: discard .*\n2\. test-master-2: [^]*- +by: hand/);
  assert.deepEqual(await touchedBy(() => operator.sync()), [SECOND, WORKER]);
  await operator.expect(0, "plan");
}, LONG);

const WRONG = {
  gateway: `{network: {interfaces: [{interface: eth0, cidr: "{{ .Node.IP }}/24",
    routes: [{network: 0.0.0.0/0, gateway: 10.0.2.99}]}]}}`,
  clusterDNS: "{kubelet: {clusterDNS: [10.96.0.100]}}",
};
for (const [name, machine] of Object.entries(WRONG)) {
  containerTest(`a wrong ${name} for all nodes touches one, which rolls back`, async () => {
    const touched = await touchedBy(async () => {
      using _ = operator.write("all/wrong.yaml.tpl", `machine: ${machine}`);
      const text = await operator.expect(1, "sync", "--yes");
      assert.match(text, /test-worker-1: the change was rolled back: [^]*\nUndone: /);
    });
    assert.deepEqual(touched, [WORKER]);
    await operator.expect(0, "plan");
  }, LONG);
}

containerTest(
  "a killed sync and a reboot at the same time stop one control plane at a time",
  async () => {
    const etcd = { extraArgs: { "snapshot-count": "20000" } };
    operator.write(`node/${SECOND}/etcd.yaml`, { cluster: { etcd } });
    const isDown = (name: string) =>
      cluster.inNetwork(["timeout", "3", "bash", "-c", `</dev/tcp/${cluster.node(name).ip}/2379`])
        .then(({ code }) => code !== 0);
    let mostDown = 0;
    const timer = setInterval(async () => {
      const down = await Promise.all([FIRST, SECOND, THIRD].map(isDown));
      mostDown = Math.max(mostDown, down.filter(Boolean).length);
    }, 1_000);
    const others = [THIRD, WORKER].map((name) => cluster.node(name).ip).join();
    await Promise.all([operator.sync([], [8_000]), operator.expect(0, "-n", others, "reboot")])
      .finally(() => clearInterval(timer));
    assert.equal(mostDown, 1);
    assert.deepEqual(await Promise.all(cluster.names.map((one) => cluster.boots(one))), [
      1,
      1,
      2,
      2,
    ]);
    assert.match(await Deno.readTextFile(operator.log), /waiting for the cluster lock, held by/);
  },
  LONG,
);

containerTest("sync replaces a control plane, although it is killed", async () => {
  const { name } = await cluster.add("control-plane");
  unlist(operator, FIRST);
  const limitsMs = [1_000, 2_000, 6_000, 2_000, 4_000, 6_000, 8_000];
  await operator.sync(["--new", name, "--remove", FIRST], limitsMs);
  assert.deepEqual(await cluster.memberNames(), [SECOND, THIRD, name]);
  await operator.expect(0, "plan");
}, LONG);

containerTest("after ten kills, no acknowledged write is lost", async () => {
  while (operator.kills < 10) {
    operator.write("all/label.yaml", { machine: { nodeLabels: { round: crypto.randomUUID() } } });
    await operator.sync([], Array(10 - operator.kills).fill(3_000));
  }
  await operator.expect(0, "plan");
  say(`${writers.acknowledged.length} writes were acknowledged`);
  assert.ok(writers.acknowledged.length > 100);
  writers.checkOrder();
  await writers.checkStored(0, [SECOND, THIRD]);
}, LONG);

containerTest("a control plane that is down stops a plan, unless --remove names it", async () => {
  await cluster.kill(SECOND);
  assert.match(await operator.expect(1, "plan"), /test-master-2: the control plane node is down/);
  await operator.sync(["--remove", SECOND]);
  unlist(operator, SECOND);
  assert.deepEqual(await cluster.memberNames(), [THIRD, "test-master-4"]);
  await operator.expect(0, "plan");
  await writers.checkStored(0, [THIRD]);
}, LONG);

containerTest("no output has a secret, and there is no temporary file", async () => {
  const text = await Deno.readTextFile(join(cluster.folder, "secrets.yaml"));
  const secrets = text.match(/(?<=: )\S{20,}/g) ?? [];
  const log = await Deno.readTextFile(operator.log);
  assert.ok(secrets.length >= 10);
  assert.deepEqual([...secrets, "PRIVATE KEY"].filter((secret) => log.includes(secret)), []);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(operator.temporary)), []);
}, LONG);

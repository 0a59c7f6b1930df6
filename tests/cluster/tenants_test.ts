/** Tests rollouts, drains, a restore and `why` in a cluster with a hostile tenant. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { countersOf } from "../bench/_counters.ts";
import {
  BRACKETS_DEPLOYMENT,
  bracketsPod,
  createTenant,
  IMMUTABLE_TOKEN,
  LONG_EVENT,
  LONG_SELECTOR_DEPLOYMENT,
  TENANT,
} from "../support/hostile_objects.ts";
import { Shop, shopObject, WORKERS, workload } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";

const LONG = { size: "long" } as const;
const CONTROL_PLANE = "test-master-1";
const KEY = { path: "/var/agent/key", op: "create", permissions: 0o644, content: "1" };
/** It is ready only while its node has the file. */
const AGENT = workload("agent", {
  kind: "DaemonSet",
  probe: "test -s /host/agent/key",
  pod: { volumes: [{ name: "host", hostPath: { path: "/var" } }] },
  container: { volumeMounts: [{ name: "host", mountPath: "/host" }] },
});

let started: Promise<Shop> | undefined;
Deno.test.afterAll(async () => await (await started)?.[Symbol.asyncDispose]());

async function start(): Promise<Shop> {
  const files = { "worker/key.yaml": { machine: { files: [KEY] } } };
  const shop = await Shop.start({ blank: true, masters: 1, workers: 2 }, files);
  await shop.apply([AGENT]);
  await shop.untilReady([AGENT]);
  using kube = await shop.cluster.kubeClient();
  await createTenant(kube, [
    LONG_EVENT,
    BRACKETS_DEPLOYMENT,
    LONG_SELECTOR_DEPLOYMENT,
    ...[CONTROL_PLANE, ...WORKERS].map(bracketsPod),
    IMMUTABLE_TOKEN,
  ]);
  return shop;
}

function tenantTest(title: string, test: (shop: Shop) => Promise<void>): void {
  containerTest(title, async () => await test(await (started ??= start())), LONG);
}

tenantTest(
  "why checks workloads with long values, and its reader exits when idle",
  async (shop) => {
    const { cluster, operator } = shop;
    const { text } = await operator.run(["why"]);
    assert.doesNotMatch(text, /^Not fully checked/m);
    const runsReader = async () =>
      (await countersOf(cluster, { node: CONTROL_PLANE })).has("workloads");
    assert.ok(await runsReader());
    await eventually(async () => assert.ok(!await runsReader()), 60_000);
    await eventually(async () => {
      const { text } = await operator.run(["why", "--all"]);
      assert.match(
        text,
        /evil\/long-selector has 0 of 1 pods ready.*secret\s+"missing"\s+not\s+found/s,
      );
    }, 120_000);
  },
);

tenantTest("a harmless rollout completes", async (shop) => {
  const extraArgs = { "image-gc-high-threshold": "90" };
  shop.operator.write("all/harmless.yaml", { machine: { kubelet: { extraArgs } } });
  const { end, text } = await shop.sync();
  assert.equal(end, "done", text);
});

tenantTest("a harmful rollout is undone, unless the namespace is exempt", async (shop) => {
  const { kubectl } = shop.cluster;
  // A trial requires only the pods that have been ready for two minutes.
  await eventually(async () => {
    const path = "{.items[*].status.conditions[?(@.type=='Ready')].lastTransitionTime}";
    const times = await shop.kubectl("get", "pods", "-l", "app=agent", "-o", `jsonpath=${path}`);
    assert.ok(times.split(" ").every((time) => Date.now() - Date.parse(time) > 125_000));
  }, 180_000);
  shop.operator.write("worker/key.yaml", {});
  const undone = await shop.sync();
  assert.equal(undone.end, "undone", undone.text);
  assert.match(undone.text, /rolled back: pod shop\/agent.*shop .*workload-check=false/);
  await shop.works([AGENT]);

  await shop.kubectl("create", "rolebinding", "tenant", "--clusterrole=admin", "--user=tenant");
  const label = ["label", "namespace", "shop", "talos.dev/workload-check=false"];
  await assert.rejects(kubectl.print(["--as=tenant", ...label]), /forbidden/);
  await kubectl.print(label);
  const done = await shop.sync();
  assert.equal(done.end, "done", done.text);
  await shop.kubectl("delete", "daemonset", "agent");
  await kubectl.print(["label", "namespace", "shop", "talos.dev/workload-check-"]);
});

tenantTest("a rollout keeps the node cordoned while it waits for a PDB", async (shop) => {
  const { cluster } = shop;
  const spec = { maxUnavailable: 0, selector: { matchLabels: { app: "web" } } };
  await shop.apply([shopObject("policy/v1", "PodDisruptionBudget", "web", { spec })]);
  const path = "jsonpath={.items[0].spec.nodeName}";
  const node = await shop.kubectl("get", "pods", "-l", "app=web", "-o", path);
  const hosts = [node, ...WORKERS.filter((name) => name !== node)];
  const addresses = hosts.map((name) => cluster.node(name).ip).join();
  const isCordoned = async () =>
    await shop.kubectl("get", "node", node, "-o", "jsonpath={.spec.unschedulable}") === "true";
  const boots = await cluster.boots(node);

  const run = shop.run("-n", addresses, "reboot", "--timeout", "5m");
  await eventually(async () => assert.ok(await isCordoned()), 60_000);
  // A node refuses a request after 40 seconds.
  for (let seconds = 0; seconds < 60; seconds += 2) {
    assert.ok(await isCordoned());
    await systemClock.sleep(2_000);
  }
  assert.equal(await cluster.boots(node), boots);
  await shop.kubectl("patch", "pdb", "web", "-p", '{"spec":{"maxUnavailable":1}}');
  const { end, text } = await run;
  assert.equal(end, "done", text);
  assert.match(text, /cannot evict pod shop\/web-\S+: disruption budget web/);
  assert.equal(await cluster.boots(node), boots + 1);
  await shop.works();
});

tenantTest("a node uncordons itself when the rollout draining it is killed", async (shop) => {
  await shop.kubectl("patch", "pdb", "web", "-p", '{"spec":{"maxUnavailable":0}}');
  const addresses = WORKERS.map((name) => shop.cluster.node(name).ip);
  const path = "jsonpath={.items[0].status.hostIP}";
  const first = await shop.kubectl("get", "pods", "-l", "app=web", "-o", path);
  const nodes = [first, ...addresses.filter((address) => address !== first)].join();
  await shop.operator.run(["-n", nodes, "reboot"], 0, /cannot evict pod/);
  const cordoned = () =>
    shop.kubectl("get", "nodes", "-o", "jsonpath={.items[*].spec.unschedulable}");
  assert.equal(await cordoned(), "true");
  await eventually(async () => assert.equal(await cordoned(), ""), 150_000);
});

tenantTest("a restore completes, and logs the Secret that it cannot change", async (shop) => {
  const { cluster, operator } = shop;
  const { ip } = cluster.node(CONTROL_PLANE);
  const snapshot = `${operator.temporary}/backup.db`;
  await operator.expect(0, "-n", ip, "etcd", "snapshot", snapshot);
  const restore = ["backup", "restore", snapshot, "--force", "--yes", "--timeout=5m"];
  assert.match(await operator.expect(0, ...restore), /the cluster was restored/);
  const log = await cluster.talosctl(CONTROL_PLANE, "logs", "controller-runtime");
  assert.match(
    log,
    new RegExp(`Secret ${TENANT}/token still contains a token that no longer works`),
  );
  await eventually(() => shop.works(), 180_000);
});

/**
 * Tests that a killed `sync` continues a bootstrap and an upgrade of Kubernetes. Each test
 * continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { Operator } from "./_sync.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const LONG = { size: "long" } as const;
const OLD = KUBERNETES_VERSION.replace(/\d+$/, "0");
const NEW = KUBERNETES_VERSION;
const MASTER = "test-master-1";

let cluster: ContainerCluster;
let operator: Operator;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function setVersion(from: string, to: string): void {
  const text = Deno.readTextFileSync(join(cluster.folder, "topf.yaml"));
  operator.write("topf.yaml", text.replace(from, to));
}

containerTest("sync creates a cluster, although it is killed", async () => {
  cluster = await ContainerCluster.create({
    blank: true,
    workers: 1,
    flags: ["--kubernetes-version", OLD],
    alias: (name) => name.replace(`:v${NEW}`, `:v${OLD}`),
  });
  operator = new Operator(cluster);
  await operator.sync(["--new", cluster.names.join()], [2_000, 8_000, 8_000]);
  await cluster.fetchKubeconfig();
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
}, { ...LONG, startsMachine: true });

containerTest(
  "sync upgrades Kubernetes in a step of its own, and downgrades it only with a flag",
  async () => {
    setVersion(OLD, NEW);
    assert.match(await operator.expect(2, "plan"), /^1\. Kubernetes: upgrade from /m);
    await operator.sync([], [30_000]);
    const table = await cluster.kubectl.print(["get", "nodes"]);
    assert.equal(table.split(`v${NEW}`).length - 1, 2);
    await operator.expect(0, "plan");
    setVersion(NEW, OLD);
    const { text } = await operator.run(["plan"]).finally(() => setVersion(OLD, NEW));
    assert.match(text, /the cluster runs .* add --downgrade/);
  },
  LONG,
);

containerTest(
  "sync does not bootstrap an erased control plane whose worker knows the cluster",
  async () => {
    await cluster.kill(MASTER);
    await cluster.erase(MASTER);
    await cluster.start(MASTER);
    const text = await operator.sync(["--new", MASTER]);
    assert.match(text, /not bootstrap it: test-worker-1 used to be in a cluster; .*backup restore/);
    await operator.expect(2, "plan");
  },
  LONG,
);

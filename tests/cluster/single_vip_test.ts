/** Tests API server changes on a single control plane with a virtual IP, which cannot move. */
// @size all
import assert from "node:assert/strict";
import { ContainerCluster, containerTest, eventually, VIP } from "./containers.ts";

const NODE = "test-master-1";

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

function setFlags(extraArgs: Record<string, string>): Promise<string> {
  const patch = JSON.stringify({ cluster: { apiServer: { extraArgs } } });
  return cluster.talosctl(NODE, "patch", "machineconfig", "--patch", patch);
}

/** Checks that the node has never given up the address, and that the API responds there. */
async function assertServesAtVip(): Promise<void> {
  const { program, kubeconfig } = cluster.kubectl;
  const kubectl = [program, "--kubeconfig", kubeconfig, "--server", `https://${VIP}:6443`];
  const { code, stderr } = await cluster.inNetwork([...kubectl, "get", "--raw", "/readyz"]);
  assert.equal(code, 0, stderr);
  const changes = (await cluster.console(NODE)).match(/(?<=virtual IP \S+ was )\w+/g);
  assert.deepEqual(changes, ["added"]);
}

containerTest("a single control plane keeps its virtual IP, and accepts a flag", async () => {
  cluster = await ContainerCluster.create({ vip: true });
  await setFlags({ "default-not-ready-toleration-seconds": "60" });
  assert.match(await cluster.talosctl(NODE, "processes"), /not-ready-toleration-seconds=60/);
  await assertServesAtVip();
}, { startsMachine: true });

containerTest("it rolls back a flag with which the API server exits", async () => {
  await assert.rejects(setFlags({ "token-auth-file": "/missing" }), /rolled back/);
  await eventually(assertServesAtVip, 120_000);
});

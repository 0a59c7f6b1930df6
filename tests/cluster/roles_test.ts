/** Tests that talosctl tells control planes from workers, and the promotion of a worker. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { Operator } from "./_sync.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const WORKER = "test-worker-1";

containerTest("a worker counts as a control plane only after sync --promote", async () => {
  await using cluster = await ContainerCluster.create({ blank: true, masters: 1, workers: 1 });
  const operator = new Operator(cluster);
  await operator.sync(["--new", cluster.names.join()]);
  const first = cluster.node(cluster.masters[0]!).address;
  const worker = cluster.node(WORKER).address;
  const roles = async (endpoints: string) => {
    const { stdout } = await cluster.user.run(["-e", endpoints, "status"]);
    return stdout.match(/\b(controlplane|worker) +v.*/g)?.map((row) => row.split(" ")[0]);
  };
  assert.deepEqual(await roles(`${worker},${first}`), ["controlplane", "worker"]);
  const members = ["-e", first, "-n", cluster.workers[0]!, "etcd", "members"];
  assert.match(await operator.expect(1, ...members), /it has a worker's certificate/);
  assert.match(await operator.expect(0, "upgrade-k8s", "--dry-run"), /worker nodes:/);
  await operator.expect(0, "rotate-ca");

  const file = await Deno.readTextFile(join(cluster.folder, "topf.yaml"));
  operator.write("topf.yaml", file.replace("role: worker", "role: control-plane"));
  assert.match(await operator.expect(1, "plan"), new RegExp(`--promote ${WORKER}`));
  await operator.sync(["--promote", WORKER]);
  await eventually(async () => assert.match(await operator.expect(0, ...members), /test-worker-1/));
  assert.deepEqual(await roles(first), ["controlplane", "controlplane"]);
}, { size: "long", startsMachine: true });

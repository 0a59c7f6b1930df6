/** Tests that the API server gets corrected flags while the kubelet cannot reach it. */
// @size long
import assert from "node:assert/strict";
import { secretPath } from "../../cmd/machined/kubernetes/control_plane/pods.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODE = "10.0.2.15";
const REPLACED_MS = 3 * 60_000;

containerTest("an unreachable API server is replaced after a restart of the kubelet", async () => {
  await using cluster = await ContainerCluster.create();
  const talosctl = (...args: string[]) => cluster.talosctl(NODE, ...args);
  const runWith = async (flag: string, value: string) => {
    const patch = [{ op: "add", path: "/cluster/apiServer/extraArgs", value: { [flag]: value } }];
    await talosctl("patch", "machineconfig", "--skip-trial", "--patch", JSON.stringify(patch));
    await eventually(async () => {
      const servers = (await talosctl("processes")).match(/\/kube-apiserver .*/g);
      assert.deepEqual(servers?.map((line) => line.includes(`--${flag}=${value}`)), [true]);
    }, REPLACED_MS);
  };
  // This server refuses the kubelet, and holds the port that its successor needs.
  await runWith("client-ca-file", secretPath("kube-apiserver", "aggregator-ca.crt"));
  const starts = async () => (await talosctl("logs", "kubelet")).split("main sync loop").length;
  const before = await starts();
  await talosctl("service", "kubelet", "restart");
  await eventually(async () => assert.ok(await starts() > before));

  await runWith("event-ttl", "47m");
  await eventually(async () => assert.deepEqual(await cluster.readyNodes(), cluster.names));
  const log = await talosctl("logs", "controller-runtime");
  assert.match(log, /has not replaced kube-apiserver.*pod kube-system\/kube-apiserver\S+ stopped/s);
  assert.equal(await cluster.boots(NODE), 1);
}, { size: "long" });

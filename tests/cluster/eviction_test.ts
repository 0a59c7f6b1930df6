/**
 * Tests eviction thresholds with a real kubelet: one that is safe, one that is already crossed, and
 * one that is crossed during its trial.
 */
// @size long
import assert from "node:assert/strict";
import { statfs } from "node:fs/promises";
import { MASTER, savedConfig, sharedCluster, tryChange, WORKER } from "./_cases.ts";
import { containerTest, eventually } from "./containers.ts";

/** The kubelet checks its thresholds every 10 seconds, and updates the Node as often. */
const REPORT_SECONDS = 20;

/** Nodes share the host's disk, so this allows for what other programs write and delete. */
const MARGIN_BYTES = 2 ** 30;

const onCluster = sharedCluster();

containerTest("a trial watches a safe eviction threshold before it keeps it", async () => {
  await onCluster(async (cluster) => {
    const { result, seconds, output } = await tryChange(cluster, {
      title: "a safe eviction threshold",
      node: WORKER,
      field: "machine.kubelet.extraConfig",
      value: { evictionHard: { "memory.available": "1Mi" } },
    });
    assert.equal(result, "kept", output);
    assert.match(output, /checking that pods stay ready for at least 30s/);
    assert.ok(seconds > REPORT_SECONDS, output);
  });
}, { size: "long" });

containerTest("a node refuses an eviction threshold that is already crossed", async () => {
  await onCluster(async (cluster) => {
    for (const signal of ["nodefs.available", "imagefs.available", "pid.available"]) {
      const { result, output } = await tryChange(cluster, {
        title: "a crossed eviction threshold",
        node: WORKER,
        field: "machine.kubelet.extraConfig",
        value: { evictionHard: { [signal]: "99.999%" } },
      });
      assert.equal(result, "refused", output);
      assert.ok(output.includes(`${signal}<99.999% is already crossed`), output);
    }
    assert.doesNotMatch(await cluster.kubectl.print(["get", "pods"]), /Evicted/);
  });
}, { size: "long" });

containerTest("a rollout ends as Stopped and names the pod that the kubelet evicted", async () => {
  await onCluster(async (cluster) => {
    const before = await savedConfig(cluster, WORKER);
    const directory = cluster.path(WORKER, "var");
    const { bavail, bsize } = await statfs(directory);
    const threshold = `${Math.floor((bavail * bsize - MARGIN_BYTES) / 1_024)}Ki`;
    const extraConfig = { evictionHard: { "nodefs.available": threshold } };
    const patch = JSON.stringify({ machine: { kubelet: { extraConfig } } });
    const args = ["-n", `${WORKER},${MASTER}`, "patch", "machineconfig", "--patch", patch];
    const rollout = cluster.user.run(args);

    await eventually(
      async () => assert.ok((await savedConfig(cluster, WORKER)).includes(threshold)),
      180_000,
    );
    await using cleanup = new AsyncDisposableStack();
    const filler = await Deno.makeTempFile({ dir: `${directory}/..` });
    cleanup.defer(() => Deno.remove(filler));
    const fill = new Deno.Command("fallocate", { args: ["-l", `${2 * MARGIN_BYTES}`, filler] });
    assert.ok((await fill.output()).success);

    const { code, stderr } = await rollout;
    assert.equal(code, 1, stderr);
    assert.match(stderr, /^10\.0\.2\.16: the kubelet evicted .*“default\/workload-/m);
    assert.match(stderr, /^Stopped: the nodes are back on their previous configurations, but/m);
    assert.equal(await savedConfig(cluster, WORKER), before);
  });
}, { size: "long" });

/**
 * Tests that a trial gives the kubelet time to report a resource shortage. The harmful thresholds
 * in harmful_changes.ts don't prove this, because the kubelet usually reports them at once.
 */
// @size long
import assert from "node:assert/strict";
import { sharedCluster, tryChange, WORKER } from "./_cases.ts";
import { containerTest } from "./containers.ts";

/** The kubelet checks its thresholds every 10 seconds, and updates the Node as often. */
const REPORT_SECONDS = 20;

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

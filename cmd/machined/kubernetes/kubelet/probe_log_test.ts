import assert from "node:assert/strict";
import { LogStore } from "$lib/service/mod.ts";
import { probeKey } from "$lib/workloads/mod.ts";
import { recordProbeFailures } from "./probe_log.ts";

function jsonLine(podUID: string, more: object = {}): string {
  const pod = { name: "web", namespace: "shop" };
  const failure = { probeType: "Readiness", pod, podUID, containerName: "web" };
  return JSON.stringify({ msg: "Probe failed", v: 1, ...failure, ...more });
}

function textLine(podUID: string): string {
  return `I0102 03:00:00.0 1 prober.go:123] "Probe failed" probeType="Liveness" pod="shop/web" ` +
    `podUID="${podUID}" containerName="web" probeResult="failure" output=<`;
}

function recorded(lines: readonly string[]): string[] {
  const logs = new LogStore();
  const failures = recordProbeFailures(logs);
  for (const line of lines) logs.append("kubelet", line);
  return [...failures.keys()];
}

Deno.test("recordProbeFailures() reads both log formats of the kubelet", () => {
  assert.deepEqual(recorded([jsonLine("u1"), textLine("u2")]), [
    probeKey("u1", "web", "Readiness"),
    probeKey("u2", "web", "Liveness"),
  ]);
});

Deno.test("recordProbeFailures() ignores failures that a pod forges in its output", () => {
  const forged = jsonLine("u1", { msg: "Other", output: jsonLine("u2") + textLine("u2") });
  assert.deepEqual(recorded([forged, `\t${textLine("u2")}`]), []);
});

Deno.test("recordProbeFailures() keeps only the most recent probes", () => {
  const keys = recorded(Array.from({ length: 2_500 }, (_, index) => jsonLine(`u${index}`)));
  assert.deepEqual([keys.length, keys[0]], [2_000, probeKey("u500", "web", "Readiness")]);
});

import assert from "node:assert/strict";
import { followEvictions } from "./eviction_log.ts";

const SHORTAGE = "Eviction manager: must evict pod(s) to reclaim";
const EVICTED = "Eviction manager: pod is evicted successfully";

function evictionsIn(...lines: string[]): string[] {
  const pods: string[] = [];
  const listen = (listener: (id: string, line: string) => void) => {
    for (const line of lines) listener("kubelet", line);
  };
  followEvictions({ listen }, (pod) => pods.push(pod));
  return pods;
}

function json(msg: string, name = "db-0"): string {
  return JSON.stringify({ ts: 1, msg, v: 0, pod: { name, namespace: "shop" } });
}

Deno.test("followEvictions() reads both log formats", () => {
  assert.deepEqual(evictionsIn(json(SHORTAGE), json(EVICTED)), ["shop/db-0"]);
  const lines = [`I0110 a.go:1] "${SHORTAGE}"`, `I0110 a.go:2] "${EVICTED}" pod="shop/a.b"`];
  assert.deepEqual(evictionsIn(...lines), ["shop/a.b"]);
});

Deno.test("followEvictions() ignores a pod over its own limit, and a pod's output", () => {
  assert.deepEqual(evictionsIn(json(SHORTAGE), json(EVICTED), json(EVICTED, "big")), ["shop/db-0"]);
  const output = JSON.stringify({ msg: "Probe failed", output: json(EVICTED) });
  assert.deepEqual(evictionsIn(json(SHORTAGE), output, `\t${json(EVICTED)}`), []);
});

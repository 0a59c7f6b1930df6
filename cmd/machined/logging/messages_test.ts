import assert from "node:assert/strict";
import { kernelMessage, serviceMessage } from "./messages.ts";

const NOW = "2026-01-02T03:04:05.000Z";

Deno.test("serviceMessage() finds the level, the time and the fields of JSON lines", () => {
  const earlier = "2026-01-01T00:00:00.000Z";
  for (
    const [line, expected] of [
      ["plain", {}],
      ["{broken", {}],
      ["E0102 03:04:05.1 1 kubelet.go:1] failed", { "talos-level": "error" }],
      ['time="x" level=warning msg="slow"', { "talos-level": "warn" }],
      [`${earlier} started`, { "talos-time": earlier }],
      [
        '{"level":"warn","msg":"slow","took":"1s","talos-service":"other"}',
        { msg: "slow", took: "1s", "talos-level": "warn" },
      ],
    ] as const
  ) {
    const usual = { msg: line, "talos-level": "info", "talos-service": "etcd", "talos-time": NOW };
    assert.deepEqual(serviceMessage("etcd", line, Date.parse(NOW)), { ...usual, ...expected });
  }
});

Deno.test("kernelMessage() has the fields of Talos 1.x", () => {
  const record = { facility: "kern", priority: "crit", sequence: 7, atUs: 5e6, message: "hot" };
  assert.deepEqual(kernelMessage(record, Date.parse(NOW) - 5_000), {
    clock: 5e6,
    facility: "kern",
    msg: "hot",
    priority: "crit",
    seq: 7,
    "talos-level": "error",
    "talos-time": NOW,
  });
});

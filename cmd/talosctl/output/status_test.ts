import assert from "node:assert/strict";
import { diagnose } from "$lib/diagnosis/mod.ts";
import { planeReport as plane } from "$lib/diagnosis/testing.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { nodeStatuses, statusRows } from "./status.ts";

const { NO_QUORUM, QUORUM } = EtcdState;

Deno.test("statusRows() shows what Kubernetes knows about a node that does not answer", () => {
  const reports = [
    { node: "w", error: "no route" },
    plane("b", NO_QUORUM, "etcd.noQuorum"),
    plane("a", QUORUM, undefined, 30_000),
  ];
  const rows = statusRows(nodeStatuses(reports, reports, diagnose(reports, 0)));
  assert.deepEqual(rows.slice(1).map((row) => row.join("|")), [
    "a|host-a|controlplane|v1|-|-|healthy|-|-",
    "b|host-b|controlplane|v1|-|-|no quorum|-|The other etcd members are unreachable",
    "w|host-w|worker|-|v1.37.3|yes|-|-|The node is unreachable",
  ]);
});

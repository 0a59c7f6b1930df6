import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { diagnose, type NodeReport } from "$lib/diagnosis/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { EtcdState, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { nodeStatuses, statusRows } from "./status.ts";

const { UNSPECIFIED, NO_QUORUM, QUORUM } = EtcdState;

/** Returns the answer of a control plane. With `heartbeatMs`, Kubernetes lists the worker `w`. */
function plane(
  node: string,
  etcd: EtcdState,
  code?: ProblemCode,
  heartbeatMs?: number,
): NodeReport {
  const { summary = "" } = code ? PROBLEM_TYPES[code] : {};
  const heartbeatAge = durationFromMs(heartbeatMs ?? 0);
  const nodes = [{
    name: "host-w",
    address: "w",
    ready: true,
    kubeletVersion: "v1.37.3",
    heartbeatAge,
  }];
  return {
    node,
    answer: create(NodeProblemsSchema, {
      hostname: `host-${node}`,
      problems: code ? [{ code, summary, confirmed: true }] : [],
      state: { machineType: "controlplane", version: "v1", etcd },
      ...heartbeatMs === undefined ? {} : { members: { complete: true, nodes } },
    }),
  };
}

function firstCause(report: NodeReport, ...others: NodeReport[]) {
  return diagnose([report], 0, { others }).causes[0]!;
}

Deno.test("diagnose() advises no restore or bootstrap while another member has a quorum", () => {
  for (const code of ["etcd.noQuorum", "etcd.dataLost", "etcd.notBootstrapped"] as const) {
    const own = plane("a", UNSPECIFIED, code);
    const cause = firstCause(own, plane("b", QUORUM), plane("c", QUORUM));
    assert.equal(cause.code, "etcd.peersUnreachable");
    assert.match(cause.detail, /quorum on b, c$/);
    assert.doesNotMatch(cause.remedy, /talosctl|snapshot/);
    assert.equal(firstCause(own, plane("b", UNSPECIFIED)).code, code);
  }
});

Deno.test("diagnose() does not take a node as evidence about itself", () => {
  const again = { ...plane("a", QUORUM), node: "balancer" };
  assert.equal(firstCause(plane("a", NO_QUORUM, "etcd.noQuorum"), again).code, "etcd.noQuorum");
});

Deno.test("diagnose() advises no reset or bootstrap while the other members lack a quorum", () => {
  for (const code of ["etcd.removed", "etcd.notBootstrapped"] as const) {
    assert.doesNotMatch(
      firstCause(plane("a", UNSPECIFIED, code), plane("b", NO_QUORUM)).remedy,
      /talosctl/,
    );
  }
  const { remedy } = firstCause(plane("a", UNSPECIFIED, "etcd.removed"), plane("b", QUORUM));
  assert.match(remedy, /"talosctl -n a copy .*"talosctl -n a reset /);
});

Deno.test("diagnose() tells a node that is off from a blocked API and a foreign certificate", () => {
  const code = (error: string, heartbeatMs?: number) =>
    firstCause({ node: "w", error }, plane("a", QUORUM, undefined, heartbeatMs)).code;
  assert.equal(code("connection timed out", 4_000), "node.apiUnreachable");
  assert.equal(code("connection timed out", 30_000), "node.unreachable");
  assert.equal(code("connection timed out"), "node.unreachable");
  assert.equal(code("self-signed certificate in certificate chain", 4_000), "node.untrusted");
});

Deno.test("diagnose() does not take an error of a trusted node for a foreign certificate", () => {
  const error = "Cannot read the certificate of etcd";
  assert.equal(firstCause({ node: "w", error, status: "Internal" }).code, "node.unreachable");
});

Deno.test("diagnose() blames the way to the endpoint while Kubernetes answers elsewhere", () => {
  const own = plane("a", QUORUM, "endpoint.unreachable");
  assert.match(
    firstCause(own, plane("b", QUORUM, undefined, 0)).remedy,
    /^Kubernetes answers on b,/,
  );
  assert.match(firstCause(own, plane("b", QUORUM)).remedy, /control plane is running/);
});

Deno.test("diagnose() gives each command of a remedy its node and the flags of the user", () => {
  const worker = (code: ProblemCode) => {
    const report = plane("w", UNSPECIFIED, code);
    report.answer!.state!.machineType = "worker";
    return report;
  };
  const options = {
    others: [{ ...plane("vip", QUORUM), target: "a" }],
    flags: ["--context", "my lab"],
  };
  const remedy = (code: ProblemCode) => diagnose([worker(code)], 0, options).causes[0]!.remedy;
  assert.match(
    remedy("node.notRegistered"),
    /"talosctl --context 'my lab' -n w service kubelet restart"/,
  );
  assert.match(remedy("config.missing"), /"talosctl -n w apply-config --insecure"/);
  assert.match(remedy("certificate.caExpiring"), /"talosctl --context 'my lab' rotate-ca"/);
  assert.match(remedy("kubelet.notApproved"), /-n a logs machined" shows/);
});

Deno.test("statusRows() shows what Kubernetes knows about a node that does not answer", () => {
  const reports = [
    { node: "w", error: "no route" },
    plane("b", NO_QUORUM, "etcd.noQuorum"),
    plane("a", QUORUM, undefined, 30_000),
  ];
  const rows = statusRows(nodeStatuses(reports, reports, diagnose(reports, 0)));
  assert.deepEqual(rows.slice(1).map((row) => row.join("|")), [
    "a|host-a|controlplane|v1|-|-|healthy|-|-",
    "b|host-b|controlplane|v1|-|-|no quorum|-|The other etcd members do not answer",
    "w|host-w|worker|-|v1.37.3|yes|-|-|The node does not answer",
  ]);
});

import assert from "node:assert/strict";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { diagnose, type NodeReport } from "./mod.ts";
import { planeReport as plane } from "./testing.ts";

const { UNSPECIFIED, NO_QUORUM, QUORUM } = EtcdState;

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
    /^Kubernetes is responding on b,/,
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
  assert.match(remedy("config.missing"), /"talosctl -n w apply-config --insecure --file FILE"/);
  assert.match(remedy("certificate.caExpiring"), /"talosctl --context 'my lab' rotate-ca"/);
  assert.match(remedy("kubelet.notApproved"), /-n a logs machined" shows/);
});

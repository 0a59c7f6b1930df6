import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { diagnose, isSerious, needsEvidence, type NodeReport } from "$lib/diagnosis/mod.ts";
import { EtcdState, NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { clusterToJoin } from "../backup/rejoin.ts";
import { nodeStatuses } from "./status.ts";

const ORIGINAL = { id: "1" };
const RESTORED = { id: "2", restoreRevision: 10n, replaced: ["1"] };
const RESTORED_ELSEWHERE = { id: "3", restoreRevision: 20n, replaced: ["1"] };

function plane(node: string, etcdCluster: object, etcd = EtcdState.QUORUM): NodeReport {
  const state = { machineType: "controlplane", etcd, etcdCluster };
  const answer = create(NodeProblemsSchema, { hostname: `host-${node}`, state });
  return { node, answer, isProven: true, isControlPlane: true };
}

function etcdColumn(cluster: readonly NodeReport[]): string[] {
  return nodeStatuses(cluster, cluster, diagnose(cluster, 0)).map(({ etcd }) => etcd);
}

Deno.test("diagnose() gives each control plane of a replaced cluster its own command", () => {
  const cluster = [plane("a", RESTORED), plane("b", ORIGINAL), plane("c", ORIGINAL)];
  const { causes } = diagnose(cluster, 0);
  assert.ok(causes.every((cause) => cause.code === "etcd.replaced" && isSerious(cause)));
  assert.deepEqual(causes.map(({ remedy }) => /"(.*)"/.exec(remedy)?.[1]), [
    "talosctl -n b etcd rejoin",
    "talosctl -n c etcd rejoin",
  ]);
  assert.deepEqual(etcdColumn(cluster), ["healthy", "replaced", "replaced"]);
  assert.ok(needsEvidence(cluster[1]!));
});

Deno.test("diagnose() chooses no side if neither cluster has replaced the other", () => {
  const cluster = [plane("a", RESTORED), plane("b", RESTORED_ELSEWHERE)];
  const [cause, ...others] = diagnose(cluster, 0).causes;
  assert.deepEqual([cause?.code, cause?.nodes, others], ["etcd.split", ["a", "b"], []]);
  assert.match(cause!.remedy, /^decide .*"talosctl -n ADDRESS etcd rejoin"/);
  assert.deepEqual(etcdColumn(cluster), ["split", "split"]);
  assert.deepEqual(diagnose([plane("a", RESTORED), plane("b", RESTORED)], 0).causes, []);
});

Deno.test("diagnose() names the recovery for a silent control plane only without a quorum", () => {
  const silent = { node: "b", error: "no route to host", isControlPlane: true };
  const remedy = (etcd: EtcdState) =>
    diagnose([plane("a", ORIGINAL, etcd), silent], 0).causes[0]!.remedy;
  assert.match(remedy(EtcdState.NO_QUORUM), /permanently lost.* run "talosctl etcd recover"$/);
  assert.doesNotMatch(remedy(EtcdState.QUORUM), /recover/);
});

Deno.test("clusterToJoin() accepts only one other cluster that works and is not replaced", () => {
  const old = plane("b", ORIGINAL);
  const restored = plane("a", RESTORED);
  assert.deepEqual(clusterToJoin(old, [old, restored]), [restored]);
  assert.throws(() => clusterToJoin(restored, [old, restored]), /already in/);
  assert.throws(() => clusterToJoin(old, [old, plane("c", ORIGINAL)]), /already in/);
  assert.throws(() => clusterToJoin(old, [plane("a", RESTORED, EtcdState.NO_QUORUM)]), /no other/);
  assert.throws(
    () => clusterToJoin(old, [restored, plane("c", RESTORED_ELSEWHERE)]),
    /2 other etcd clusters/,
  );
  assert.throws(() => clusterToJoin({ node: "w" }, [restored]), /not a control plane/);
});

Deno.test("diagnose() names the lost quorum when members have started without one", () => {
  const started = (node: string) => {
    const report = plane(node, ORIGINAL, EtcdState.NO_QUORUM);
    const problems = [{ code: "service.down", subject: "etcd", confirmed: true }];
    report.answer!.problems = create(NodeProblemsSchema, { problems }).problems;
    return report;
  };
  const codes = (...cluster: NodeReport[]) => diagnose(cluster, 0).causes.map(({ code }) => code);
  assert.deepEqual(codes(started("a"), started("b")), ["etcd.noQuorum"]);
  assert.match(diagnose([started("a"), started("b")], 0).causes[0]!.remedy, /etcd recover"$/);
  assert.deepEqual(codes(started("a"), plane("b", ORIGINAL)), ["service.down"]);
  assert.deepEqual(codes(started("a")), ["service.down"]);
});

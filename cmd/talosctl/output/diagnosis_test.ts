import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { diagnose, type NodeReport } from "$lib/diagnosis/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { diagnosisLines } from "./diagnosis.ts";

const NOW_MS = Date.parse("2026-01-02T03:04:05Z");

function problem(code: ProblemCode, subject = "", more = {}) {
  const { summary, explains } = PROBLEM_TYPES[code];
  const age = durationFromMs(300_000);
  const detail = "the facts";
  return {
    code,
    subject,
    summary,
    explains: [...explains],
    detail,
    age,
    confirmed: true,
    ...more,
  };
}

function report(node: string, ...problems: ReturnType<typeof problem>[]): NodeReport {
  const changes = [
    { kind: "boot", description: "boot", age: durationFromMs(86_400_000) },
    { kind: "upgrade", description: "upgrade to v7", age: durationFromMs(304_000) },
    { kind: "configuration", description: "configuration 8", age: durationFromMs(10_000) },
  ];
  return {
    node,
    answer: create(NodeProblemsSchema, { hostname: `host-${node}`, problems, changes }),
  };
}

const lines = (...reports: NodeReport[]) => diagnosisLines(diagnose(reports, NOW_MS));

Deno.test("diagnosisLines() explains the root cause, and then a minor one", () => {
  assert.deepEqual(
    lines(report(
      "a",
      problem("certificate.caExpiring", "machine.ca"),
      problem("service.down", "kubelet", { confirmed: false }),
      problem("image.unreachable", "kubelet:v1", { explains: ["service.down/kubelet"] }),
      problem("network.gatewaySilent", "10.0.0.1"),
    )),
    [
      "a (host-a): The gateway is not responding (10.0.0.1) [network.gatewaySilent]",
      "  What:     a says: the facts",
      "  Since:    5 min ago, 2026-01-02T02:59:05Z",
      "  Changes:  upgrade to v7, 4 s earlier",
      "  Effects:  A registry is unreachable (kubelet:v1)",
      "            kubelet is down",
      "  To do:    check the gateway, the address and the VLAN in machine.network.interfaces",
      "",
      "a (host-a): A CA expires soon (machine.ca) [certificate.caExpiring]",
      "  What:     a says: the facts",
      "  Since:    5 min ago, 2026-01-02T02:59:05Z",
      "  Changes:  upgrade to v7, 4 s earlier",
      '  To do:    rotate the CA with "talosctl rotate-ca" before it expires',
    ],
  );
});

Deno.test("diagnosisLines() doesn't date a problem from when a probe noticed it", () => {
  const since = (ageMs: number) =>
    lines(report("a", problem("pods.noNetwork", "", { age: durationFromMs(ageMs) })))[2];
  assert.equal(since(300_000), "  Since:    at least 5 min ago, 2026-01-02T02:59:05Z");
  assert.equal(since(0), "  Since:    unknown, first noticed just now, 2026-01-02T03:04:05Z");
});

Deno.test("diagnose() blames a control plane that is down for the quorum, but not a worker", () => {
  const survivor = report("a", problem("etcd.noQuorum"));
  const causes = (isControlPlane: boolean) =>
    diagnose([survivor, { node: "b", error: "refused", isControlPlane }], NOW_MS).causes
      .map(({ code, consequences }) => [code, ...consequences.map((one) => one.code)]);
  assert.deepEqual(causes(true), [["node.unreachable", "etcd.noQuorum"]]);
  assert.deepEqual(causes(false), [["node.unreachable"], ["etcd.noQuorum"]]);
});

Deno.test("diagnosisLines() names a problem of many nodes once", () => {
  const reports = [..."abcde"].map((node) => report(node, problem("disk.full")));
  assert.match(lines(...reports)[0]!, /^a, b, c, and 2 more: \/var is almost full/);
  assert.equal(lines(...reports).length, lines(reports[0]!).length);
});

Deno.test("diagnosisLines() doesn't name the node that reports a problem of the whole cluster", () => {
  const [first] = lines(report("a", problem("kubernetes.namespaceStuck", "shop")));
  assert.match(first ?? "", /^A namespace is stuck terminating \(shop\)/);
});

Deno.test("diagnosisLines() says that it knows no cause for a symptom, and names the log", () => {
  assert.deepEqual(lines(report("a", problem("service.down", "cri"))).slice(-2), [
    "  Cause:    unknown",
    '  To do:    see "talosctl -n a logs cri"',
  ]);
  assert.deepEqual(lines(report("a")), []);
});

Deno.test("diagnosisLines() explains only one of the causes that have the same remedy", () => {
  const text = lines(report("a", problem("image.denied", "x"), problem("image.denied", "y")));
  assert.deepEqual(text.slice(-2), [
    "Other problems (use --all for details):",
    "  a (host-a): A registry denied access to an image (y)",
  ]);
});

Deno.test("diagnose() lists an earlier change only if its fields can cause the problem", () => {
  const cases: [ProblemCode, string[], boolean][] = [
    ["etcd.databaseFull", ["machine.nodeLabels.zone"], false],
    ["etcd.databaseFull", ["machine.nodeLabels.zone", "cluster.etcd.extraArgs"], true],
    ["etcd.databaseFull", ["machine.nodeLabels.zone", "3 more"], true],
    ["network.gatewaySilent", ["cluster.scheduler.config"], false],
    ["network.gatewaySilent", ["machine.network.interfaces[0].routes"], true],
    ["image.denied", ['machine.nodeTaints["a/b"]', "machine.logging"], false],
    ["image.denied", ["machine.registries.config"], true],
    ["node.changeRefused", ["machine.nodeLabels"], true],
    ["time.noAnswer", ["machine.registries"], false],
    ["pods.notStarting", ["machine.kubelet.extraConfig.evictionHard"], false],
    ["node.damaged", ["machine.kubelet.extraConfig.evictionHard"], false],
    ["node.pressure", ["machine.kubelet.extraConfig.evictionHard"], true],
  ];
  for (const [code, fields, isListed] of cases) {
    const one = report("a", problem(code));
    one.answer!.changes[1]!.fields = fields;
    const { changes } = diagnose([one], NOW_MS).causes[0]!;
    assert.equal(changes.length, Number(isListed), `${fields} before ${code}`);
  }
});

Deno.test("diagnose() knows no cause if the tests of the node have found no part at fault", () => {
  const isKnown = (name: string) => {
    const failure = problem("pods.notStarting", "", { advice: { name, args: {} } });
    return diagnose([report("a", failure)], NOW_MS).causes[0]?.causeKnown;
  };
  assert.deepEqual(["cni.resetFiles", "cni.findCause"].map(isKnown), [true, false]);
});

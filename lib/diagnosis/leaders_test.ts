import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { type Advice, advice } from "$lib/problems/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { asWorkerAnswer, diagnose, type Explanation, type NodeReport } from "./mod.ts";

const SECTION = "cluster.scheduler";
const NAMES = ["cp1", "cp2", "cp3"];
const WEEK_MS = 7 * 86_400_000;
const CP2_LEADS = advice("program.checkLeader", {
  node: "cp2",
  container: "kube-system/kube-scheduler-cp2:kube-scheduler",
  field: SECTION,
});

function addressOf(name: string): string {
  return `10.0.0.${name.at(-1)}`;
}

/** Returns a change of the scheduler, by default the node's latest change. */
function change(more: object = {}): object {
  const fields = [`${SECTION}.config`];
  return { kind: "configuration", fields, age: durationFromMs(120_000), previous: 4, ...more };
}

/** Returns the report of a control plane node that has just found that nothing is scheduled. */
function report(name: string, settings: string, changes: object[], given: Advice = CP2_LEADS) {
  const nodes = NAMES.map((one) => ({ name: one, address: addressOf(one), controlPlane: true }));
  const answer = create(NodeProblemsSchema, {
    hostname: name,
    problems: [{ code: "pods.notScheduled", detail: "idle", advice: given, age: {} }],
    changes,
    members: { complete: true, nodes },
    state: { machineType: "controlplane", settingsHashes: { [SECTION]: settings } },
  });
  return { node: addressOf(name), answer, isProven: true };
}

function outage(reports: NodeReport[], others: NodeReport[] = []): Explanation {
  const { causes } = diagnose(reports, 0, { others });
  const cause = causes.find(({ code }) => code === "pods.notScheduled");
  assert.ok(cause);
  return cause;
}

/** Returns the commands in a remedy that concern the history of the configuration. */
function undoCommands({ remedy }: Explanation): string[] {
  return remedy.match(/-n \S+ config-history[^"]*/g) ?? [];
}

Deno.test("diagnose() undoes a change on the lease holder, and then on the nodes that share it", () => {
  const cause = outage([
    report("cp1", "bad", [change({ previous: 7 })]),
    report("cp2", "bad", [change()]),
    report("cp3", "good", [change({ rolledBack: true })]),
  ]);
  assert.equal(cause.detail, "idle; the same change was made on cp1");
  assert.deepEqual(undoCommands(cause), [
    "-n 10.0.0.2 config-history restore 4",
    "-n 10.0.0.1 config-history restore 7",
  ]);
  assert.match(cause.remedy, /"talosctl -n 10\.0\.0\.2 logs -k kube-system\/kube-scheduler-cp2:/);
});

Deno.test("diagnose() doesn't undo the repair of a node that was already restored", () => {
  const cause = outage([report("cp1", "good", [change()]), report("cp2", "bad", [change()])]);
  assert.equal(cause.detail, "idle");
  assert.deepEqual(undoCommands(cause), ["-n 10.0.0.2 config-history restore 4"]);
});

Deno.test("diagnose() advises the lease holder when only a standby was selected", () => {
  const cause = outage([report("cp1", "other", [change()])], [report("cp2", "bad", [change()])]);
  assert.deepEqual(undoCommands(cause), ["-n 10.0.0.2 config-history restore 4"]);
});

Deno.test("diagnose() undoes nothing when the lease holder is unchanged, silent or unknown", () => {
  const standby = report("cp1", "other", [change()]);
  assert.deepEqual(undoCommands(outage([standby, report("cp2", "good", [])])), []);
  assert.deepEqual(undoCommands(outage([standby, { node: "10.0.0.2", error: "timed out" }])), []);
  const unknown = advice("program.findLeader", { program: "kube-scheduler", field: SECTION });
  assert.deepEqual(undoCommands(outage([report("cp1", "other", [change()], unknown)])), []);
});

Deno.test("diagnose() suspects an old change of the lease holder only if another node lacks it", () => {
  const old = [change({ age: durationFromMs(WEEK_MS) })];
  const leader = report("cp2", "new", old);
  assert.deepEqual(undoCommands(outage([report("cp1", "new", old), leader])), []);
  assert.deepEqual(undoCommands(outage([report("cp1", "former", []), leader])), [
    "-n 10.0.0.2 config-history restore 4",
  ]);
});

Deno.test("diagnose() names no configuration to restore if a later change would be lost", () => {
  const later = change({ fields: ["machine.sysctls"], age: durationFromMs(10_000) });
  const changes = [change({ previous: 0 }), later];
  const cause = outage([report("cp1", "bad", changes), report("cp2", "bad", changes)]);
  assert.deepEqual(undoCommands(cause), [
    "-n 10.0.0.2 config-history",
    "-n 10.0.0.1 config-history",
  ]);
});

Deno.test("diagnose() ignores a worker that poses as the lease holder", () => {
  const impostor = report("cp2", "bad", [change()]);
  const worker = { node: impostor.node, answer: asWorkerAnswer(impostor.answer) };
  const cause = outage([report("cp1", "bad", [change()]), worker]);
  assert.doesNotMatch(cause.remedy, /10\.0\.0\.2/);
});

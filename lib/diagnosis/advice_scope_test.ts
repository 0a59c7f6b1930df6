/** Tests that no worker or tenant chooses an object in our advice other than its own. */
import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  advice,
  ADVICE_TYPES,
  ORIGIN_PLACES,
  PROBLEM_TYPES,
  wordingParts,
} from "$lib/problems/mod.ts";
import { Workload_History as History } from "$proto/cluster/cluster_pb.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { asWorkerAnswer } from "./claims.ts";
import { diagnose } from "./diagnose.ts";
import type { NodeReport } from "./evidence.ts";
import { diagnoseWorkloads, failingWorkload } from "./testing.ts";

type Answer = MessageInitShape<typeof NodeProblemsSchema>;

const EVIL = { name: "evil", address: "10.0.0.2", ready: true };
const VICTIM = { name: "victim", address: "10.0.0.1", ready: false };

function controlPlane(nodes: readonly object[], more: object = {}): NodeReport {
  const own = { name: "cp", address: "10.0.0.9", ready: true, controlPlane: true };
  const answer = create(NodeProblemsSchema, {
    hostname: "cp",
    addresses: [own.address],
    state: { machineType: "controlplane" },
    members: { complete: true, nodes: [own, ...nodes] },
    ...more,
  });
  return { node: own.address, isProven: true, answer };
}

function worker(node: string, answer: Answer): NodeReport {
  const sent = create(NodeProblemsSchema, answer);
  return { node, answer: asWorkerAnswer(sent) };
}

/** Returns the remedies for an answer from the address of `EVIL`. */
function remediesFor(answer: Answer, nodes: readonly object[] = [EVIL, VICTIM]): string {
  const others = [controlPlane(nodes)];
  const { causes } = diagnose([worker(EVIL.address, answer)], 0, { others });
  return causes.map(({ remedy }) => remedy).join("; ");
}

function commandsIn(text: string): string[] {
  return text.match(/(?<=")(talosctl|kubectl) [^"]*(?=")/g) ?? [];
}

/** Between them, these fit every kind of argument that can name an object. */
const CHOSEN = ["victim", "victim/victim", "victim-", "10.66.66.66", "6666"];
const IS_CHOSEN = /victim|66/;

/** Asserts that a chosen value is only in a command or a sentence about the worker itself. */
function assertConfined(remedy: string, title: string): void {
  for (const command of commandsIn(remedy)) {
    const isLocal = /^talosctl -n 10\.0\.0\.2 /.test(command);
    const onlyReads = / (get|describe|logs|events|support)\b/.test(command);
    assert.ok(isLocal || onlyReads && !IS_CHOSEN.test(command), `${title}: ${command}`);
  }
  const prose = remedy.replace(/"(talosctl|kubectl) [^"]*"/g, "");
  if (!IS_CHOSEN.test(prose)) return;
  const isAboutWorker = /this node's/.test(prose) || /"talosctl -n 10\.0\.0\.2 /.test(remedy);
  assert.ok(isAboutWorker || prose.startsWith("keep the current value"), `${title}: ${remedy}`);
}

Deno.test("diagnose() lets a worker name nothing but its own in any row of advice", () => {
  for (const [name, row] of Object.entries(ADVICE_TYPES)) {
    for (const value of CHOSEN) {
      const args = Object.fromEntries(Object.keys(row.args ?? {}).map((key) => [key, value]));
      const problems = [{ code: "node.pressure", advice: { name, args } }];
      assertConfined(remediesFor({ hostname: "victim", problems }), name);
    }
  }
});

Deno.test("diagnose() lets a worker name nothing but its own as the subject of any code", () => {
  for (const code of Object.keys(PROBLEM_TYPES)) {
    for (const subject of CHOSEN) {
      assertConfined(remediesFor({ hostname: "victim", problems: [{ code, subject }] }), code);
    }
  }
});

Deno.test("diagnose() prints the advice of an honest worker without a placeholder", () => {
  const honest = ["evil", "a/b", "1", ORIGIN_PLACES.dhcp];
  for (const [name, { givenBy, args = {} }] of Object.entries(ADVICE_TYPES)) {
    if (givenBy !== "anyNode") continue;
    const keys = Object.keys(args);
    const remedies = honest.map((value) => {
      const given = { name, args: Object.fromEntries(keys.map((key) => [key, value])) };
      return remediesFor({ problems: [{ code: "node.pressure", advice: given }] });
    });
    assert.ok(remedies.some((one) => !/NAME|each process's thread/.test(one)), name);
  }
});

Deno.test("diagnose() advises deleting a Node only if it is at the worker's address", () => {
  const rejoin = (node: string, nodes?: readonly object[]) => {
    const problems = [{ code: "kubelet.notApproved", advice: advice("kubelet.rejoin", { node }) }];
    return remediesFor({ hostname: node, addresses: [VICTIM.address], problems }, nodes);
  };
  assert.match(rejoin("evil"), /"kubectl delete node evil"$/);
  assert.doesNotMatch(rejoin("victim"), /victim/);
  assert.doesNotMatch(rejoin("victim", [VICTIM]), /victim/);
  assert.doesNotMatch(rejoin("unlisted"), /unlisted/);
  assert.doesNotMatch(rejoin("old", [{ ...EVIL, name: "old", controlPlane: true }]), /node old/);
});

Deno.test("diagnose() accepts a Node's name as an address unless another Node reports it", () => {
  const rejoin = advice("kubelet.rejoin", { node: "victim" });
  const report = worker("victim", { problems: [{ code: "kubelet.notApproved", advice: rejoin }] });
  const remedyWith = (other: object) =>
    diagnose([report], 0, { others: [controlPlane([VICTIM, other])] }).causes[0]?.remedy ?? "";
  assert.match(remedyWith(EVIL), /"kubectl delete node victim"$/);
  assert.doesNotMatch(remedyWith({ ...EVIL, address: "victim" }), /victim/);
});

Deno.test("diagnose() does not advise opening up a Node whose address a worker claims", () => {
  const claim = { hostname: "victim", addresses: [VICTIM.address] };
  assert.match(remediesFor({}, [{ ...EVIL, cordoned: true }]), /"kubectl uncordon evil"$/);
  assert.match(remediesFor(claim, [{ ...VICTIM, cordoned: true }]), /"kubectl uncordon NAME"$/);
  const nodes = [{ ...VICTIM, tainted: true, taints: ["quarantine"] }];
  const members = { complete: true, workers: [VICTIM.address], nodes };
  const others = [controlPlane([], { members })];
  const [cause] = diagnose([worker(EVIL.address, claim)], 0, { others }).causes;
  assert.equal(cause?.code, "node.allTainted");
  assert.doesNotMatch(`${cause.detail} ${cause.remedy}`, /victim|quarantine/);
});

Deno.test("diagnose() advises allowing pods on control planes only if there are no workers", () => {
  const role = "node-role.kubernetes.io/control-plane";
  const remedies = (taints: string[], more: object = {}, others: NodeReport[] = []) => {
    const tainted = taints.length > 0;
    const own = { name: "cp", address: "10.0.0.9", ready: true, controlPlane: true };
    const members = { complete: true, nodes: [{ ...own, tainted, taints }], ...more };
    const { causes } = diagnose([controlPlane([], { members })], 0, { others });
    return causes.filter(({ code }) => code === "node.allTainted").map(({ remedy }) => remedy);
  };
  assert.match(remedies([role]).join(), /set cluster\.allowSchedulingOnControlPlanes to true/);
  assert.match(remedies(["cloud"]).join(), /"kubectl taint node cp cloud-"$/);
  assert.deepEqual(remedies([]), []);
  assert.deepEqual(remedies([role], { removed: [EVIL] }), []);
  assert.deepEqual(remedies([role], {}, [worker(EVIL.address, { hostname: "evil" })]), []);
});

Deno.test("withPodFaults() does not advise an undo on a machine whose address a Node claims", () => {
  const change = { fields: ["machine.sysctls"], previous: 3, age: { seconds: 130n } };
  const victim = worker(VICTIM.address, { hostname: "w1", changes: [change] });
  const cluster = [controlPlane([{ ...VICTIM, name: "w1" }, { ...VICTIM, name: "evil1" }]), victim];
  const remedyOn = (node: string) => {
    const onlyThere = { kind: "DaemonSet", readyNodes: ["w2"], history: History.UNCHANGED };
    const failing = failingWorkload({ node }, onlyThere);
    return diagnoseWorkloads([failing], cluster).causes[0]?.remedy ?? "";
  };
  assert.match(remedyOn("w1"), /-n 10\.0\.0\.1 config-history restore 3/);
  assert.doesNotMatch(remedyOn("evil1"), /config-history/);
});

const POLICY_ERROR = "ValidatingAdmissionPolicy 'victim' with binding 'b' denied request: " +
  "expression 'a.b' resulted in error: no such key: b";
const WEBHOOK_ERROR = 'Internal error occurred: failed calling webhook "victim": x509';
const MESSAGES = [
  POLICY_ERROR,
  `pods "a" is forbidden: ${POLICY_ERROR}`,
  WEBHOOK_ERROR,
  'pods "a" is forbidden: clusterrole victim is broken',
  'pods "a" is forbidden: violates PodSecurity "baseline:latest": victim',
  "Timeout: request did not complete",
  "victim has Too many pods",
  "MountVolume.SetUp failed: victim: No such device",
];

/** Returns the causes for a message, wherever it can appear and whatever the workload's history. */
function causesFor(reason: string, pod: object = {}) {
  const places = [{ name: "", node: "" }, { node: "" }, {}];
  const webhookConfigurations = ["validatingwebhookconfiguration/victim"];
  return places.flatMap((place) =>
    [History.CHANGED, History.UNCHANGED].flatMap((history) => {
      const more = { history, webhookConfigurations };
      return diagnoseWorkloads([failingWorkload({ ...place, ...pod, reason }, more)]).causes;
    })
  );
}

function assertInNamespace(remedy: string): void {
  for (const command of commandsIn(remedy)) assert.match(command, /^kubectl -n shop /);
  assert.doesNotMatch(remedy, /victim/);
}

Deno.test("workloadVerdict() stays in the namespace for any Event or message of a pod", () => {
  for (const { remedy } of MESSAGES.flatMap((message) => causesFor(message))) {
    assertInNamespace(remedy);
    assert.doesNotMatch(remedy, /named in the error/);
  }
});

Deno.test("workloadVerdict() ignores a tenant's value that a real refusal repeats", () => {
  for (const message of MESSAGES) {
    const echo = `Pod "a" is invalid: spec.hostname: Invalid value: "${message}"`;
    for (const { remedy } of causesFor(echo, { fromCondition: true })) assertInNamespace(remedy);
  }
});

Deno.test("each row of advice with a namespace runs all of its commands there", () => {
  for (const [name, { text, args }] of Object.entries(ADVICE_TYPES)) {
    if (!args?.namespace) continue;
    for (const part of wordingParts(text)) {
      if (typeof part === "string") continue;
      assert.deepEqual(part.words.slice(0, 2), ["-n", "{namespace}"], name);
    }
  }
});

/**
 * A control plane or talosctl fills in these rows, and each can name an object in any namespace or
 * of the whole cluster. The value says why no worker or tenant can choose another party's object.
 */
const TRUSTED_SOURCES = {
  "the configuration, the release or a container of the control plane itself": [
    "addon.disable",
    "addon.recreate",
    "addon.recreateClusterWide",
    "addon.scaleUp",
    "addon.undoRollout",
    "apiserver.restoreRoles",
    "dns.restoreSelector",
    "node.changeAsAdministrator",
    "node.resolveConflict",
    "program.correctFlag",
    "program.findCause",
    "program.findLeader",
    "program.restart",
    "program.seeLog",
  ],
  "the name of the object at fault, which its kubelet or its tenant cannot change": [
    "addon.describePod",
    "kubelet.checkConfig",
    "kubelet.signCertificate",
    "podNetwork.removeOverride",
    "port.takenByPod",
    "webhook.ignoreFailures",
  ],
  "control planes that have proved their role": [
    "config.undoEarlierToo",
    "config.undoToo",
    "endpoint.checkWay",
    "etcd.awaitQuorum",
    "etcd.keepData",
    "node.checkWayFrom",
  ],
  "the machine that has answered, or the Node that Kubernetes lists at its address": [
    "config.undo",
    "node.removeTaints",
  ],
  "a lease in kube-system, which no kubelet or tenant can write": ["program.checkLeader"],
  "the start of a condition that only the controller manager writes": [
    "webhook.correct",
  ],
};

Deno.test("each row of advice that can name any object is listed with a trusted source", () => {
  const unconfined = Object.entries(ADVICE_TYPES)
    .filter(([, { givenBy, args }]) => givenBy !== "anyNode" && args && !args.namespace);
  assert.deepEqual(
    unconfined.map(([name]) => name).toSorted(),
    Object.values(TRUSTED_SOURCES).flat().toSorted(),
  );
});

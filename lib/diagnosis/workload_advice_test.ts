import assert from "node:assert/strict";
import { Workload_History as History } from "$proto/cluster/cluster_pb.ts";
import { diagnoseWorkloads, failingWorkload, UNCHANGED } from "./testing.ts";

const EDIT = /"kubectl -n shop edit deployment\/web"$/;
const CHECK_NAMED = /^check the object or policy named in the error; see "[^"]*Warning"$/;
const DESCRIBE = /^see "kubectl -n shop describe pod web-1"$/;
const POLICY = `pods "a" is forbidden: ValidatingAdmissionPolicy 'team' with binding 'b' denied ` +
  "request: expression 'a.b' resulted in error: no such key: b";
const MOUNT = 'MountVolume.SetUp failed for volume "a" : Output: mount.nfs: No such device';
const RESTRICTED =
  'pods "a" is forbidden: violates PodSecurity "restricted:latest": seccompProfile';
const WEBHOOKS = ["mutatingwebhookconfiguration/a", "mutatingwebhookconfiguration/b"];

const UPDATING = { ready: 2, updating: true, canUndo: true };

const refused = (reason: string) => ({ name: "", node: "", reason, fromCondition: true });

for (
  const [title, pod, more, remedy, causeKnown] of [
    ["an error after an edit", {}, {}, EDIT, true],
    ["an error without an edit", {}, UNCHANGED, DESCRIBE, true],
    [
      "a container that keeps exiting",
      { container: "app", exited: true, restarts: 1 },
      UNCHANGED,
      /^see "kubectl -n shop logs web-1 -c app --previous"$/,
      true,
    ],
    [
      "a workload that an operator manages",
      {},
      { owner: { kind: "Shop", name: "a", resource: "shops.example.com" } },
      /"kubectl -n shop edit shops.example.com\/a"$/,
      true,
    ],
    ["a controller that wasn't found", {}, { kind: "ClusterRole" }, DESCRIBE, true],
    [
      "a failing dependency",
      { dependsOn: "Service shop/db" },
      {},
      DESCRIBE,
      true,
    ],
    ["an empty quote after an edit", { vague: true }, {}, EDIT, false],
    [
      "a stuck update",
      {},
      UPDATING,
      /rollout undo deployment\/web"$/,
      true,
    ],
    [
      "a pod that only starts",
      { starting: true, vague: true },
      {},
      DESCRIBE,
      false,
    ],
    ["a broken Service", { service: "db" }, {}, /"kubectl -n shop edit service\/db"$/, true],
    ["a broken policy", refused(POLICY), {}, CHECK_NAMED, true],
    [
      "an update that a full quota blocks",
      refused('pods "a" is forbidden: exceeded quota: team, requested: pods=1, limited: pods=2'),
      UPDATING,
      CHECK_NAMED,
      true,
    ],
    [
      "an update that fits on no node",
      { node: "", reason: "0/2 nodes are available" },
      UPDATING,
      EDIT,
      true,
    ],
    [
      "a startup probe that keeps restarting a new container",
      { reason: "Startup probe failed: 404", restarts: 2 },
      { history: History.NEVER_WORKED },
      EDIT,
      true,
    ],
    [
      "a container that was killed for lack of memory, and has no limit",
      { reason: "container app exits with code 137 (OOMKilled)", exited: true },
      UNCHANGED,
      DESCRIBE,
      true,
    ],
    [
      "a failing readiness probe",
      { reason: "Readiness probe failed: 503" },
      UNCHANGED,
      DESCRIBE,
      false,
    ],
    [
      "an Event that names a policy",
      { ...refused(POLICY), fromCondition: false },
      {},
      /^this error .* can be forged: .*"kubectl -n shop events --types=Warning"$/,
      true,
    ],
    ["a container that imitates a policy", { reason: POLICY }, {}, EDIT, true],
    [
      "a refusal of an unchanged workload",
      refused('pods "a" is forbidden: no PriorityClass with name b was found'),
      UNCHANGED,
      CHECK_NAMED,
      true,
    ],
    [
      "a missing mount helper",
      { reason: MOUNT },
      {},
      DESCRIBE,
      true,
    ],
    ["a container that imitates it", { reason: `container a exits: ${MOUNT}` }, {}, EDIT, true],
    [
      "a node under pressure that rejects the pod",
      { reason: "Evicted: Pod was rejected: The node had condition: [DiskPressure]." },
      {},
      DESCRIBE,
      true,
    ],
    ["a failed sandbox", { reason: "Failed to create pod sandbox: a" }, {}, DESCRIBE, true],
    [
      "a webhook that fails",
      refused('Internal error occurred: failed calling webhook "a": x509'),
      { webhookConfigurations: WEBHOOKS.slice(0, 1) },
      /"kubectl edit mutatingwebhookconfiguration\/a"$/,
      true,
    ],
    [
      "slow webhooks",
      refused("Timeout: request did not complete"),
      { webhookConfigurations: WEBHOOKS },
      /^see "kubectl -n shop events --types=Warning"$/,
      false,
    ],
    [
      "a stricter namespace",
      refused(RESTRICTED),
      UNCHANGED,
      /^change the pod to comply [^"]* root access on every node[^"]*$/,
      true,
    ],
  ] as const
) {
  Deno.test(`workloadVerdict() gives the advice for ${title}`, () => {
    const [cause] = diagnoseWorkloads([failingWorkload(pod, more as object)]).causes;
    assert.match(cause?.remedy ?? "", remedy);
    assert.equal(cause?.causeKnown, causeKnown);
  });
}

Deno.test("workloadVerdict() does not blame a new workload that shows no error", () => {
  const unready = failingWorkload({ vague: true }, { history: History.NEVER_WORKED });
  assert.match(diagnoseWorkloads([unready]).causes[0]?.remedy ?? "", DESCRIBE);
});

Deno.test("the detail names the webhooks that are called for a pod whose creation times out", () => {
  const slow = failingWorkload(refused("request did not complete"), {
    webhookConfigurations: WEBHOOKS,
  });
  assert.ok(diagnoseWorkloads([slow]).causes[0]?.detail.endsWith(WEBHOOKS.join(", ")));
});

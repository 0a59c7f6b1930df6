/** What a kubelet or a tenant writes into Kubernetes is quoted, and gets into no command. */
import assert from "node:assert/strict";
import type { Diagnosis } from "$lib/diagnosis/mod.ts";
import type { Pod } from "$lib/kube/mod.ts";
import { type Problem, problemRemedy } from "$lib/problems/mod.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import { podProblems } from "../../cmd/machined/kubernetes/manifests/addons.ts";
import { LyingCluster } from "./lying_cluster.ts";

const MARKER = "x; echo MARKER";
/** What `why` prints as the words of others. */
const QUOTATIONS = /^ {2}(What|Hint): +\S+ says:.*(\n {12}.*)*|“[^”]*”/gm;

/** Returns a problem as a node sends it. */
function sent(problem: Problem): object {
  const { remedy } = problem;
  const advice = typeof remedy === "string" ? {} : remedy;
  return { ...problem, remedy: problemRemedy(problem), advice, confirmed: true };
}

async function why(cluster: LyingCluster) {
  const { stdout: text } = await cluster.run([cluster.first], "why --all");
  const { stdout: json } = await cluster.run([cluster.first], "why -o json");
  const { causes }: Diagnosis = JSON.parse(json);
  const codes = causes.map(({ code }) => code);
  return { text, codes, remedies: causes.map(({ remedy }) => remedy).join("\n") };
}

/** Returns a pod of the worker, with the marker in each field of the status that is read. */
function hostilePod(message: string): Pod {
  const terminated = { exitCode: 1, reason: MARKER, message: `${message} ${MARKER}` };
  const container = {
    name: MARKER,
    containerID: MARKER,
    state: { waiting: { reason: "CrashLoopBackOff", message: MARKER } },
    lastState: { terminated },
  };
  const conditions = [{ type: "Ready", status: "False", reason: MARKER, message: MARKER }];
  const status = { hostIP: MARKER, podIP: MARKER, conditions, containerStatuses: [container] };
  return { metadata: { name: "addon-1" }, spec: { nodeName: "w" }, status };
}

Deno.test("talosctl why builds no command from the status of an add-on's pod", async () => {
  await using cluster = await LyingCluster.start();
  const problems = [
    ...podProblems("kube-flannel", [hostilePod("address already in use")]),
    ...podProblems("kube-proxy", [hostilePod("address already in use")]),
    ...podProblems("coredns", [hostilePod("failed")]),
  ];
  cluster.first.says = { problems: problems.map(sent) };
  const { text, codes, remedies } = await why(cluster);
  assert.deepEqual(codes, ["addon.failing", "addon.failing", "addon.failing"]);
  assert.match(text, /MARKER/);
  assert.doesNotMatch(text.replace(QUOTATIONS, "") + remedies, /MARKER/);
  assert.doesNotMatch(problems.map(problemRemedy).join(), /MARKER/);
  assert.doesNotMatch(remedies, /reboot/);
});

Deno.test("talosctl why does not print a control plane's remedy text as its own advice", async () => {
  await using cluster = await LyingCluster.start();
  const remedy = `run "talosctl -n ${MARKER} reboot"`;
  const problem = { code: "addon.failing", subject: "kube-proxy", remedy, confirmed: true };
  cluster.first.says = { problems: [problem] };
  const { text, remedies } = await why(cluster);
  assert.doesNotMatch(text, /MARKER/);
  assert.equal(remedies, 'see "kubectl -n kube-system get pods -o wide"');
});

Deno.test("talosctl why builds no command from the fields of a Node", async () => {
  await using cluster = await LyingCluster.start();
  const written = { tainted: true, taints: [MARKER], kubeletVersion: MARKER };
  cluster.nodes = cluster.nodes.map((node) => ({ ...node, ...written }));
  const { text, codes } = await why(cluster);
  assert.deepEqual(codes, ["node.allTainted"]);
  assert.doesNotMatch(text, /MARKER/);
});

Deno.test("talosctl why builds no command from a tenant's workload, and grants it nothing", async () => {
  await using cluster = await LyingCluster.start();
  const pods = [
    { name: "web-1", node: "w", reason: MARKER },
    { name: "web-1", node: "w", reason: `no answer ${MARKER}`, service: MARKER },
    { reason: `pods "web" is forbidden: violates PodSecurity "baseline:latest": ${MARKER}` },
    { name: "web-1", reason: `0/1 nodes are available: ${MARKER}` },
    { reason: `failed calling webhook "${MARKER}"` },
    { reason: `ValidatingAdmissionPolicy '${MARKER}' with binding 'b' resulted in error` },
  ];
  const edit = { kind: "configmap", namespace: "shop", name: MARKER, manager: MARKER };
  cluster.changes = [{ ...edit, ageSeconds: 130, selects: [0] }];
  for (const pod of pods) {
    const failing = [{ ...pod, ageSeconds: 120 }];
    const written = { revision: MARKER, refusal: MARKER, webhookConfigurations: [MARKER] };
    cluster.workloads = [testWorkload({ ready: 1, failing, ...written })];
    const { text, codes, remedies } = await why(cluster);
    assert.deepEqual(codes, ["workload.failing"]);
    assert.match(text, /Changes: .*MARKER/);
    assert.doesNotMatch(text.replace(QUOTATIONS, "") + remedies, /MARKER|enforce=/);
  }
});

Deno.test("talosctl why quotes the failed pull of an image named kubectl with its cause", async () => {
  await using cluster = await LyingCluster.start();
  const reason = 'failed to pull and unpack image "docker.io/example/kubectl:1.31": not found';
  const failing = [{ name: "web-1", node: "w", reason, ageSeconds: 120 }];
  cluster.workloads = [testWorkload({ ready: 1, failing })];
  const { text } = await why(cluster);
  assert.ok(text.replace(/\s+/g, " ").includes(`“${reason}”`), text);
});

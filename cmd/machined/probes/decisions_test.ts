/**
 * Tests the decisions of probes without a cluster. tests/cluster/probes_test.ts runs the probes.
 */
import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { KubeError } from "$lib/kube/mod.ts";
import { problemRemedy } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";
import { refusalResult } from "./control_plane.ts";
import { Allowance } from "./on_request.ts";
import { hasRoom, readsStaticPods, startError } from "./pod.ts";
import { subnetProblems } from "../preflight/predictions.ts";
import { podStartProbe, pullRoute, samplesOf } from "./runtime.ts";
import { canLimitTarget, limitsProbePod } from "./targets.ts";
import { counts, dnsQuestion } from "./traffic.ts";

Deno.test("Allowance admits six rounds at once, and then one every 20 seconds", () => {
  let nowMs = 0;
  const allowance = new Allowance({ monotonic: () => nowMs });
  const admitted = () => Array.from({ length: 50 }).filter(() => allowance.take()).length;
  assert.equal(admitted(), 6);
  nowMs += 41_000;
  assert.equal(admitted(), 2);
  nowMs += 86_400_000;
  assert.equal(admitted(), 6);
});

Deno.test("hasRoom() keeps probe pods from a node on which they could evict another pod", () => {
  const node = { metadata: { name: "a" }, status: { allocatable: { pods: "5" } } };
  const pod = (name: string, phase = "Running") => ({ metadata: { name }, status: { phase } });
  const two = [pod("a"), pod("b"), pod("job", "Succeeded"), pod("talos-probe-1-a")];
  assert.equal(hasRoom(node, two), true);
  assert.equal(hasRoom(node, [...two, pod("c", "Pending")]), false);
  assert.equal(hasRoom({ metadata: { name: "a" } }, []), false);
});

Deno.test("readsStaticPods() is false if the kubelet has another directory, or none", () => {
  const reads = (kubelet: object) => readsStaticPods({ machine: { kubelet } } as MachineConfig);
  assert.equal(reads({}), true);
  assert.equal(reads({ extraConfig: { staticPodPath: "" } }), false);
  assert.equal(reads({ extraArgs: { "pod-manifest-path": "/var/pods" } }), false);
});

Deno.test("startError() returns the error of containerd in a line of the kubelet", () => {
  const inner = `failed to setup network for sandbox "${"a".repeat(64)}": no IP addresses`;
  const err = `failed to "CreatePodSandbox" for "x" with CreatePodSandboxError: ${
    JSON.stringify(`Failed to create sandbox: rpc error: code = Unknown desc = ${inner}`)
  }`;
  const expected = "failed to setup network for sandbox: no IP addresses";
  assert.equal(startError(JSON.stringify({ msg: "Error syncing pod, skipping", err })), expected);
  assert.equal(
    startError(`E0101 "Error syncing pod" err=${JSON.stringify(err)} pod="x"`),
    expected,
  );
  assert.equal(startError(JSON.stringify({ msg: "Failed creating a mirror pod", err })), undefined);
});

Deno.test("podStartProbe() points to the CNI plugin or the registry that has failed", async () => {
  const remedyFor = async (error: string) => {
    const context = { pod: async () => ({ isRunning: false, error }) } as ProbeContext;
    const [problem] = await podStartProbe(context) ?? [];
    return problem?.remedy ? problemRemedy(problem) : "";
  };
  assert.match(await remedyFor("failed to setup network for sandbox: no IP addresses"), /CNI/);
  assert.match(await remedyFor("network is not ready: reason:NetworkPluginNotReady"), /CNI/);
  const pull = 'failed to pull and unpack image "a.io/pause:3": failed to do request: Head "a.io"';
  assert.match(await remedyFor(`${pull}: dial tcp 10.0.0.1:443: i/o timeout`), /mirrors/);
  assert.match(
    await remedyFor(`${pull}: x509: certificate signed by unknown authority`),
    /the registry's CA/,
  );
  assert.equal(await remedyFor("failed to create containerd task"), "");
});

Deno.test("dnsQuestion() uses the name server and the search list of the pod", () => {
  const text = "search ns.svc.a.local svc.a.local a.local\nnameserver 10.96.0.10\nnameserver ::1\n";
  assert.deepEqual(dnsQuestion(text), {
    server: "10.96.0.10",
    name: "kubernetes.default.svc.a.local",
  });
});

Deno.test("samplesOf() picks one image of each registry, and none that only has a tag", () => {
  const images = ["a.io/x:1", "a.io/y@sha256:2", "a.io/x@sha256:1", "b.io/z:latest", "sha256:3"];
  assert.deepEqual([...samplesOf(images)], [["a.io", "a.io/x@sha256:1"]]);
});

Deno.test("refusalResult() blames a dead webhook always, a policy in a trial, a quota never", () => {
  const codes = (message: string) =>
    [false, true].map((isTrial) => refusalResult(message, isTrial)?.[0]?.code);
  const refused = "pods.notAdmitted";
  assert.deepEqual(codes('Internal error occurred: failed calling webhook "a"'), [
    refused,
    refused,
  ]);
  assert.deepEqual(codes('admission webhook "a" denied the request'), [undefined, refused]);
  assert.deepEqual(codes('pods "a" is forbidden: exceeded quota: q'), [undefined, undefined]);
});

Deno.test("subnetProblems() accepts subnets that grow, and refuses those that move", () => {
  const config = (network: object) => ({ cluster: { network } }) as MachineConfig;
  const nodes = [{ metadata: { name: "a" }, spec: { podCIDRs: ["10.244.1.0/24"] } }];
  const refused = (network: object, known = nodes) =>
    subnetProblems(config({}), config(network), known).map((one) => `${one.code}/${one.subject}`);
  const grown = { podSubnets: ["10.244.0.0/15", "fd00::/56"], serviceSubnets: ["10.96.0.0/11"] };
  const moved = { podSubnets: ["10.200.0.0/16"], serviceSubnets: ["10.201.0.0/16"] };
  assert.deepEqual(refused(grown), []);
  assert.deepEqual(refused(moved), [
    "config.subnetInUse/podSubnets",
    "config.subnetInUse/serviceSubnets",
  ]);
  assert.deepEqual(refused(moved, []), []);
});

Deno.test("pullRoute() names the mirror of a 404 and a proxy, without their passwords", () => {
  const machine: object = {
    registries: { mirrors: { "*": { endpoints: ["https://me:secret@hub.lan/v2/cache"] } } },
    env: { https_proxy: "http://me:secret@proxy.lan" },
  };
  const text = pullRoute({ machine } as MachineConfig, "quay.io", "quay.io/a: not found");
  assert.match(text, /404.*hub\.lan\/v2\/cache.*https_proxy/);
  assert.doesNotMatch(text, /secret/);
});

Deno.test("canLimitTarget() and limitsProbePod() follow the direction and the selector", () => {
  const policy = (type: string, matchLabels = {}) => (
    { spec: { policyTypes: [type], podSelector: { matchLabels } } }
  );
  const policies = [
    policy("Ingress"),
    policy("Ingress", { app: "db" }),
    policy("Ingress", { tier: "front" }),
    policy("Egress"),
    policy("Egress", { app: "web" }),
  ];
  const limitsWeb = policies.map((one) => canLimitTarget(one, { app: "web" }));
  assert.deepEqual(limitsWeb, [true, false, true, false, false]);
  assert.deepEqual(policies.map(limitsProbePod), [false, false, false, true, false]);
});

Deno.test("counts() skips a failure that a NetworkPolicy may intend if the node can't read them", async () => {
  const skipped: string[] = [];
  const context = {
    kube: { list: () => Promise.reject(new KubeError(403, "Forbidden", "forbidden")) },
    pods: () => Promise.resolve([]),
    hasPassed: true,
    signal: new AbortController().signal,
    skip: (reason: string) => void skipped.push(reason),
  } as unknown as ProbeContext;
  assert.equal(await counts(context), false);
  assert.deepEqual(skipped, ["unknownPolicies"]);
});

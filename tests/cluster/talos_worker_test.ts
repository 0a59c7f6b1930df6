/** A worker in a cluster that imitates Talos' flannel, roles and kubelet certificates. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { TALOS_FLANNEL } from "./_talos_flannel.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";
const NAME = "test-worker-1";
const LIMIT_MS = 120_000;
const ADMISSION = "admissionregistration.k8s.io/v1";

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function test(name: string, fn: () => Promise<void>, startsMachine = false): void {
  containerTest(name, () =>
    fn().catch(async (error) => {
      if (cluster) say((await cluster.console(WORKER)).split("\n").slice(-40).join("\n"));
      throw error;
    }), { size: "long", startsMachine });
}

function onNode(node: string, ...args: string[]) {
  const { address } = cluster.node(node);
  return cluster.user.run(["-e", address, "-n", address, ...args]);
}

function patchWorker(path: string, value: unknown) {
  return onNode(WORKER, "patch", "mc", "-p", JSON.stringify([set(path, value)]));
}

/** Leaves the worker's kubelet with its self-signed certificate, as Talos control planes do. */
async function withdrawServingCertificate(): Promise<void> {
  const metadata = { name: "no-approval" };
  const resourceRules = [{
    apiGroups: ["certificates.k8s.io"],
    apiVersions: ["v1"],
    operations: ["UPDATE"],
    resources: ["certificatesigningrequests/approval"],
  }];
  await cluster.kubectl.apply({
    apiVersion: ADMISSION,
    kind: "ValidatingAdmissionPolicy",
    metadata,
    spec: { matchConstraints: { resourceRules }, validations: [{ expression: "false" }] },
  });
  await cluster.kubectl.apply({
    apiVersion: ADMISSION,
    kind: "ValidatingAdmissionPolicyBinding",
    metadata,
    spec: { policyName: metadata.name, validationActions: ["Deny"] },
  });
  const directory = join(cluster.path(WORKER, "var"), "lib/kubelet/pki");
  for await (const { name } of Deno.readDir(directory)) {
    if (/^kubelet-server-.*\.pem$/.test(name)) await Deno.remove(join(directory, name));
  }
  await cluster.talosctl(WORKER, "service", "kubelet", "restart");
}

test("a worker starts a pod with the image's flannel plugin and CNI version 1.0.0", async () => {
  const patch = [
    set("/cluster/network/cni", { name: "none" }),
    set("/cluster/inlineManifests", [{ name: "flannel", contents: TALOS_FLANNEL }]),
  ];
  cluster = await ContainerCluster.create({ workers: 1, patch });
  const spec = { nodeName: NAME, containers: [{ name: "pause", image: IMAGES.pause }] };
  await eventually(async () => {
    await cluster.kubectl.apply({ apiVersion: "v1", kind: "Pod", metadata: { name: "a" }, spec });
    assert.match((await cluster.kubectl.get("pod", "a")).status.podIP ?? "", /^10\.244\./);
  }, LIMIT_MS);
}, true);

test("the control plane forwards a call to the worker, which may list EndpointSlices", async () => {
  const { address } = cluster.node(CONTROL_PLANE);
  const args = ["-e", address, "-n", WORKER, "read", "/proc/sys/kernel/hostname"];
  assert.equal((await cluster.user.print(args)).trim(), NAME);
  const asNode = [`--as=system:node:${NAME}`, "--as-group=system:nodes"];
  await cluster.kubectl.print(["get", "endpointslices", ...asNode]);
});

test("why on the control plane says how to replace a self-signed kubelet certificate", async () => {
  await withdrawServingCertificate();
  await eventually(async () => {
    const { stdout } = await onNode(CONTROL_PLANE, "why", "--all");
    assert.match(stdout, /rotate-server-certificates/);
  }, LIMIT_MS);
});

test("why and a trial raise no false alarm on a worker with Talos' permissions", async () => {
  await cluster.kubectl.print(["delete", "clusterrolebinding", "system-node-probes"]);
  await eventually(async () => {
    const { code, stdout, stderr } = await onNode(WORKER, "why", "--all");
    assert.equal(code, 0, stdout + stderr);
    assert.match(stderr, /Probed: pod startup, DNS in pods, Services, traffic between nodes/);
  }, LIMIT_MS);
  const { code, stderr } = await patchWorker("/machine/kubelet/extraArgs", { "max-pods": "100" });
  assert.equal(code, 0, stderr);
  assert.doesNotMatch(stderr, /does not check|the trial skips|will not be checked/);
  const binding = await cluster.kubectl.run(["get", "clusterrolebinding", "system-node-probes"]);
  assert.match(binding.stderr, /NotFound/);
});

test("a worker rolls back a KubePrism port that breaks Talos' flannel", async () => {
  // A trial requires only pods that have been ready for two minutes.
  await eventually(async () => {
    const select = ["-n", "kube-system", "-l", "k8s-app=flannel"];
    const path = `{.items[?(@.spec.nodeName=="${NAME}")].status.conditions[?(@.type=="Ready")]}`;
    const ready = await cluster.kubectl.print(["get", "pods", ...select, `-o=jsonpath=${path}`]);
    assert.ok(Date.now() - Date.parse(JSON.parse(ready).lastTransitionTime) > 125_000);
  }, 2 * LIMIT_MS);
  const { code, stderr } = await patchWorker("/machine/features", { kubePrism: { port: 7446 } });
  assert.match(stderr, /rolled back: .*kube-system\/flannel-/);
  assert.equal(code, 1);
});

/** Tests the Kubernetes settings from Talos 1.x. Later tests share one cluster. */
// @size long
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { IMAGES, parsePatch, type PatchOperation } from "$lib/config/mod.ts";
import { explain, set, why } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const WORKER = "10.0.2.17";
const LIMIT_MS = 90_000;
const LONG = { size: "long" } as const;

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function test(name: string, node: string, fn: () => Promise<void>): void {
  containerTest(name, () => fn().catch((error) => explain(cluster, node, error)), LONG);
}

const soon = (attempt: () => Promise<unknown>) => eventually(attempt, LIMIT_MS);
const fileOf = (name: string) => fileURLToPath(new URL(`patches/${name}.yaml`, import.meta.url));
const nodeOf = (ip: string) => cluster.kubectl.get("node", cluster.node(ip).name);
const remove = (path: string): PatchOperation => ({ op: "remove", path });
const listening = (node: string) => cluster.talosctl(node, "netstat", "--listening");

function patch(node: string, change: string | PatchOperation[]): Promise<string> {
  const given = typeof change === "string" ? `@${fileOf(change)}` : JSON.stringify(change);
  return cluster.talosctl(node, "patch", "machineconfig", "--mode", "no-reboot", "-p", given);
}

containerTest("a cluster without add-ons has only the control plane and KubePrism", async () => {
  const labels = { "node.kubernetes.io/exclude-from-external-load-balancers": "", kept: "yes" };
  await using bare = await ContainerCluster.create({
    name: "bare",
    patch: [
      set("/machine/nodeLabels", labels),
      ...parsePatch(await Deno.readTextFile(fileOf("bare_network"))),
    ],
    flags: ["--wait=false"],
  });
  const { kubectl } = bare;
  await eventually(async () => {
    await Deno.writeTextFile(kubectl.kubeconfig, await bare.talosctl(FIRST, "kubeconfig", "-"));
    await kubectl.get("configmap", "-n", "kube-system", "kubeconfig-in-cluster");
    const { metadata, spec } = await kubectl.get("node", bare.names[0]!);
    assert.equal(metadata.labels.kept, "yes");
    assert.doesNotMatch(
      JSON.stringify([metadata.labels, spec.taints]),
      /exclude-|control-plane","effect/,
    );
  }, 2 * LIMIT_MS);
  const objects = await kubectl.print(["get", "all,configmaps,clusterroles", "-A", "-o", "name"]);
  assert.doesNotMatch(objects, /flannel|\/kube-proxy|coredns|service\/kube-dns/);
  const script = `const ca = Deno.readTextFileSync("/etc/kubernetes/pki/ca.crt");
    const client = Deno.createHttpClient({ caCerts: [ca] });
    console.log(await (await fetch("https://localhost:7445/livez", { client })).text());`;
  assert.match(await bare.evaluate(FIRST, script), /^ok$/m);
}, LONG);

containerTest("a cluster with two control planes and a worker starts", async () => {
  cluster = await ContainerCluster.create({ name: "settings", masters: 2, workers: 1 });
}, { ...LONG, startsMachine: true });

test("a control plane sets and removes labels, annotations and taints", FIRST, async () => {
  await patch(FIRST, "node");
  await soon(async () => {
    const { metadata: { labels, annotations }, spec, status } = await nodeOf(FIRST);
    assert.equal(labels["topology.kubernetes.io/zone"], "hall-b");
    assert.equal(annotations["example.com/slot"], "12");
    assert.match(JSON.stringify(spec.taints), /dedicated","value":"jobs"/);
    assert.equal(status.capacity.pods, "180");
  });
  assert.match(await listening(FIRST), /127\.0\.0\.1:11234/);
  const gone = ["nodeLabels/example.com~1storage", "nodeAnnotations", "nodeTaints", "files"];
  await patch(FIRST, gone.map((field) => remove(`/machine/${field}`)));
  await soon(async () => {
    const { metadata: { labels, annotations }, spec } = await nodeOf(FIRST);
    assert.doesNotMatch(JSON.stringify([labels, annotations, spec]), /example\.com/);
    assert.equal(labels["topology.kubernetes.io/zone"], "hall-b");
  });
  assert.doesNotMatch(await listening(FIRST), /:11234/);
});

test("a worker gets its labels and its taint, and says how to set its role", WORKER, async () => {
  await patch(WORKER, "node");
  await patch(WORKER, [set("/machine/nodeLabels/node-role.kubernetes.io~1worker", "")]);
  // The advice names the worker's Node only if a control plane confirms the name.
  const causes = async () => (await why(cluster, "-n", WORKER)).causes;
  await soon(async () => {
    const { metadata, spec } = await nodeOf(WORKER);
    assert.equal(metadata.labels["example.com/storage"], "nvme");
    assert.match(JSON.stringify(spec.taints), /dedicated","value":"jobs"/);
    assert.deepEqual((await causes()).map((one) => one.subject), [
      "node-role.kubernetes.io/worker",
    ]);
  });
  const command = /"kubectl (.*)"/.exec((await causes())[0]!.remedy)![1]!;
  await cluster.kubectl.print(command.split(" "));
  await soon(async () => assert.deepEqual(await causes(), []));
});

test("the API servers admit privileged pods in one more namespace", FIRST, async () => {
  const { kubectl } = cluster;
  await kubectl.print(["create", "namespace", "storage-system"]);
  for (const node of [FIRST, SECOND]) await patch(node, "control_plane");
  const run = (namespace: string) =>
    kubectl.print(["run", "root", "-n", namespace, "--image", IMAGES.pause, "--privileged"]);
  await soon(() => run("storage-system"));
  await soon(() => run("kube-system"));
  await assert.rejects(run("default"), /violates PodSecurity "baseline/);
  await soon(async () => {
    const name = cluster.node(FIRST).name;
    const { spec } = await kubectl.get("pod", "-n", "kube-system", `kube-apiserver-${name}`);
    assert.deepEqual(spec.containers[0].resources, {
      requests: { cpu: "210m", memory: "512Mi" },
      limits: { memory: "4Gi" },
    });
    const { status } = await kubectl.get("pod", "-n", "kube-system", "root");
    assert.equal(status.phase, "Running");
  });
});

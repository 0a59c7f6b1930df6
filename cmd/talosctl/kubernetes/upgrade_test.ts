import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import { targetNodes, TestNode, testPki, testTalosconfig } from "../testing/cluster.ts";
import { kubeconfigArchive, TestKube } from "../testing/kubernetes.ts";
import { type DaemonSet, rolloutFault } from "./proxy_rollout.ts";
import { Cluster, OPTIONS } from "./testing.ts";
import { upgradeKubernetes } from "./upgrade.ts";

Deno.test("upgradeKubernetes() upgrades by component and node", async () => {
  const cluster = new Cluster();
  await upgradeKubernetes(cluster, OPTIONS);
  assert.deepEqual(cluster.applied, [
    ...["10.0.0.1 apiServer", "10.0.0.2 apiServer"],
    ...["10.0.0.1 controllerManager", "10.0.0.2 controllerManager"],
    ...["10.0.0.1 scheduler", "10.0.0.2 scheduler"],
    ...["10.0.0.1 proxy", "10.0.0.2 proxy"],
    ...["10.0.0.1 kubelet", "10.0.0.2 kubelet", "10.0.0.3 kubelet", "10.0.0.4 kubelet"],
  ]);
  assert.equal(cluster.proxyImage, "registry.k8s.io/kube-proxy:v1.35.4");
  assert.deepEqual(cluster.lines.slice(0, 10), [
    "control plane nodes: 10.0.0.1, 10.0.0.2",
    "worker nodes: 10.0.0.3, 10.0.0.4",
    "checking versions, flags and APIs for compatibility with 1.35.4",
    "pulling the images for 1.35.4",
    "upgrading kube-apiserver to 1.35.4",
    ' > "10.0.0.1": starting update',
    ' > "10.0.0.1": updated the image in the machine configuration',
    ' > "10.0.0.1": waiting for the kube-apiserver pod to be updated',
    ' > "10.0.0.1": kube-apiserver: waiting for the pod to run ' +
    '"registry.k8s.io/kube-apiserver:v1.35.4"',
    ' < "10.0.0.1": successfully updated',
  ]);
  assert.equal(cluster.lines.at(-1), ' < "10.0.0.4": successfully updated');
});

Deno.test("upgradeKubernetes() changes nothing the second time", async () => {
  const cluster = new Cluster();
  await upgradeKubernetes(cluster, OPTIONS);
  cluster.applied.length = 0;
  await upgradeKubernetes(cluster, OPTIONS);
  assert.deepEqual(cluster.applied, []);
});

Deno.test("upgradeKubernetes() only reports changes in a dry run", async () => {
  const cluster = new Cluster();
  await upgradeKubernetes(cluster, { ...OPTIONS, dryRun: true });
  assert.deepEqual([cluster.applied, cluster.proxyImage.slice(-7)], [[], "v1.35.3"]);
  assert.ok(
    cluster.lines.includes(
      ' > "10.0.0.2": would change cluster.scheduler.image from the default ' +
        'to "registry.k8s.io/kube-scheduler:v1.35.4"',
    ),
  );
});

Deno.test("upgradeKubernetes() changes nothing if a control plane is down", async () => {
  const cluster = new Cluster();
  cluster.down = "10.0.0.2";
  await assert.rejects(
    upgradeKubernetes(cluster, OPTIONS),
    /10\.0\.0\.2: .*no route to host.*remove-member cp-2.*"kubectl delete node cp-2"$/,
  );
  assert.deepEqual(cluster.applied, []);
});

Deno.test("upgradeKubernetes() upgrades the other nodes if a worker is down, and names it", async () => {
  const cluster = new Cluster();
  cluster.down = "10.0.0.3";
  await assert.rejects(
    upgradeKubernetes(cluster, OPTIONS),
    /10\.0\.0\.3: .*no route to host.*run "kubectl delete node worker-1"$/,
  );
  assert.equal(cluster.lines.at(-1), ' < "10.0.0.4": successfully updated');
  assert.ok(
    cluster.lines.includes(
      " < kube-proxy: the update will finish once these nodes are ready: worker-1",
    ),
  );
});

Deno.test("upgradeKubernetes() rejects an unsupported path from the running version", async () => {
  const cluster = new Cluster();
  const pods = await cluster.pods();
  cluster.pods = () =>
    Promise.resolve(pods.map((pod) => ({
      ...pod,
      spec: { ...pod.spec, containers: [{ name: "x", image: "kube-apiserver:v1.33.0" }] },
    })));
  await assert.rejects(
    upgradeKubernetes(cluster, OPTIONS),
    /Cannot upgrade kube-apiserver-cp-1: unsupported upgrade path "1.33.0"/,
  );
  assert.deepEqual(cluster.applied, []);
});

const MINOR = { ...OPTIONS, to: parseKubernetesRelease("1.36.8") };

Deno.test("upgradeKubernetes() pulls the images before the first change", async () => {
  const cluster = new Cluster();
  await upgradeKubernetes(cluster, MINOR);
  const of = (node: string) => cluster.pulled.filter((line) => line.startsWith(node));
  assert.equal(of("10.0.0.2").length, 5);
  assert.deepEqual(of("10.0.0.3"), [
    "10.0.0.3 system kubelet:v1.36.8",
    "10.0.0.3 pods kube-proxy:v1.36.8",
  ]);
  const dry = new Cluster();
  await upgradeKubernetes(dry, { ...MINOR, dryRun: true });
  assert.deepEqual(dry.pulled, []);
});

const REFUSALS: readonly [what: string, prepare: (cluster: Cluster) => void, error: RegExp][] = [
  ["a worker cannot pull an image", (cluster) => {
    cluster.pull = (node) =>
      node === "10.0.0.4" ? Promise.reject(new Error("not found")) : Promise.resolve();
  }, /10\.0\.0\.4: Cannot upgrade Kubernetes: not found/],
  ["a node does not know the version", (cluster) => {
    cluster.validate = (_, text) =>
      /kubelet:v1\.36/.test(text) ? Promise.reject(new Error("unsupported")) : Promise.resolve([]);
  }, /4 errors.*unsupported/s],
  ["a kubelet would skip a version", (cluster) => {
    const kubelet = { image: "kubelet:v1.34.2" };
    cluster.configure("10.0.0.4", "machine", { kubelet });
  }, /kubelet on worker-2: .* upgrade to 1\.35 first/],
  ["a configured version would be downgraded", (cluster) => {
    cluster.configure("10.0.0.2", "cluster", { proxy: { image: "kube-proxy:v1.37.0" } });
  }, / on 10\.0\.0\.2: .* this component must be downgraded first/],
  ["a removed API is in use", (cluster) => {
    cluster.removedApis = () => Promise.resolve(["workloads"]);
  }, /--force to upgrade anyway\n\t\* workloads$/],
  [
    "an image would lose its digest",
    (cluster) => {
      const image = `a.io/kubelet:v1.35.3@sha256:${"ab".repeat(32)}`;
      cluster.configure("10.0.0.3", "machine", { kubelet: { image } });
    },
    /pinned digests.*--force .*\n\t\* 10\.0\.0\.3: machine\.kubelet\.image: "a\.io\S+@sha256:abab/,
  ],
  ["a setting would be ignored", (cluster) => {
    const extraArgs = { "runtime-config": "scheduling.k8s.io/v1alpha1=true" };
    cluster.configure("10.0.0.2", "cluster", { apiServer: { extraArgs } });
  }, /10\.0\.0\.2: cluster\.apiServer\.extraArgs\.runtime-config: Kubernetes 1\.36 no longer/],
];

for (const [what, prepare, error] of REFUSALS) {
  Deno.test(`upgradeKubernetes() changes nothing if ${what}`, async () => {
    const cluster = new Cluster();
    prepare(cluster);
    await assert.rejects(upgradeKubernetes(cluster, MINOR), error);
    assert.deepEqual(cluster.applied, []);
  });
}

Deno.test("upgradeKubernetes() only warns about removed APIs with force", async () => {
  const cluster = new Cluster();
  cluster.removedApis = () => Promise.resolve(["workloads"]);
  await upgradeKubernetes(cluster, { ...MINOR, force: true });
  assert.ok(cluster.lines.includes(" > warning: workloads"));
  assert.equal(cluster.applied.length, 12);
});

Deno.test("upgradeKubernetes() first waits for the API server and for trials", async () => {
  const cluster = new Cluster();
  const node = "10.0.0.1";
  const before = cluster.configs.get("10.0.0.1")!;
  cluster.configure(node, "cluster", { apiServer: { image: "kube-apiserver:v1.36.8" } });
  const nodes = cluster.nodes.bind(cluster);
  let calls = 0;
  cluster.nodes = () => calls++ < 2 ? Promise.reject(new Error("refused")) : nodes();
  let checks = 0;
  cluster.isOnTrial = (one) => {
    // The trial ends with a rollback.
    if (one === node && ++checks === 3) cluster.configs.set(node, before);
    return Promise.resolve(one === node && checks < 3);
  };
  await upgradeKubernetes(cluster, MINOR);
  assert.match(cluster.applied[0]!, /^10\.0\.0\.1 apiServer/);
});

Deno.test("upgradeKubernetes() waits for the static pods that a new kubelet restarts", async () => {
  const cluster = new Cluster();
  const pods = cluster.pods.bind(cluster);
  cluster.pods = async () => (await pods()).slice(cluster.applied.length > 8 ? 1 : 0);
  await assert.rejects(
    upgradeKubernetes(cluster, { ...OPTIONS, timeoutMs: 500 }),
    /the new kubelet on 10\.0\.0\.1: .* control plane pods to be ready/,
  );
});

Deno.test("upgradeKubernetes() fails with the last reason after its timeout", async () => {
  const cluster = new Cluster();
  cluster.proxy = () => Promise.reject(new Error("no answer"));
  await assert.rejects(upgradeKubernetes(cluster, OPTIONS), /no answer/);
  const stuck = new Cluster();
  const old = await stuck.pods();
  stuck.pods = () => Promise.resolve(old);
  await assert.rejects(
    upgradeKubernetes(stuck, { ...OPTIONS, timeoutMs: 20 }),
    /Timed out after .+ waiting for the new kube-apiserver on 10.0.0.1: kube-apiserver: waiting/,
  );
});

Deno.test("rolloutFault() checks image, generation, updated and ready pods in this order", () => {
  const set = (status: DaemonSet["status"], image = "new"): DaemonSet => ({
    metadata: { generation: 2 },
    spec: { template: { spec: { containers: [{ name: "p", image }] } } },
    status: { desiredNumberScheduled: 2, ...status },
  });
  assert.match(rolloutFault(undefined, "new") ?? "", /DaemonSet to use/);
  assert.match(rolloutFault(set({}, "old"), "new") ?? "", /DaemonSet to use/);
  assert.match(rolloutFault(set({ observedGeneration: 1 }), "new") ?? "", /controller to process/);
  const updated = { observedGeneration: 2, updatedNumberScheduled: 1 };
  assert.match(rolloutFault(set(updated), "new") ?? "", /1 of 2 pods are updated/);
  const ready = { ...updated, updatedNumberScheduled: 2, numberReady: 1 };
  assert.match(rolloutFault(set(ready), "new") ?? "", /1 of 2 pods are ready/);
  assert.equal(rolloutFault(set({ ...ready, numberReady: 2 }), "new"), undefined);
});

Deno.test("upgrade-k8s finds Kubernetes when the context selects a worker first", async () => {
  await using kube = await TestKube.start(({ path }) =>
    path === "/api/v1/nodes" ? { items: [], metadata: {} } : undefined
  );
  const pki = await testPki();
  await using node = await TestNode.start(pki, (router) => {
    router.service(MachineService, {
      async *kubeconfig(_request, { requestHeader }) {
        const [hostname] = targetNodes(requestHeader);
        const error = "this node does not have the cluster's CA";
        if (hostname) yield { metadata: { hostname, error } };
        else for await (const bytes of kubeconfigArchive(kube.kubeconfig)) yield { bytes };
      },
    });
  });
  const folder = await Deno.makeTempDir();
  const TALOSCONFIG = `${folder}/talosconfig`;
  const nodes = ["10.0.0.3", "10.0.0.1"];
  await Deno.writeTextFile(
    TALOSCONFIG,
    testTalosconfig(pki, { endpoints: [node.endpoint], nodes }),
  );
  let errors = "";
  const output = { out: () => {}, err: (text: string) => void (errors += text) };
  const args = ["upgrade-k8s", "--from", "1.35.3", "--to", "1.35.4"];
  await execute(talosctl(output, denoHost({ HOME: folder, TALOSCONFIG }, output)), args, output);
  await Deno.remove(folder, { recursive: true });
  assert.match(errors, /^Cannot upgrade Kubernetes: no control plane nodes found/);
});

Deno.test("upgradeKubernetes() prints a node's warnings about its new kubelet", async () => {
  const cluster = new Cluster();
  const warnings = [
    "machine.kubelet.image: no digest",
    "machine.time: another",
  ];
  cluster.validate = (node) => Promise.resolve(node === "10.0.0.3" ? warnings : []);
  await upgradeKubernetes(cluster, { ...OPTIONS, dryRun: true });
  assert.deepEqual(cluster.lines.filter((line) => line.includes("warning")), [
    ' > "10.0.0.3": warning: machine.kubelet.image: no digest',
  ]);
});

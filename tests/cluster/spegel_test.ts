/** Runs the real Spegel, and starts kube-network-policies under a default-deny policy. */
// @size long
import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { packImage } from "../addons/images.ts";
import { SPEGEL_FILE, SPEGEL_HOSTS, SPEGEL_OBJECTS, spegelImage } from "../addons/spegel.ts";
import { fetchBusybox } from "../bench/_busybox.ts";
import { say } from "../support/served_images.ts";
import { set, why } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTER = "test-master-1";
const WORKER = "test-worker-1";
const LIMIT_MS = 150_000;
const LONG = { size: "long" } as const;
const SHOP = "shop";

/** Each has busybox. At first, only the named node pulls one of the last two. */
const IMAGES = {
  shop: "apps.test/shop:1",
  ofWorker: "apps.test/of-worker:1",
  kubernetesOfMaster: "registry.k8s.io/of-master:1",
} as const;

const all = new AsyncDisposableStack();
let cluster: ContainerCluster;

Deno.test.afterAll(() => all.disposeAsync());

async function busyboxImages(directory: string): Promise<BuiltImage[]> {
  const busybox = await fetchBusybox(directory);
  const pack = (name: string) =>
    packImage(directory, name, { entrypoint: ["/busybox"] }, async (tree) => {
      await tree.copy(busybox, "/busybox", 0o755);
      await tree.write("/www/index.html", name);
    });
  return await Promise.all(Object.values(IMAGES).map(pack));
}

/** Retries `attempt`. If it keeps failing, adds the state of the pods and the add-ons' logs. */
async function untilWorks(attempt: () => Promise<unknown>): Promise<void> {
  await eventually(attempt, LIMIT_MS).catch(async (cause) => {
    const outputs = await Promise.all([
      "get pods -A -o wide",
      "events -A --types=Warning",
      "logs -n spegel -l app=spegel --prefix --tail=15",
      "logs -n kube-system -l app=kube-network-policies --prefix --tail=15",
    ].map((command) => cluster.kubectl.run(command.split(" "))));
    const text = outputs.map(({ stdout, stderr }) => stdout + stderr).join("\n");
    say(`${cause}\n${text}`);
    throw cause;
  });
}

/** Returns a pod of the shop that serves HTTP. Its name is also its label `role`. */
function pod(name: string, nodeName: string, image: string = IMAGES.shop) {
  const container = {
    name: "web",
    image,
    args: ["httpd", "-f", "-p", "8080", "-h", "/www"],
    readinessProbe: { periodSeconds: 3, timeoutSeconds: 5, httpGet: { port: 8080 } },
  };
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace: SHOP, labels: { role: name } },
    spec: { nodeName, terminationGracePeriodSeconds: 1, containers: [container] },
  };
}

function policy(name: string, spec: object) {
  const metadata = { name, namespace: SHOP };
  return { apiVersion: "networking.k8s.io/v1", kind: "NetworkPolicy", metadata, spec };
}

const withRole = (role: string) => ({ podSelector: { matchLabels: { role } } });

/** Denies everything in the shop, except that `client` calls `server`. */
const POLICIES = [
  policy("deny", { podSelector: {}, policyTypes: ["Ingress", "Egress"] }),
  policy("from-client", { ...withRole("server"), ingress: [{ from: [withRole("client")] }] }),
  policy("to-server", { ...withRole("client"), egress: [{ to: [withRole("server")] }] }),
];

async function startPods(pods: readonly ReturnType<typeof pod>[]) {
  await eventually(() => cluster.kubectl.apply(...pods));
  const names = pods.map(({ metadata }) => `pod/${metadata.name}`);
  const wait = ["wait", "-n", SHOP, "--for=condition=Ready", "--timeout=20s", ...names];
  await untilWorks(() => cluster.kubectl.print(wait));
}

function untilRolledOut(namespace: string, name: string): Promise<void> {
  const status = ["rollout", "status", "-n", namespace, `daemonset/${name}`, "--timeout=20s"];
  return untilWorks(() => cluster.kubectl.print(status));
}

/** Changes a node through the control plane, and fails unless its trial passes. */
async function patch(address: string, value: object, ...flags: string[]): Promise<void> {
  const args = ["-n", address, "patch", "mc", "--patch", JSON.stringify(value), ...flags];
  await cluster.user.print(args);
}

function flannel(kubeNetworkPoliciesEnabled: boolean): object {
  return { name: "flannel", flannel: { kubeNetworkPoliciesEnabled } };
}

/** The trial of this change runs the probes of the pod network. */
const NETWORK_CHANGE = { machine: { sysctls: { "net.ipv4.tcp_keepalive_time": "601" } } };

async function causes(): Promise<string[]> {
  return (await why(cluster)).causes.map(({ code }) => code);
}

containerTest("a cluster with a default deny turns on NetworkPolicies", async () => {
  const { path } = all.use(await tempDir());
  cluster = all.use(
    await ContainerCluster.create({
      workers: 1,
      vip: true,
      built: [await spegelImage(path), ...await busyboxImages(path)],
      patch: [set("/machine/files", [SPEGEL_FILE]), set("/cluster/network/cni", flannel(false))],
    }),
  );
  await cluster.kubectl.print(["create", "namespace", SHOP]);
  await cluster.kubectl.apply(...POLICIES);
  await startPods([pod("client", WORKER), pod("stranger", WORKER)]);
  await untilWorks(async () => assert.deepEqual(await causes(), ["pods.policiesIgnored"]));
  await patch(cluster.node(MASTER).ip, { cluster: { network: { cni: flannel(true) } } });
  await untilRolledOut("kube-system", "kube-network-policies");
}, { ...LONG, startsMachine: true });

containerTest("why reports containers only if their kernel refuses the rules", async () => {
  await patch(cluster.node(WORKER).ip, NETWORK_CHANGE);
  const rule = "table inet test { chain unused { queue num 1; }; }";
  const hasQueues = (await cluster.onNode(WORKER, ["/usr/sbin/nft", "-c", rule])).code === 0;
  const expected = hasQueues ? [] : ["pods.policiesNotEnforced"];
  await untilWorks(async () => assert.deepEqual([...new Set(await causes())], expected));
}, LONG);

containerTest("Spegel starts, and a change of machine.registries keeps its file", async () => {
  await cluster.kubectl.apply(...SPEGEL_OBJECTS);
  await startPods([
    pod("a", WORKER, IMAGES.ofWorker),
    pod("c", MASTER, IMAGES.kubernetesOfMaster),
  ]);
  await untilRolledOut("spegel", "spegel");
  // The node's settings would win. No node reaches these two registries without them.
  const removals = ["apps.test", "registry.k8s.io"]
    .map((registry) => ({ op: "remove", path: `/machine/registries/mirrors/${registry}` }));
  for (const node of [MASTER, WORKER]) {
    await patch(cluster.node(node).ip, removals, "--skip-trial");
    const file = await cluster.talosctl(node, "read", `${SPEGEL_HOSTS}/_default/hosts.toml`);
    assert.ok(file.includes(`http://${cluster.node(node).ip}:`), file);
  }
}, LONG);

containerTest("with the registry stopped, a worker gets an image from its peer", async () => {
  await cluster.served?.[Symbol.asyncDispose]();
  await startPods([pod("c-again", WORKER, IMAGES.kubernetesOfMaster)]);
}, LONG);

containerTest("no peer serves the kubelet, or any image to a control plane", async () => {
  await cluster.kubectl.apply(pod("a-again", MASTER, IMAGES.ofWorker));
  await untilWorks(async () => {
    const { status } = await cluster.kubectl.get("pod", "a-again", "-n", SHOP);
    const message = status.containerStatuses?.[0].state.waiting?.message ?? "";
    assert.match(message, /Head "https:\/\/apps\.test\//);
  });
  // The kubelet and etcd are pulled into this namespace, and the installer in the same way.
  const pull = ["image", "pull", "--namespace", "system", IMAGES.kubernetesOfMaster];
  await assert.rejects(cluster.talosctl(WORKER, ...pull), /https:\/\/registry\.k8s\.io\//);
}, LONG);

/**
 * Tests that KubePrism keeps a worker running while the cluster endpoint is down. Each test
 * continues with the previous one's cluster.
 */
// @size long
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { at, set, why } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

/** The endpoint is the first control plane. kubectl uses the balancer of the host. */
const ENDPOINT = "10.0.2.15";
const WORKER = "10.0.2.18";
const NAME = "prism-worker-1";
const LIMIT_MS = 120_000;
/** Kubernetes marks a node after 50 seconds without its heartbeat. */
const GRACE_MS = 65_000;

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function test(name: string, fn: () => Promise<void>): void {
  containerTest(name, () =>
    fn().catch(async (error) => {
      say((await cluster.console(WORKER)).split("\n").slice(-40).join("\n"));
      say(await cluster.talosctl(WORKER, "get", "kubeprismendpoints").catch(String));
      say((await cluster.kubectl.run(["get", "pods", "-A", "-o", "wide"])).stdout);
      throw error;
    }), { size: "long" });
}

function patch(path: string, value: unknown): Promise<string> {
  return cluster.talosctl(WORKER, "patch", "mc", "-p", JSON.stringify([set(path, value)]));
}

/** Waits until the kubelet, kube-proxy and flannel have connections to this address. */
function untilConnected(server: string): Promise<void> {
  return eventually(async () => {
    const sockets = await cluster.talosctl(WORKER, "netstat", "--programs");
    for (const program of ["kubelet", "kube-proxy", "flanneld"]) {
      assert.match(sockets, new RegExp(`${server} +ESTABLISHED .*${program}`));
    }
  }, LIMIT_MS);
}

async function startPod(name: string): Promise<void> {
  const spec = { nodeName: NAME, containers: [{ name, image: IMAGES.pause }] };
  const pod = { apiVersion: "v1", kind: "Pod", metadata: { name }, spec };
  await eventually(async () => {
    await cluster.kubectl.apply(pod);
    assert.equal((await cluster.kubectl.get("pod", name)).status.phase, "Running");
  }, LIMIT_MS);
}

async function readyCondition(): Promise<{ status: string; lastTransitionTime: string }> {
  const { conditions } = (await cluster.kubectl.get("node", NAME)).status;
  const { status, lastTransitionTime } = conditions.find((one: { type: string }) =>
    one.type === "Ready"
  );
  return { status, lastTransitionTime };
}

containerTest("a cluster with three control planes starts", async () => {
  cluster = await ContainerCluster.create({
    name: "prism",
    masters: 3,
    workers: 1,
    patch: [set("/cluster/controlPlane/endpoint", `https://${ENDPOINT}:6443`)],
  });
}, { size: "long", startsMachine: true });

test("a worker's components use KubePrism, which discovers all API servers", async () => {
  await untilConnected("127.0.0.1:7445");
  await eventually(async () => {
    const servers = await cluster.talosctl(WORKER, "get", "kubeprismendpoints");
    assert.equal(servers.match(/:6443 .* ready/g)?.length, 3, servers);
  }, LIMIT_MS);
});

test("they use the endpoint without KubePrism, and follow it to another port", async () => {
  await patch("/machine/features", { kubePrism: { enabled: false } });
  await untilConnected(`${ENDPOINT}:6443`);
  assert.doesNotMatch(await cluster.talosctl(WORKER, "netstat", "--listening"), /:7445/);
  await patch("/machine/features", { kubePrism: { port: 7446 } });
  await untilConnected("127.0.0.1:7446");
});

test("a worker rolls back a wrong endpoint, although its kubelet does not need it", async () => {
  const wrong = patch("/cluster/controlPlane/endpoint", "https://10.0.2.2:6444");
  await assert.rejects(wrong, /rolled back: .*10\.0\.2\.2:6444/);
});

test("without the endpoint, a worker stays Ready, starts pods, and reports it", async () => {
  const before = await readyCondition();
  // Unlike a process that ends, a lost link does not close the connections.
  await cluster.setLink(ENDPOINT, false);
  await new Promise((resolve) => setTimeout(resolve, GRACE_MS));
  await cluster.kill(ENDPOINT);
  await startPod("first");
  assert.deepEqual(await readyCondition(), { ...before, status: "True" });
  const { causes } = await why(cluster, ...at(cluster, WORKER));
  const major = causes.filter(({ minor }) => !minor);
  assert.deepEqual(major.map(({ code }) => code), ["endpoint.unreachable"]);
});

test("without the endpoint, a worker boots, gets a certificate and starts pods", async () => {
  await cluster.kill(WORKER);
  await Deno.remove(`${cluster.path(WORKER, "state")}/api-certificate.json`);
  await cluster.start(WORKER);
  await untilConnected("127.0.0.1:7446");
  await startPod("second");
});

import assert from "node:assert/strict";
import { CHECKS } from "$lib/health/mod.ts";
import { HealthyCluster } from "$lib/health/testing.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { clientOf, TestNode, testPki } from "../testing/cluster.ts";
import {
  fakeKubeHandler,
  fakeMachineService,
  type KubeHandler,
  noProblems,
  TestKube,
} from "../testing/kubernetes.ts";
import { clientHealth } from "./health.ts";
import { runE2eTests } from "./e2e.ts";

async function withClient(
  cluster: HealthyCluster,
  handler: KubeHandler,
  test: (client: Client) => Promise<void>,
): Promise<void> {
  await using kube = await TestKube.start(handler);
  const pki = await testPki();
  const impl = fakeMachineService(cluster, kube.kubeconfig);
  await using node = await TestNode.start(pki, (router) => {
    router.service(MachineService, impl);
    router.service(InspectService, noProblems);
  });
  using client = clientOf(pki, [node.endpoint], { nodes: ["a"] });
  await test(client);
}

function healthOf(client: Client, timeoutMs = 60_000): AsyncGenerator<string> {
  const members = { controlPlane: [], workers: [] };
  const of = (node: string) => client.only(node);
  return clientHealth({ client, of, members, k8sEndpoint: "", timeoutMs });
}

Deno.test("clientHealth() finds the nodes in Kubernetes and checks each one", async () => {
  const cluster = new HealthyCluster();
  await withClient(cluster, fakeKubeHandler(cluster), async (client) => {
    const lines = await Array.fromAsync(healthOf(client));
    assert.deepEqual(
      lines.filter((line) => line.endsWith(": OK")),
      ["control plane nodes to register", ...CHECKS.map(({ name }) => name)]
        .map((name) => `waiting for ${name}: OK`),
    );
  });
});

Deno.test("clientHealth() reports that it found no control plane", async () => {
  const cluster = new HealthyCluster();
  cluster.nodes = [];
  await withClient(cluster, fakeKubeHandler(cluster), async (client) => {
    await assert.rejects(
      Array.fromAsync(healthOf(client, 0)),
      /control plane nodes to register: no control plane node has registered yet/,
    );
  });
});

Deno.test("clientHealth() reports an unhealthy service as the reason", async () => {
  const cluster = new HealthyCluster();
  cluster.services[2] = { id: "kubelet", state: "Running", healthy: false, message: "refused" };
  await withClient(cluster, fakeKubeHandler(cluster), async (client) => {
    await assert.rejects(
      Array.fromAsync(healthOf(client, 0)),
      /kubelet to be healthy: 10.0.0.1: service "kubelet" is not healthy: refused/,
    );
  });
});

for (
  const [phase, want] of [["Succeeded", undefined], [
    "Failed",
    /their pod is in phase Failed/,
  ]] as const
) {
  Deno.test(`runE2eTests() follows a pod until it is ${phase}`, async () => {
    const cluster = new HealthyCluster();
    cluster.nodes[0] = {
      ...cluster.nodes[0]!,
      status: { nodeInfo: { kubeletVersion: "v1.35.4" } },
    };
    const made: string[] = [];
    const phases = ["Pending", "Running", phase];
    const handler: KubeHandler = async (call) => {
      if (call.method === "POST") {
        const { kind } = JSON.parse(call.body);
        made.push(kind);
        return {};
      }
      if (call.method === "DELETE") return {};
      if (call.path === "/api/v1/namespaces/talos-e2e/pods/e2e" && made.includes("Pod")) {
        return { metadata: { name: "e2e" }, status: { phase: phases.shift() } };
      }
      return await fakeKubeHandler(cluster)(call);
    };
    await withClient(cluster, handler, async (client) => {
      const lines: string[] = [];
      const say = (line: string): void => void lines.push(line);
      const run = runE2eTests({ client, k8sEndpoint: "", say, pollMs: 1 });
      await (want ? assert.rejects(run, want) : run);
      assert.deepEqual(made, ["Namespace", "ServiceAccount", "ClusterRoleBinding", "Pod"]);
      assert.deepEqual(
        lines.slice(1, 4),
        ["Pending", "Running", phase].map((p) => `e2e test: ${p}`),
      );
    });
  });
}

/** Tests the Kubernetes downgrade checks against a real API server. */
// @size ci
import assert from "node:assert/strict";
import { testsWith } from "$lib/etcd/testing.ts";
import { type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { readWorkloads } from "$lib/workloads/mod.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { objectsOfNewKinds } from "../../cmd/talosctl/kubernetes/new_kinds.ts";
import { droppedFieldsText } from "../../cmd/talosctl/rollout/templates.ts";

const MANAGER = { manager: "test" };

function object(apiVersion: string, kind: string, path: string, rest = {}): KubeObject {
  const [name = "", namespace] = path.split("/").reverse();
  return { apiVersion, kind, metadata: { name, ...namespace && { namespace } }, ...rest };
}

function podTemplate(spec = {}) {
  const labels = { app: "web" };
  const containers = [{ name: "web", image: "web" }];
  const template = { metadata: { labels }, spec: { containers, ...spec } };
  return { selector: { matchLabels: labels }, template };
}

async function checkNewKinds(plane: RealControlPlane, kube: KubeClient): Promise<void> {
  const release = parseKubernetesRelease("1.37.3");
  const signerName = "kubernetes.io/kube-apiserver-serving";
  const name = `${signerName.replace("/", ":")}:1`;
  const spec = { signerName, trustBundle: plane.api.ca };
  const bundle = object("certificates.k8s.io/v1", "ClusterTrustBundle", name, { spec });
  await kube.apply(bundle, MANAGER);
  assert.deepEqual(await objectsOfNewKinds(kube, release), []);
  const taint = { key: "example.com/broken", effect: "NoSchedule" };
  const rule = object("resource.k8s.io/v1", "DeviceTaintRule", "broken", { spec: { taint } });
  await kube.apply(rule, MANAGER);
  assert.deepEqual(await objectsOfNewKinds(kube, release), [
    "DeviceTaintRule objects: “broken”",
  ]);
}

async function checkTemplates(plane: RealControlPlane, kube: KubeClient): Promise<void> {
  const sources = [{ clusterTrustBundle: { name: "ca", path: "ca.crt" } }];
  const volumes = { trusting: [{ name: "ca", projected: { sources } }], plain: [] };
  await kube.apply(object("v1", "ServiceAccount", "default/default"), MANAGER);
  for (const [name, list] of Object.entries(volumes)) {
    const spec = podTemplate({ volumes: list });
    await kube.apply(object("apps/v1", "Deployment", name, { spec }), MANAGER);
    const place = { namespace: "default", name, subresource: "status" };
    await kube.patch(TYPES.deployments, place, { status: { replicas: 1, readyReplicas: 1 } });
  }
  const tryPods = async () => {
    using client = plane.client();
    return (await readWorkloads(client, { admission: true }, {})).workloads;
  };
  const before = await tryPods();
  assert.deepEqual(before.flatMap(({ droppedFields }) => droppedFields), []);
  await plane.withoutApi(() => Promise.resolve(), { "emulated-version": "1.36" });
  assert.equal(
    droppedFieldsText(before, await tryPods()),
    "new pods in Deployment default/trusting would lose " +
      "“volumes[ca].projected.sources[0].clusterTrustBundle”",
  );
}

testsWith("etcd", "kube-apiserver")("downgrade checks on a real API server", async (test) => {
  await using plane = await RealControlPlane.start();
  using kube = plane.client();
  await test.step("a downgrade finds the user's objects of new kinds", () =>
    checkNewKinds(plane, kube));
  await test.step("an API server that emulates 1.36 drops a field of one template", () =>
    checkTemplates(plane, kube));
});

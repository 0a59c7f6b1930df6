/** Tests with a real API server what the undo of manifests deletes, and what a downgrade sees. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { type KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { readWorkloads } from "$lib/workloads/mod.ts";
import { applyObjects } from "../../cmd/machined/kubernetes/manifests/apply_objects.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { objectsOfNewKinds } from "../../cmd/talosctl/kubernetes/new_kinds.ts";
import {
  addedName,
  deleteCommand,
  findAdded,
  removeAdded,
} from "../../cmd/talosctl/rollout/manifest_objects.ts";
import { droppedFieldsText } from "../../cmd/talosctl/rollout/templates.ts";

const { signal } = new AbortController();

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

const LABEL = "pod-security.kubernetes.io/enforce";
const CLAIM = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Gi" } } };

const MANIFEST = [
  object("v1", "Namespace", "added"),
  object("v1", "Namespace", "", { metadata: { name: "shop", labels: { [LABEL]: "restricted" } } }),
  object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "disks.example.com", {
    spec: {
      group: "example.com",
      names: { kind: "Disk", plural: "disks" },
      scope: "Cluster",
      versions: [{
        name: "v1",
        served: true,
        storage: true,
        schema: { openAPIV3Schema: { type: "object" } },
      }],
    },
  }),
  object("example.com/v1", "Disk", "first"),
  object("v1", "ServiceAccount", "without-namespace"),
  object("v1", "ConfigMap", "shop/of-earlier-manifest", { data: { a: "new" } }),
  object("v1", "PersistentVolumeClaim", "shop/data", { spec: CLAIM }),
  object("v1", "ResourceQuota", "shop/compute", { spec: { hard: { "requests.cpu": "1" } } }),
  object("apps/v1", "StatefulSet", "shop/database", {
    spec: { ...podTemplate(), persistentVolumeClaimRetentionPolicy: { whenDeleted: "Delete" } },
  }),
  object("rbac.authorization.k8s.io/v1beta1", "ClusterRole", "in-beta-version"),
];

async function checkManifests(kube: KubeClient): Promise<void> {
  await kube.create(TYPES.namespaces, {}, object("v1", "Namespace", "shop"));
  const earlier = object("v1", "ConfigMap", "shop/of-earlier-manifest", { data: { a: "old" } });
  await applyObjects(kube, [earlier], signal);
  await systemClock.sleep(2_500);
  const startMs = Date.now();
  // The custom resource has to wait for its definition.
  await eventually(() => applyObjects(kube, MANIFEST, signal), { pauseMs: 500 });

  const added = await findAdded(kube, MANIFEST, startMs, {});
  assert.deepEqual(added.map((found) => `${found.action} ${addedName(found)}`), [
    "delete ClusterRole in-beta-version",
    "name StatefulSet shop/database",
    "delete ResourceQuota shop/compute",
    "report ConfigMap shop/of-earlier-manifest",
    "delete ServiceAccount default/without-namespace",
    "name Disk first",
    "name PersistentVolumeClaim shop/data",
    "name CustomResourceDefinition disks.example.com",
    "release Namespace shop",
    "name Namespace added",
  ]);
  assert.equal(
    deleteCommand(added[1]!),
    "kubectl -n shop delete --ignore-not-found statefulsets.apps/database",
  );

  const removable = added.filter(({ action }) => action === "delete" || action === "release");
  for (const found of removable) await removeAdded(kube, found, {});
  const left = await findAdded(kube, MANIFEST, startMs, {});
  assert.deepEqual(left, added.filter((found) => !removable.includes(found)));
  const shop = await kube.find(TYPES.namespaces, { name: "shop" });
  assert.deepEqual(shop?.metadata.labels, { "kubernetes.io/metadata.name": "shop" });
}

async function checkNewKinds(plane: RealControlPlane, kube: KubeClient): Promise<void> {
  const release = parseKubernetesRelease("1.37.3");
  const signerName = "kubernetes.io/kube-apiserver-serving";
  const name = `${signerName.replace("/", ":")}:1`;
  const spec = { signerName, trustBundle: plane.api.ca };
  const bundle = object("certificates.k8s.io/v1", "ClusterTrustBundle", name, { spec });
  await applyObjects(kube, [bundle], signal);
  assert.deepEqual(await objectsOfNewKinds(kube, release), []);
  const taint = { key: "example.com/broken", effect: "NoSchedule" };
  const rule = object("resource.k8s.io/v1", "DeviceTaintRule", "broken", { spec: { taint } });
  await applyObjects(kube, [rule], signal);
  assert.deepEqual(await objectsOfNewKinds(kube, release), [
    "objects of the kind DeviceTaintRule: “broken”",
  ]);
}

async function checkTemplates(plane: RealControlPlane, kube: KubeClient): Promise<void> {
  const sources = [{ clusterTrustBundle: { name: "ca", path: "ca.crt" } }];
  const volumes = { trusting: [{ name: "ca", projected: { sources } }], plain: [] };
  await applyObjects(kube, [object("v1", "ServiceAccount", "default/default")], signal);
  for (const [name, list] of Object.entries(volumes)) {
    const spec = podTemplate({ volumes: list });
    await applyObjects(kube, [object("apps/v1", "Deployment", name, { spec })], signal);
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
    "new pods of Deployment default/trusting would lack " +
      "“volumes[ca].projected.sources[0].clusterTrustBundle”",
  );
}

testsWith("etcd", "kube-apiserver")("the ways back with a real API server", async (test) => {
  await using plane = await RealControlPlane.start();
  using kube = plane.client();
  await test.step("an undo removes only what the run has added, and no data", () =>
    checkManifests(kube));
  await test.step("a downgrade finds the user's objects of new kinds", () =>
    checkNewKinds(plane, kube));
  await test.step("an API server that emulates 1.36 drops a field of one template", () =>
    checkTemplates(plane, kube));
});

/** Tests what a manifest rollback deletes, keeps and reports on a real API server. */
// @size ci
import assert from "node:assert/strict";
import { testsWith } from "$lib/etcd/testing.ts";
import { CREATED_ANNOTATION, type KubeObject } from "$lib/kube/mod.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { undoObjects } from "../../cmd/talosctl/rollout/manifest_leftovers.ts";
import { ManifestSnapshot } from "../../cmd/talosctl/rollout/manifest_snapshot.ts";
import { configMap, ManifestCluster, object, podTemplate, secret } from "./manifest_cluster.ts";

const { signal } = new AbortController();

const CLAIM = { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Gi" } } };

function definition(kind: string): KubeObject {
  const plural = `${kind.toLowerCase()}s`;
  const openAPIV3Schema = { type: "object", "x-kubernetes-preserve-unknown-fields": true };
  return object("apiextensions.k8s.io/v1", "CustomResourceDefinition", `${plural}.example.com`, {
    spec: {
      group: "example.com",
      names: { kind, plural },
      scope: "Cluster",
      versions: [{ name: "v1", served: true, storage: true, schema: { openAPIV3Schema } }],
    },
  });
}

interface Rollout {
  readonly previous?: KubeObject[];
  readonly changed: KubeObject[];
  /** What happens before the undo. Default: the node applies `changed`. */
  readonly during?: () => Promise<unknown>;
}

/** Runs a rollout and its undo. Returns the leftovers, and the undo's progress messages. */
async function undoRollout(cluster: ManifestCluster, rollout: Rollout) {
  const { previous = [], changed, during = () => cluster.applyUntilAccepted(...changed) } = rollout;
  const snapshot = await ManifestSnapshot.start(cluster.kube, {});
  await during();
  await cluster.applyOnNode(...previous);
  const said: string[] = [];
  const say = (line: string) => void said.push(line);
  const left = await undoObjects(cluster.kube, { previous, changed, snapshot }, { signal, say });
  return { ...left, said, text: left.lines.join("\n") };
}

/** Does what a controller does when it adopts an object. */
async function adopt(cluster: ManifestCluster, owner: KubeObject, dependent: KubeObject) {
  const { apiVersion, kind, metadata: { name, uid } } = (await cluster.read(owner))!;
  const ownerReferences = [{ apiVersion, kind, name, uid }];
  await cluster.patch(dependent, { metadata: { ownerReferences } });
}

const CASES: Record<string, (cluster: ManifestCluster) => Promise<void>> = {
  async "new objects are deleted, and older ones are restored or were never changed"(cluster) {
    const web = (image: string) => {
      const spec = podTemplate("agent", { containers: [{ name: "web", image }] });
      return object("apps/v1", "DaemonSet", "default/agent", { spec });
    };
    const previous = [web("web:1"), secret("ours", { a: "1" })];
    await cluster.applyOnNode(...previous);
    await cluster.create(secret("users", { password: "mine" }));
    const quota = object("v1", "ResourceQuota", "default/compute", { spec: { hard: { pods: 9 } } });
    const changed = [
      web("web:2"),
      secret("ours", { a: "2", b: "2" }),
      secret("users", { password: "manifest" }),
      object("v1", "ServiceAccount", "only-a-name"),
      object("rbac.authorization.k8s.io/v1beta1", "ClusterRole", "system:beta,version"),
      quota,
    ];
    const during = async () => {
      await cluster.applyOnNode(...changed);
      await cluster.patch(quota, { metadata: { labels: { seen: "by-an-operator" } } });
      await cluster.applyOnNode(...changed);
    };
    const { said, text, needsUser } = await undoRollout(cluster, { previous, changed, during });
    assert.deepEqual(await cluster.readSecret(secret("users", {})), { password: "mine" });
    assert.deepEqual(await cluster.readSecret(secret("ours", {})), { a: "1" });
    assert.deepEqual(said, [
      "deleted ResourceQuota default/compute",
      "deleted ClusterRole system:beta,version",
      "deleted ServiceAccount default/only-a-name",
    ]);
    assert.equal(await cluster.read(quota), undefined);
    assert.match(text, /^[^\n]* are unchanged: Secret default\/users$/);
    assert.equal(needsUser, false);
  },

  async "objects that may hold data are named instead of deleted"(cluster) {
    const persistentVolumeClaimRetentionPolicy = { whenDeleted: "Delete" };
    const changed = [
      object("v1", "Namespace", "added"),
      definition("Disk"),
      object("example.com/v1", "Disk", "first"),
      object("v1", "PersistentVolumeClaim", "default/data", { spec: CLAIM }),
      object("apps/v1", "StatefulSet", "default/database", {
        spec: { ...podTemplate("database"), persistentVolumeClaimRetentionPolicy },
      }),
    ];
    const { said, commands, needsUser } = await undoRollout(cluster, { changed });
    assert.deepEqual([said, needsUser], [[], true]);
    assert.deepEqual(commands, [
      "kubectl -n default delete --ignore-not-found statefulsets.apps/database",
      "kubectl delete --ignore-not-found disks.example.com/first",
      "kubectl -n default delete --ignore-not-found persistentvolumeclaims/data",
      "kubectl delete --ignore-not-found customresourcedefinitions.apiextensions.k8s.io/disks.example.com",
      "kubectl delete --ignore-not-found namespaces/added",
    ]);
  },

  async "an object of a dropped manifest is not emptied, and is named"(cluster) {
    const store = (size: number) =>
      object("example.com/v1", "Store", "older", { spec: { size, engine: "a" } });
    await cluster.applyUntilAccepted(definition("Store"), store(1));
    await cluster.patch(store(1), { metadata: { finalizers: ["example.com/operator"] } });
    const { text, needsUser } = await undoRollout(cluster, { changed: [store(2)] });
    assert.deepEqual((await cluster.read(store(1)))?.["spec"], { size: 2, engine: "a" });
    assert.match(text, /have been changed: Store older \(changed spec\.size\)$/);
    assert.equal(needsUser, true);
  },

  async "objects that someone else creates during the rollout are kept"(cluster) {
    const changed = [
      secret("never-applied", { a: "1" }),
      configMap("applied-later", { a: "1", b: "1" }),
      object("v1", "ServiceAccount", "default/by-hand", { metadata: { labels: { a: "1" } } }),
      configMap("copied", { a: "1" }),
      configMap("by-talos", { a: "1" }),
      object("v1", "ConfigMap", "default/exported", {
        metadata: { annotations: { [CREATED_ANNOTATION]: "true" } },
      }),
    ];
    const during = async () => {
      await cluster.create(changed[0]!);
      await cluster.create(configMap("applied-later", { a: "1" }));
      await cluster.create(object("v1", "ServiceAccount", "default/by-hand"));
      await cluster.create(changed[5]!);
      await cluster.applyOnNode(...changed.slice(1));
      const takeCopy = async (wanted: KubeObject) => {
        const copy = (await cluster.read(wanted))!;
        await cluster.delete(copy);
        return { ...copy, metadata: { ...copy.metadata, resourceVersion: "" } };
      };
      await cluster.create(await takeCopy(changed[3]!));
      await cluster.createLikeTalos(await takeCopy(changed[4]!));
    };
    const { said, text, commands, needsUser } = await undoRollout(cluster, { changed, during });
    assert.deepEqual([said, commands, needsUser], [[], [], true]);
    for (const { metadata: { name } } of changed) assert.ok(text.includes(name), name);
  },

  async "an older object is kept although a node has recreated it"(cluster) {
    const wanted = configMap("replaced", { a: "manifest" });
    await cluster.create(configMap("replaced", { a: "mine" }));
    const during = () => cluster.delete(wanted).then(() => cluster.applyOnNode(wanted));
    const { said, text, needsUser } = await undoRollout(cluster, { changed: [wanted], during });
    assert.deepEqual([said, needsUser], [[], true]);
    assert.match(text, /have been changed: ConfigMap default\/replaced \(.*changed data\.a/);
  },

  async "a key that was added to an older Secret is named, with a command"(cluster) {
    await cluster.create(secret("extended", { password: "mine" }));
    const changed = [secret("extended", { token: "1" })];
    const { text, commands } = await undoRollout(cluster, { changed });
    assert.match(text, /have been changed: Secret default\/extended \(added data\.token\)$/);
    const patch = '[{"op":"remove","path":"/data/token"}]';
    assert.deepEqual(commands, [
      `kubectl -n default patch --type=json -p '${patch}' secrets/extended`,
    ]);
  },

  async "an older object that is gone is named as deleted"(cluster) {
    const older = await cluster.create(configMap("gone", { a: "1" }));
    const during = () => cluster.delete(older);
    const { text } = await undoRollout(cluster, { changed: [older], during });
    assert.match(text, /have been deleted: ConfigMap default\/gone$/);
  },

  async "an object that the previous manifest cannot restore is named"(cluster) {
    const previous = [configMap("frozen", { a: "1" })];
    await cluster.applyOnNode(...previous);
    const changed = [configMap("frozen", { a: "2" })];
    const during = async () => {
      await cluster.applyOnNode(...changed);
      await cluster.patch(changed[0]!, { data: { a: "edited" } });
    };
    const { text, needsUser } = await undoRollout(cluster, { previous, changed, during });
    assert.match(text, /have been changed: ConfigMap default\/frozen \(changed data\.a\)$/);
    assert.equal(needsUser, true);
  },

  async "an object is kept if it owns an older pod or a claim"(cluster) {
    const workload = (kind: string, name: string) =>
      object("apps/v1", kind, `default/${name}`, { spec: podTemplate(name) });
    const pod = (name: string) =>
      object("v1", "Pod", `default/${name}`, { spec: podTemplate(name).template.spec });
    const claim = object("v1", "PersistentVolumeClaim", "default/scratch", { spec: CLAIM });
    await cluster.create(object("v1", "ServiceAccount", "default/default"));
    await cluster.create(pod("orphan"));
    const changed = ["adopter", "claimer", "plain"].map((name) => workload("Deployment", name));
    const during = async () => {
      await cluster.applyOnNode(...changed);
      const replicaSet = workload("ReplicaSet", "adopter");
      for (const one of [replicaSet, claim, pod("claimer"), pod("plain")]) {
        await cluster.create(one);
      }
      await adopt(cluster, changed[0]!, replicaSet);
      await adopt(cluster, replicaSet, pod("orphan"));
      await adopt(cluster, changed[1]!, pod("claimer"));
      await adopt(cluster, pod("claimer"), claim);
      await adopt(cluster, changed[2]!, pod("plain"));
    };
    const { said, commands, needsUser } = await undoRollout(cluster, { changed, during });
    assert.deepEqual([said, needsUser], [["deleted Deployment default/plain"], true]);
    assert.deepEqual(commands, [
      "kubectl -n default delete --ignore-not-found --cascade=orphan deployments.apps/claimer",
      "kubectl -n default delete --ignore-not-found --cascade=orphan deployments.apps/adopter",
    ]);
  },

  async "the command for a new resource keeps the older Secret that it has adopted"(cluster) {
    await cluster.applyOnNode(definition("Vault"));
    const older = await cluster.create(secret("adopted", { password: "mine" }));
    const vault = object("example.com/v1", "Vault", "adopter");
    const during = () => cluster.applyUntilAccepted(vault).then(() => adopt(cluster, vault, older));
    const { commands } = await undoRollout(cluster, { changed: [vault], during });
    assert.deepEqual(commands, [
      "kubectl delete --ignore-not-found --cascade=orphan vaults.example.com/adopter",
    ]);
  },

  async "nothing is deleted without a snapshot"(cluster) {
    const changed = [configMap("uncertain", { a: "1" })];
    await cluster.applyOnNode(...changed);
    const change = { previous: [], changed, snapshot: undefined };
    const left = await undoObjects(cluster.kube, change, { signal, say: assert.fail });
    assert.match(left.lines.join(), /could not be compared .*: ConfigMap default\/uncertain$/);
    assert.deepEqual([left.commands, left.needsUser], [[], true]);
  },
};

testsWith("etcd", "kube-apiserver")("undoObjects() destroys no older data", async (test) => {
  await using plane = await RealControlPlane.start();
  using cluster = new ManifestCluster(plane);
  for (const [title, check] of Object.entries(CASES)) await test.step(title, () => check(cluster));
});

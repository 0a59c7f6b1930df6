/** Tests that manifests never overwrite another client's changes on a real API server. */
// @size ci
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { FIELD_MANAGER, fieldAt, type KubeObject } from "$lib/kube/mod.ts";
import { parseManifest } from "../../cmd/machined/kubernetes/manifests/parse.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { configMap, ManifestCluster, object, podTemplate, secret } from "./manifest_cluster.ts";

const KUBECTL = { manager: "kubectl", force: true };
/** Applies an object like a node that stops before it has saved its record. */
const WITHOUT_RECORD = { manager: FIELD_MANAGER };

function deployment(name: string, pod = {}, spec = {}): KubeObject {
  const fields = { spec: { ...podTemplate(name, pod), ...spec } };
  return object("apps/v1", "Deployment", `default/${name}`, fields);
}

function podPatch(spec: object): object {
  return { spec: { template: { spec } } };
}

const CASES: Record<string, (cluster: ManifestCluster) => Promise<void>> = {
  async "stringData keeps a user's Secret, also in a List"(cluster) {
    await cluster.create(secret("older", { password: "mine" }));
    const wanted = secret("older", { password: "manifest", user: "ädmin" });
    const list = JSON.stringify({ apiVersion: "v1", kind: "List", items: [wanted] });
    const lines = await cluster.applyOnNode(...parseManifest(list, "list"));
    assert.deepEqual((await cluster.read(wanted))?.["data"], {
      password: btoa("mine"),
      user: "w6RkbWlu",
    });
    assert.match(lines.join(), /kept .* \.data\.password$/);
  },

  async "a rotated Secret survives, whichever way it was written"(cluster) {
    const rotations: Record<string, (name: string) => Promise<unknown>> = {
      data: (name) => cluster.patch(secret(name, {}), { data: { a: btoa("rotated") } }),
      patch: (name) => cluster.patch(secret(name, {}), { stringData: { a: "rotated" } }),
      apply: (name) => cluster.kube.apply(secret(name, { a: "rotated" }), KUBECTL),
      async disown(name) {
        await cluster.kube.apply(secret(name, { a: "rotated" }), KUBECTL);
        await cluster.kube.apply(secret(name, {}), KUBECTL);
      },
      async recreate(name) {
        await cluster.delete(secret(name, {}));
        await cluster.create(secret(name, { a: "rotated", b: "1" }));
      },
    };
    for (const [name, rotate] of Object.entries(rotations)) {
      await cluster.applyOnNode(secret(name, { a: "first", b: "1" }));
      await rotate(name);
      const manifests: Record<string, string>[] = [{ a: "first" }, { a: "second" }, {}, {}];
      for (const data of manifests) {
        await cluster.applyOnNode(secret(name, { ...data, b: "1", c: data["a"] ?? "last" }));
        const expected = { a: "rotated", b: "1", c: data["a"] ?? "last" };
        assert.deepEqual(await cluster.readSecret(secret(name, {})), expected, name);
      }
    }
  },

  async "a Secret is updated after the cluster's encryption key has changed"(cluster) {
    await cluster.applyOnNode(secret("rekeyed", { a: "1" }));
    cluster.digestKey = "second";
    await cluster.applyOnNode(secret("rekeyed", { a: "2" }));
    assert.deepEqual(await cluster.readSecret(secret("rekeyed", {})), { a: "2" });
  },

  async "a value that was only set back is updated, also after a reboot"(cluster) {
    const first = secret("set-back", { a: "1", b: "1" });
    await cluster.applyOnNode(first);
    for (const value of ["edited", "1"]) {
      await cluster.patch(first, { stringData: { a: value } });
      await cluster.kube.apply(secret("set-back", { b: value }), KUBECTL);
      await cluster.applyOnNode(first);
    }
    for (const value of ["2", "3"]) {
      assert.deepEqual(await cluster.applyOnNode(secret("set-back", { a: value, b: value })), []);
      assert.deepEqual(await cluster.readSecret(first), { a: value, b: value });
    }
  },

  async "a value that was set back is updated although the manifest changed meanwhile"(cluster) {
    const second = configMap("late", { a: "2" });
    await cluster.applyOnNode(configMap("late", { a: "1" }));
    for (const value of ["edited", "1"]) {
      await cluster.patch(second, { data: { a: value } });
      await cluster.applyOnNode(second);
    }
    assert.deepEqual((await cluster.read(second))?.["data"], { a: "2" });
  },

  async "a reverted change stays reverted until the manifest changes again"(cluster) {
    const first = { changed: "1", removed: "1" };
    const bad = { changed: "2", added: "2" };
    const fixed = { changed: "3", removed: "3", added: "3" };
    for (const [name, manifests] of Object.entries({ fixed: [fixed], reverted: [first, fixed] })) {
      const data = async () => (await cluster.read(configMap(name, {})))?.["data"];
      await cluster.applyOnNode(configMap(name, first));
      await cluster.applyOnNode(configMap(name, bad));
      // `kubectl rollout undo` does this to a pod template.
      await cluster.patch(configMap(name, {}), { data: { ...first, added: null } });
      await cluster.applyOnNode(configMap(name, bad));
      assert.deepEqual(await data(), first, name);
      for (const next of manifests) await cluster.applyOnNode(configMap(name, next));
      assert.deepEqual(await data(), fixed, name);
    }
  },

  async "an object that Talos created from the same manifest is never written"(cluster) {
    const first = configMap("migrated", { a: "1" });
    await cluster.createLikeTalos(first);
    const before = await cluster.read(first);
    await cluster.applyOnNode(first);
    await cluster.applyOnNode(configMap("migrated", { a: "2", b: "1" }));
    assert.deepEqual(await cluster.read(first), before);
  },

  async "values are updated after a node has failed to save its record"(cluster) {
    const manifest = (a: string) => configMap("unsaved", { a, b: "1" });
    await cluster.applyOnNode(manifest("1"));
    await systemClock.sleep(1_000);
    await cluster.kube.apply(manifest("2"), WITHOUT_RECORD);
    for (const a of ["edited", "2"]) await cluster.patch(manifest(a), { data: { a } });
    for (const a of ["2", "3"]) await cluster.applyOnNode(manifest(a));
    assert.deepEqual((await cluster.read(manifest("3")))?.["data"], { a: "3", b: "1" });
  },

  async "a rotated value survives the undo of a manifest that caught up with it"(cluster) {
    const first = secret("followed", { a: "1" });
    await cluster.applyOnNode(first);
    await cluster.patch(first, { stringData: { a: "rotated" } });
    await cluster.applyOnNode(secret("followed", { a: "rotated" }));
    await cluster.applyOnNode(first);
    assert.deepEqual(await cluster.readSecret(first), { a: "rotated" });
  },

  async "a value that another client also applies, or wrote first, stays"(cluster) {
    await cluster.applyOnNode(configMap("handed-over", { a: "1" }));
    await cluster.kube.apply(configMap("handed-over", { a: "1" }), { manager: "flux" });
    await cluster.create(configMap("adopted", { a: "1" }));
    for (const name of ["handed-over", "adopted"]) {
      await cluster.applyOnNode(configMap(name, { a: "1" }));
      await cluster.applyOnNode(configMap(name, { a: "2" }));
      assert.deepEqual((await cluster.read(configMap(name, {})))?.["data"], { a: "1" }, name);
    }
  },

  async "an object without managedFields, or with Talos' entry, keeps its values"(cluster) {
    const unmanaged = await cluster.create(secret("unmanaged", { a: "mine" }));
    await cluster.patch(unmanaged, { metadata: { managedFields: [{}] } });
    await cluster.createLikeTalos(secret("talos", { a: "mine" }));
    for (const name of ["unmanaged", "talos"]) {
      await cluster.applyOnNode(secret(name, { a: "manifest" }));
      assert.deepEqual(await cluster.readSecret(secret(name, {})), { a: "mine" }, name);
    }
  },

  async "deleted fields and list items stay deleted, and new fields are added"(cluster) {
    const livenessProbe = { httpGet: { port: 80 } };
    const env = [{ name: "KEPT", value: "1" }, { name: "DELETED", value: "1" }];
    const web = { name: "web", image: "web", env, livenessProbe };
    const first = deployment("trimmed", { containers: [web] });
    await cluster.applyOnNode(first);
    const edit = { name: "web", livenessProbe: null, env: [{ name: "DELETED", $patch: "delete" }] };
    await cluster.patch(first, podPatch({ containers: [edit] }), "strategic");
    await cluster.applyOnNode(first);
    await cluster.applyOnNode(deployment("trimmed", { containers: [{ ...web, args: ["-v"] }] }));
    const container = fieldAt(
      await cluster.read(first),
      '.spec.template.spec.containers[name="web"]',
    );
    const fields = [".env", ".livenessProbe", ".args"].map((path) => fieldAt(container, path));
    assert.deepEqual(fields, [[env[0]], undefined, ["-v"]]);
  },

  async "a field comes back if a node removed it, even without saving its record"(cluster) {
    const full = configMap("pruned", { a: "1", b: "1" });
    const short = configMap("pruned", { a: "1" });
    await cluster.applyOnNode(full);
    await cluster.applyOnNode(short);
    await cluster.applyOnNode(full);
    assert.deepEqual((await cluster.read(full))?.["data"], full["data"]);
    await systemClock.sleep(1_000);
    await cluster.kube.apply(short, WITHOUT_RECORD);
    await cluster.applyOnNode(full);
    assert.deepEqual((await cluster.read(full))?.["data"], full["data"]);
  },

  async "a list item is not removed with a user's field in it"(cluster) {
    const containers = [{ name: "web", image: "web" }, { name: "side", image: "side" }];
    const first = deployment("sidecar", { containers });
    await cluster.applyOnNode(first);
    await cluster.patch(
      first,
      podPatch({ containers: [{ name: "side", args: ["a"] }] }),
      "strategic",
    );
    const before = await cluster.read(first);
    const lines = await cluster.applyOnNode(deployment("sidecar"));
    assert.deepEqual(await cluster.read(first), before);
    assert.match(lines.join(), /was not updated: .*\[name="side"\]\.args$/);
  },

  async "a field with two names keeps a user's value"(cluster) {
    const older = deployment("alias", { serviceAccount: "mine" });
    await cluster.kube.apply(older, KUBECTL);
    await cluster.applyOnNode(deployment("alias", { serviceAccountName: "manifest" }));
    assert.equal(fieldAt(await cluster.read(older), ".spec.template.spec.serviceAccount"), "mine");
  },

  async "an atomic list keeps a user's entries"(cluster) {
    const rule = (verb: string) => ({ apiGroups: [""], resources: ["pods"], verbs: [verb] });
    const role = (...verbs: string[]) =>
      object("rbac.authorization.k8s.io/v1", "ClusterRole", "atomic", { rules: verbs.map(rule) });
    await cluster.applyOnNode(role("get"));
    await cluster.patch(role(), role("get", "list"));
    await cluster.applyOnNode(role("watch"));
    assert.deepEqual((await cluster.read(role()))?.["rules"], [rule("get"), rule("list")]);
  },

  async "an object stays as it is if our other fields don't fit a user's change"(cluster) {
    const strategy = { type: "RollingUpdate", rollingUpdate: { maxUnavailable: 1 } };
    const recreate = { spec: { strategy: { type: "Recreate", rollingUpdate: null } } };
    await cluster.create(deployment("recreated", {}, recreate.spec));
    assert.deepEqual(await cluster.applyOnNode(deployment("recreated", {}, { strategy })), [
      "Deployment default/recreated was not updated: other clients have changed " +
      ".spec.strategy.type",
    ]);
  },
};

testsWith("etcd", "kube-apiserver")("applyToCluster() keeps what others wrote", async (test) => {
  await using plane = await RealControlPlane.start();
  using cluster = new ManifestCluster(plane);
  for (const [title, check] of Object.entries(CASES)) await test.step(title, () => check(cluster));
});

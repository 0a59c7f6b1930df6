/** Tests that manifests and their undo destroy no older data, in a rollout or at boot. */
// @size long
import assert from "node:assert/strict";
import type { KubeObject } from "$lib/kube/mod.ts";
import { Shop, type ShopObject, shopObject } from "./_shop.ts";
import { containerTest, eventually } from "./containers.ts";

const MASTER = "test-master-1";
const KINDS = "secrets,configmaps,serviceaccounts,resourcequotas,services,deployments,daemonsets";

const secret = (name: string, password: string) =>
  shopObject("v1", "Secret", name, { stringData: { password } });
const configMap = (name: string, data: object) => shopObject("v1", "ConfigMap", name, { data });

const INSTALLED = [secret("database", "initial"), configMap("settings", { level: "1" })];
/** No pod of the application requests CPU time, so this quota refuses them all. */
const QUOTA = shopObject("v1", "ResourceQuota", "compute", {
  spec: { hard: { "requests.cpu": "100" } },
});

function setManifests({ operator }: Shop, objects: readonly ShopObject[]): void {
  const contents = JSON.stringify({ apiVersion: "v1", kind: "List", items: objects });
  const inlineManifests = [{ name: "shop", contents }];
  operator.write("control-plane/manifests.yaml", { cluster: { inlineManifests } });
}

/** Returns the objects of all namespaces, without the fields that Kubernetes maintains. */
async function copyObjects(shop: Shop): Promise<object[]> {
  const { items } = JSON.parse(await shop.kubectl("get", KINDS, "-A", "-o", "json"));
  return items.map((object: KubeObject) => ({
    ...object,
    metadata: { ...object.metadata, resourceVersion: undefined },
    status: undefined,
  }));
}

async function password(shop: Shop, name: string): Promise<string> {
  return atob(await shop.kubectl("get", "secret", name, "-o", "jsonpath={.data.password}"));
}

async function checkUndone(shop: Shop): Promise<void> {
  await shop.apply([secret("personal", "mine")]);
  const before = await copyObjects(shop);
  setManifests(shop, [
    secret("database", "changed"),
    configMap("settings", { level: "2", added: "1" }),
    secret("personal", "from-manifest"),
    shopObject("v1", "ServiceAccount", "added"),
    QUOTA,
  ]);
  const { end, text } = await shop.sync();
  assert.equal(end, "undone", text);
  assert.match(text, /deleted ResourceQuota shop\/compute/);
  assert.deepEqual(await copyObjects(shop), before);
}

async function checkStopped(shop: Shop): Promise<void> {
  await shop.apply([configMap("older", { a: "1" })]);
  setManifests(shop, [...INSTALLED, configMap("older", { b: "1" }), QUOTA]);
  const { end, cause, commands, text } = await shop.sync();
  assert.equal(end, "stopped", text);
  assert.match(commands.join("\n"), /^kubectl -n shop patch .*"\/data\/b".* configmaps\/older$/);
  assert.match(cause, /have been changed: ConfigMap shop\/older \(added data\.b\)$/);
  assert.equal(await shop.kubectl("get", "configmap", "older", "-o", "jsonpath={.data.a}"), "1");
  assert.equal(await shop.kubectl("get", "resourcequotas", "-o", "name"), "");
}

async function checkReboot(shop: Shop): Promise<void> {
  // This object follows the Secret in the manifest, so its return shows that the node applied both.
  await shop.kubectl("delete", "configmap", "settings");
  await shop.cluster.talosctl(MASTER, "reboot", "--force");
  await eventually(() => shop.kubectl("get", "configmap", "settings"), 300_000);
  assert.equal(await password(shop, "database"), "rotated");
}

containerTest("older objects survive two undone rollouts and a reboot", async () => {
  await using shop = await Shop.start({ blank: true, workers: 1 });
  setManifests(shop, INSTALLED);
  await shop.operator.sync();
  await eventually(async () => assert.equal(await password(shop, "database"), "initial"));
  const rotation = JSON.stringify({ stringData: { password: "rotated" } });
  await shop.kubectl("patch", "secret", "database", "-p", rotation);
  await checkUndone(shop);
  await checkStopped(shop);
  await checkReboot(shop);
}, { size: "long" });

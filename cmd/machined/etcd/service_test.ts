import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import { ConfigStore } from "../config/store.ts";
import { testConfig } from "../testing.ts";
import { etcdImage } from "./service.ts";

function imageFor(text: string): string {
  const config = new ConfigStore();
  config.accept(text, () => {});
  return etcdImage({ config }).reference;
}

Deno.test("etcdImage() is 3.6.17 for a new configuration, and 3.6.14 if it names none", async () => {
  const { text } = await testConfig("controlplane");
  assert.equal(imageFor(text), "registry.k8s.io/etcd:3.6.17-0");
  const unnamed = applyPatch(text, [{ op: "remove", path: "/cluster/etcd/image" }]);
  assert.equal(imageFor(unnamed), "registry.k8s.io/etcd:3.6.14-0");
});

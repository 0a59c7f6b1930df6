/** Tests that a real API server with our configuration reads the Secrets of a Talos cluster. */
// @size ci
import assert from "node:assert/strict";
import { stringify } from "yaml";
import { encryptedBy } from "$lib/config/documents/testing.ts";
import { applyPatch, parseConfig } from "$lib/config/mod.ts";
import { readKey } from "$lib/etcd/mod.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { rootKubernetes } from "../../cmd/machined/kubernetes/secrets/root_secrets.ts";
import { encryptionConfig } from "../../cmd/machined/kubernetes/secrets/secret_files.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { ManifestCluster, secret } from "./manifest_cluster.ts";

const KEY1 = { name: "key1", secret: btoa("1".repeat(32)) };
const NEWER = { name: "newer", secret: btoa("2".repeat(32)) };

/** Returns the file that our node renders for a `KubeEtcdEncryptionConfig` with these keys. */
async function renderedFor(...keys: object[]): Promise<string> {
  const removal = { op: "remove", path: "/cluster/secretboxEncryptionSecret" } as const;
  const main = applyPatch((await testConfig()).text, [removal]);
  const header = { apiVersion: "v1alpha1", kind: "KubeEtcdEncryptionConfig" };
  const document = stringify({ ...header, ...encryptedBy({ secretbox: { keys } }) });
  const { config, errors } = parseConfig(`${main}---\n${document}`);
  assert.deepEqual(errors, []);
  return encryptionConfig(rootKubernetes(config!));
}

testsWith("etcd", "kube-apiserver")("a Secret under a key named key1 stays readable", async () => {
  await using plane = await RealControlPlane.start();
  const restartWith = (text: string) => {
    const path = `${plane.etcd.directory}/encryption.yaml`;
    const flags = { "encryption-provider-config": path };
    return plane.withoutApi(() => Deno.writeTextFile(path, text, { mode: 0o600 }), flags);
  };
  await restartWith(stringify({
    apiVersion: "apiserver.config.k8s.io/v1",
    kind: "EncryptionConfiguration",
    resources: [{ resources: ["secrets"], providers: [{ secretbox: { keys: [KEY1] } }] }],
  }));
  const old = secret("old", { a: "from Talos" });
  {
    using cluster = new ManifestCluster(plane);
    await cluster.create(old);
  }

  for (const keys of [[KEY1], [NEWER, KEY1]]) {
    await restartWith(await renderedFor(...keys));
    using cluster = new ManifestCluster(plane);
    assert.deepEqual(await cluster.readSecret(old), { a: "from Talos" });
    const { name } = keys[0]!;
    await cluster.create(secret(name, { a: "ours" }));
    using etcd = plane.etcdClient();
    const { value } = await readKey(etcd, `/registry/secrets/default/${name}`);
    assert.ok(value?.startsWith(`k8s:enc:secretbox:v1:${name}:`));
  }
});

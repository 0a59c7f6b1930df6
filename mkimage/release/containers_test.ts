import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { ociImage, OciLayout } from "../oci/image.ts";
import { combineImages } from "../oci/platforms.ts";
import { RegistryClient } from "../registry/client.ts";
import { ALICE, DOCKER_REGISTRY, htpasswd, privateRegistry } from "../registry/testing.ts";
import { isOnPath } from "../tools.ts";
import { pushRelease, type ReleaseImages } from "./containers.ts";

const ignore = !await isOnPath(DOCKER_REGISTRY);

Deno.test("pushRelease()", { ignore }, async (t) => {
  await using scratch = await tempDir();
  await using registry = await privateRegistry(scratch.path, await htpasswd(scratch.path));
  using client = new RegistryClient(registry.url, undefined, ALICE);
  const layout = new OciLayout(join(scratch.path, "layout"));
  const image = async (name: string, content: string) => {
    const made = ociImage(new TextEncoder().encode(content), { entrypoint: ["/x"] });
    await layout.put(name, made);
    return { name, layout, manifest: made.manifest, sizeBytes: 0 };
  };
  const push = (images: ReleaseImages) => pushRelease(client, images, () => {});
  const installer = await image("a.io/installer:v1", "first installer");
  const kubelet = await image("a.io/kubelet:v1.37.0", "first kubelet");
  const newKubelet = await image(kubelet.name, "second kubelet");
  const index = await combineImages("a.io/kubelet:v1.36.0", [kubelet], join(scratch.path, "index"));

  await t.step("accepts the same release twice", async () => {
    await push({ built: [installer], kubelets: [kubelet, index] });
    await push({ built: [installer], kubelets: [kubelet, index] });
    assert.equal(await client.digestOf("installer", "v1"), installer.manifest.digest);
    assert.equal(await client.digestOf("kubelet", "v1.37.0"), kubelet.manifest.digest);
  });
  await t.step("keeps a tag on a kubelet after another release has replaced it", async () => {
    await push({ built: [installer], kubelets: [newKubelet] });
    assert.equal(await client.digestOf("kubelet", "v1.37.0"), newKubelet.manifest.digest);
    const { digest } = kubelet.manifest;
    assert.equal(await client.digestOf("kubelet", `v1.37.0-${digest.slice(7, 19)}`), digest);
    await push({ built: [installer], kubelets: [kubelet] });
  });
  await t.step("pushes nothing when the release's tag has another image", async () => {
    const built = [await image("a.io/manager:v1", "new"), await image(installer.name, "second")];
    await assert.rejects(push({ built, kubelets: [newKubelet] }), /already has a different image/);
    assert.equal(await client.digestOf("installer", "v1"), installer.manifest.digest);
    assert.equal(await client.digestOf("manager", "v1"), undefined);
    assert.equal(await client.digestOf("kubelet", "v1.37.0"), kubelet.manifest.digest);
  });
  await t.step("pushes nothing when a kubelet would replace an index", async () => {
    const kubelets = [await image("a.io/kubelet:v1.35.0", "new"), await image(index.name, "new")];
    await assert.rejects(push({ built: [], kubelets }), /for a single architecture/);
    assert.equal(await client.digestOf("kubelet", "v1.35.0"), undefined);
  });
  await t.step("moves the kubelet's tag when the release has a new tag", async () => {
    await push({ built: [await image("a.io/installer:v2", "second")], kubelets: [newKubelet] });
    assert.equal(await client.digestOf("kubelet", "v1.37.0"), newKubelet.manifest.digest);
  });
});

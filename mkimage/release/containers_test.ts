import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { ociImage, OciLayout } from "../oci/image.ts";
import { RegistryClient } from "../registry/client.ts";
import { ALICE, htpasswd, privateRegistry } from "../registry/testing.ts";
import { isOnPath } from "../tools.ts";
import { pushOnce } from "./containers.ts";

const ignore = !await isOnPath("docker-registry");

Deno.test("pushOnce() pushes nothing if a tag has another image", { ignore }, async () => {
  await using scratch = await tempDir();
  await using registry = await privateRegistry(scratch.path, await htpasswd(scratch.path));
  using client = new RegistryClient(registry.url, undefined, ALICE);
  const layout = new OciLayout(join(scratch.path, "layout"));
  const image = async (name: string, content: string) => {
    const made = ociImage(new TextEncoder().encode(content), { entrypoint: ["/x"] });
    await layout.put(name, made);
    return { name, layout, manifest: made.manifest, sizeBytes: 0 };
  };
  const first = await image("a.io/one:v1", "first");
  await pushOnce(client, [first], () => {});
  await pushOnce(client, [first], () => {});
  const changed = [await image("a.io/two:v1", "new"), await image("a.io/one:v1", "second")];
  await assert.rejects(pushOnce(client, changed, () => {}), /already has a different image/);
  assert.equal(await client.digestOf("one", "v1"), first.manifest.digest);
  assert.equal(await client.digestOf("two", "v1"), undefined);
});

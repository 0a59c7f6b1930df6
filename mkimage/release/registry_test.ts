import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import { openRelease, releaseRegistry } from "$lib/release/mod.ts";
import { signedFolder } from "$lib/release/testing.ts";
import { sha256 } from "../files.ts";
import { writeArchive } from "../oci/build.ts";
import { MEDIA, ociImage, OciLayout } from "../oci/image.ts";
import { combineImages } from "../oci/platforms.ts";
import { isOnPath, run } from "../tools.ts";

Deno.test("releaseRegistry()", async (t) => {
  await using work = await tempDir();
  await using folder = await tempDir();
  const layout = new OciLayout(join(work.path, "layout"));
  const layer = new Uint8Array(randomBytes(700_001));
  const build = async (name: string, arch = ARCHS.amd64) => {
    const image = ociImage(layer, { arch, entrypoint: [name] });
    await layout.put(name, image);
    return { name, layout, manifest: image.manifest, sizeBytes: 0 };
  };
  const one = await build("a.test:5000/some/one:v1");
  const arm = await build("b.test/arm:v1", ARCHS.arm64);
  const both = await combineImages("b.test/both:v2", [one, arm], join(work.path, "index"));
  await writeArchive([one], join(folder.path, "one.oci.tar"));
  await writeArchive([both], join(folder.path, "both.oci.tar"));
  const key = await signedFolder(folder.path);
  await writeArchive([arm], join(folder.path, "unsigned.oci.tar"));
  using release = await openRelease(folder.path, key);
  const errors: Error[] = [];
  const { images, hosts, handle } = await releaseRegistry(release, (error) => errors.push(error));
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, handle);
  const host = `127.0.0.1:${server.addr.port}`;
  const ask = async (path: string, method = "GET") => {
    const answer = await fetch(`http://${host}/v2/${path}`, { method });
    return { status: answer.status, headers: answer.headers, text: await answer.text() };
  };

  await t.step("lists the images of the signed archives", async () => {
    assert.deepEqual([images, hosts], [[one.name, both.name], ["a.test:5000", "b.test"]]);
    assert.equal((await ask("_catalog")).text, '{"repositories":["both","some/one"]}');
    assert.equal((await ask("both/tags/list")).text, '{"name":"both","tags":["v2"]}');
  });
  await t.step("names type, digest and size of a manifest", async () => {
    const { headers } = await ask("both/manifests/v2?ns=b.test", "HEAD");
    assert.deepEqual(
      ["content-type", "docker-content-digest", "content-length"].map((name) => headers.get(name)),
      [MEDIA.index, both.manifest.digest, `${both.manifest.size}`],
    );
  });
  await t.step("refuses pushes, and what it does not have", async () => {
    assert.equal((await ask("both/blobs/uploads/", "POST")).status, 405);
    const paths = ["arm/manifests/v1", "both/manifests/v1", "both/blobs/..%2findex.json", "%"];
    for (const path of [...paths, `both/manifests/sha256:${sha256(layer)}`]) {
      assert.equal((await ask(path)).status, 404, path);
    }
  });
  const skopeo = testProgram("skopeo");
  await t.step({
    name: "lets skopeo copy all architectures",
    ignore: !await isOnPath(skopeo),
    async fn() {
      const copy = join(work.path, "copy");
      const flags = ["--insecure-policy", "--all", "--src-tls-verify=false"];
      await run(skopeo, ["copy", ...flags, `docker://${host}/both:v2`, `dir:${copy}`]);
      assert.deepEqual(await Deno.readFile(join(copy, sha256(layer))), layer);
    },
  });
  await t.step("serves nothing of an archive that has changed", async () => {
    assert.equal(errors.length, 0);
    await Deno.writeFile(join(folder.path, "one.oci.tar"), randomBytes(800_000));
    assert.equal((await ask("some/one/manifests/v1")).status, 500);
    await assert.rejects(ask(`some/one/blobs/sha256:${sha256(layer)}`));
    assert.match(errors[1]!.message, /^Cannot serve one.oci.tar: the file has changed/);
  });
});

import assert from "node:assert/strict";
import { join } from "node:path";
import { imageList, IMAGES } from "$lib/config/mod.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { COMPONENTS } from "../components/catalog.ts";
import { NFT } from "../debian_programs.ts";
import { sha256, Tree } from "../files.ts";
import { run } from "../tools.ts";
import { unzstd, zstd } from "../zstd.ts";
import { writeArchive } from "./build.ts";
import { ociImage, OciLayout, splitImageName, tarLayer } from "./image.ts";
import { chooseRecipes, IMAGE_RECIPES } from "./recipes.ts";

async function smallTree(root: string): Promise<Tree> {
  const tree = new Tree(root);
  await tree.directory("/");
  await tree.directory("/tmp", 0o1777);
  await tree.write("/usr/bin/one", "one\n", 0o755);
  await tree.write(`/usr/share/${"long/".repeat(30)}name`, "two\n");
  await tree.symlink("/bin", "usr/bin");
  return tree;
}

Deno.test("tarLayer() creates a tar file that unpacks to the same tree, with equal bytes for equal trees", async () => {
  await using scratch = await tempDir();
  const layer = await tarLayer(await smallTree(join(scratch.path, "a")));
  assert.deepEqual(layer, await tarLayer(await smallTree(join(scratch.path, "b"))));
  const file = join(scratch.path, "layer.tar");
  await Deno.writeFile(file, layer);
  const out = join(scratch.path, "out");
  await Deno.mkdir(out);
  await run("tar", ["-xpf", file, "-C", out]);
  await run("diff", ["-r", "--no-dereference", join(scratch.path, "a"), out]);
  assert.equal((await Deno.stat(join(out, "tmp"))).mode! & 0o7777, 0o1777);
  assert.equal((await Deno.stat(join(out, "usr/bin/one"))).mode! & 0o7777, 0o755);
  const owners = await run("tar", ["--numeric-owner", "-tvf", file]);
  for (const line of owners.trim().split("\n")) assert.match(line, / 0\/0 .* 1970-01-01 00:00 /);
});

Deno.test("ociImage() identifies the layer by its hash and contains the container settings", () => {
  const layer = new TextEncoder().encode("layer");
  const { manifest, blobs } = ociImage(layer, { entrypoint: ["/one"], user: "1:1" });
  const read = (digest: string) => JSON.parse(new TextDecoder().decode(blobs.get(digest)));
  const { config, layers } = read(manifest.digest);
  assert.deepEqual(blobs.get(layers[0].digest), layer);
  assert.equal(layers[0].size, 5);
  const { config: settings, rootfs } = read(config.digest);
  assert.deepEqual(rootfs.diff_ids, [layers[0].digest]);
  assert.deepEqual([settings.Entrypoint, settings.User], [["/one"], "1:1"]);
});

Deno.test("ociImage() has the digests of the compressed and of the uncompressed layer", async () => {
  const layer = new TextEncoder().encode("layer ".repeat(100));
  const compressed = await zstd(layer, 3);
  const { manifest, blobs } = ociImage(layer, { entrypoint: ["/one"] }, compressed);
  const read = (digest: string) => JSON.parse(new TextDecoder().decode(blobs.get(digest)));
  const { config, layers: [descriptor] } = read(manifest.digest);
  assert.equal(descriptor.mediaType, "application/vnd.oci.image.layer.v1.tar+zstd");
  assert.deepEqual(await unzstd(blobs.get(descriptor.digest)!), layer);
  assert.equal(descriptor.size, compressed.length);
  assert.deepEqual(read(config.digest).rootfs.diff_ids, [`sha256:${sha256(layer)}`]);
});

Deno.test("OciLayout finds and replaces images, and writeArchive() combines images of several layouts", async () => {
  await using scratch = await tempDir();
  const image = (text: string) =>
    ociImage(new TextEncoder().encode(text), { entrypoint: ["/one"] });
  const layout = new OciLayout(join(scratch.path, "layout"));
  assert.equal(await layout.find("a.io/one:v1"), undefined);
  await layout.put("a.io/one:v1", image("old"));
  await layout.put("a.io/one:v1", image("new"));
  const manifest = await layout.find("a.io/one:v1");
  assert.deepEqual(manifest?.digest, image("new").manifest.digest);

  const other = new OciLayout(join(scratch.path, "other"));
  await other.put("b.io/two:v1", image("new"));
  const file = join(scratch.path, "images.tar");
  const built = (name: string, layout: OciLayout) => ({
    name,
    layout,
    manifest: image("new").manifest,
    sizeBytes: 3,
  });
  await writeArchive([built("a.io/one:v1", layout), built("b.io/two:v1", other)], file);
  await run("tar", ["-xf", file, "-C", scratch.path]);
  const unpacked = new OciLayout(scratch.path);
  for (const name of ["a.io/one:v1", "b.io/two:v1"]) {
    assert.equal((await unpacked.find(name))?.digest, image("new").manifest.digest);
  }
});

const OTHER_FILESYSTEM = "/dev/shm";

Deno.test({
  name: "writeArchive() copies images to another filesystem",
  ignore: !await exists(OTHER_FILESYSTEM),
  async fn() {
    await using scratch = await tempDir();
    const layout = new OciLayout(join(scratch.path, "layout"));
    const image = ociImage(new TextEncoder().encode("one"), { entrypoint: ["/one"] });
    await layout.put("a.io/one:v1", image);
    const { manifest } = image;
    const directory = await Deno.makeTempDir({ dir: OTHER_FILESYSTEM });
    try {
      const file = join(directory, "images.tar");
      await writeArchive([{ name: "a.io/one:v1", layout, manifest, sizeBytes: 3 }], file);
      await run("tar", ["-xf", file, "-C", directory]);
      assert.deepEqual(await new OciLayout(directory).find("a.io/one:v1"), {
        ...manifest,
        annotations: { "org.opencontainers.image.ref.name": "a.io/one:v1" },
      });
    } finally {
      await Deno.remove(directory, { recursive: true });
    }
  },
});

Deno.test("splitImageName() returns the parts of a name and rejects one without host or tag", () => {
  assert.deepEqual(splitImageName("ghcr.io/flannel-io/flannel:v0.28.11"), {
    host: "ghcr.io",
    repository: "flannel-io/flannel",
    tag: "v0.28.11",
  });
  assert.equal(splitImageName("localhost:5000/one:v1").host, "localhost:5000");
  for (const name of ["one:v1", "library/one:v1", "a.io/one", "a.io/one@sha256:00"]) {
    assert.throws(() => splitImageName(name), /expected the format host\/repository:tag/);
  }
});

Deno.test("IMAGE_RECIPES has all images of a cluster except the installer, with known components", () => {
  const made = IMAGE_RECIPES.map(({ name }) => name).toSorted();
  assert.deepEqual(made, imageList().filter((name) => name !== IMAGES.installer).toSorted());
  const known = COMPONENTS.map(({ name }) => name);
  for (const { programs } of IMAGE_RECIPES) {
    for (const [component] of programs) assert.ok(known.includes(component), component);
  }
});

Deno.test("IMAGE_RECIPES adds /etc/protocols to the images that contain nft", () => {
  const withNft = IMAGE_RECIPES.filter(({ debian = [] }) => debian.includes(NFT));
  assert.deepEqual(withNft.map(({ name }) => name), [IMAGES.proxy, IMAGES.flannel]);
  for (const { etc } of withNft) {
    for (const protocol of ["tcp 6", "udp 17", "sctp 132"]) {
      assert.match(etc?.["protocols"] ?? "", new RegExp(`^${protocol} `, "m"));
    }
  }
});

Deno.test("chooseRecipes() selects images by a substring of their name, including test images", () => {
  const names = (parts: string[]) => chooseRecipes(parts).map(({ name }) => name);
  assert.deepEqual(chooseRecipes([]), IMAGE_RECIPES);
  assert.deepEqual(names([IMAGES.pause, "agnhost"]), [
    IMAGES.pause,
    "registry.k8s.io/e2e-test-images/agnhost:2.66.1",
  ]);
  assert.equal(names([":v1.35.4"]).length, 5);
  assert.throws(
    () => names(["nosuch"]),
    /Cannot build images "nosuch": no image matches; available images are registry/,
  );
});

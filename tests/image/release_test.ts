/** Builds the release of the last commit twice. With empty caches, that takes half an hour. */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { BUILT_IN_EXTENSIONS, layerFile } from "$lib/image/mod.ts";
import { type Expectation, verifyRelease } from "../../cmd/machined/release/verify.ts";
import { providedNames, readExtensions } from "../../mkimage/extensions/definition.ts";
import { hashFile } from "../../mkimage/files.ts";
import { makeKeys, publicKeyOf } from "../../mkimage/keys.ts";
import { OciLayout } from "../../mkimage/oci/image.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { RegistryClient } from "../../mkimage/registry/client.ts";
import { ALICE, htpasswd, privateRegistry } from "../../mkimage/registry/testing.ts";
import { chooseAssets, diskAssets } from "../../mkimage/release/plan.ts";
import { run } from "../../mkimage/tools.ts";

const TAG = "v9.0.0-test";
/** Without a public registry, Kubernetes would be compiled. It is not among the files. */
const ASSETS = [...chooseAssets([])].filter((name) => !["kubelet", "kubernetes"].includes(name));

/** Runs the release command in a new clone. Returns the directory of the files. */
async function releaseIn(clone: string, umask: string, flags: readonly string[]): Promise<string> {
  await run("git", ["clone", "--quiet", ROOT, clone]);
  const command = [Deno.execPath(), "task", "release", "--tag", TAG, "--only", ASSETS.join()];
  const { success } = await new Deno.Command("sh", {
    args: ["-c", `umask ${umask} && exec "$@"`, "sh", ...command, ...flags],
    cwd: clone,
    env: {
      MKIMAGE_CACHE: CACHE,
      REGISTRY_USERNAME: ALICE.username,
      REGISTRY_PASSWORD: ALICE.password,
    },
  }).spawn().status;
  assert.ok(success);
  return join(clone, "dist", "release");
}

/** Unpacks an archive of images. Returns their file systems by architecture. */
async function unpackImages(archive: string, name: string, work: string) {
  const layout = new OciLayout(await Deno.makeTempDir({ dir: work }));
  await run("tar", ["-xf", archive, "-C", layout.directory]);
  const roots: Record<string, string> = {};
  for (const image of await layout.parts((await layout.find(name))!)) {
    const { config, layers: [layer] } = await layout.manifest(image);
    const { architecture } = JSON.parse(await Deno.readTextFile(layout.path(config.digest)));
    const root = roots[architecture] = await Deno.makeTempDir({ dir: layout.directory });
    await run("tar", ["-xf", layout.path(layer!.digest), "-C", root]);
  }
  return { roots, [Symbol.asyncDispose]: () => Deno.remove(layout.directory, { recursive: true }) };
}

/** Checks that an installer has each extension, and that a node refuses it with a changed one. */
async function checkExtensions(root: string, expected: Expectation): Promise<void> {
  const { architecture } = expected;
  const names = (await readExtensions(await providedNames()))
    .filter(({ architectures }) => architectures.some((name) => name === architecture))
    .map(({ name }) => name);
  const { provided = [] } = await verifyRelease(root, expected);
  assert.deepEqual(provided.map(({ name }) => name).sort(), names.toSorted());
  for (const name of names.filter((name) => !BUILT_IN_EXTENSIONS.includes(name))) {
    const path = join(root, "usr/install", architecture, layerFile(name));
    const layer = await Deno.readFile(path);
    await Deno.writeFile(path, layer.with(0, layer[0]! ^ 1));
    await assert.rejects(verifyRelease(root, expected), new RegExp(layerFile(name)));
    await Deno.writeFile(path, layer);
  }
}

if (Deno.env.get("TEST_SIZE") === "long") {
  Deno.test("deno task release", async (t) => {
    await using scratch = await tempDir();
    const work = await Deno.realPath(scratch.path);
    await using registry = await privateRegistry(work, await htpasswd(work));
    const prefix = `${new URL(registry.url).host}/example`;
    const { privateKey: key } = await makeKeys(join(work, "new"));
    const { privateKey: previousKey } = await makeKeys(join(work, "old"));
    const flags = ["--key", key, "--previous-key", previousKey, "--to", `${registry.url}/example`];
    const files = await releaseIn(join(work, "first"), "022", flags);
    const read = (name: string) => Deno.readTextFile(join(files, name));

    await t.step("pushes the images that release.json lists", async () => {
      using client = new RegistryClient(registry.url, undefined, ALICE);
      const pushed: string[] = [];
      for (const name of ["installer", "installer-previous-key", "controller-manager"]) {
        pushed.push(`${prefix}/${name}:${TAG}@${await client.digestOf(`example/${name}`, TAG)}`);
      }
      assert.deepEqual(JSON.parse(await read("release.json")).images, pushed);
    });

    await t.step("makes these images the defaults", async () => {
      const options = { cwd: work, env: { HOME: work, XDG_CACHE_HOME: work } };
      const talosctl = join(files, `talosctl-linux-${HOST_ARCH.name}`);
      await run(talosctl, ["gen", "config", "demo", "https://10.0.0.5:6443"], options);
      const config = await Deno.readTextFile(join(work, "controlplane.yaml"));
      assert.ok(config.includes(`image: ${prefix}/installer:${TAG} `));
      assert.ok(config.includes(`image: ${prefix}/kubelet:v`));
      assert.ok((await read("controller-manager.yaml")).includes(`default: ${prefix}/installer\n`));
    });

    for (
      const [name, trusted, other] of [
        ["installer", key, previousKey],
        ["installer-previous-key", previousKey, key],
      ] as const
    ) {
      await t.step(`a node accepts ${name} with one key, and gets the new image`, async () => {
        const archive = join(files, `${name}.oci.tar`);
        await using images = await unpackImages(archive, `${prefix}/${name}:${TAG}`, work);
        assert.deepEqual(Object.keys(images.roots), Object.keys(ARCHS));
        for (const [architecture, root] of Object.entries(images.roots)) {
          const verify = async (path: string) =>
            await verifyRelease(root, { key: await publicKeyOf(path), architecture });
          await assert.rejects(verify(other), /the release is not trusted/);
          assert.equal((await verify(trusted)).version, TAG);
          // The release command has checked that this initramfs has the new key.
          const initramfs = await Deno.readFile(join(files, `initramfs-${architecture}.xz`));
          const program = await Deno.readFile(join(root, "usr/install", architecture, "boot.efi"));
          assert.ok(Buffer.from(program.buffer).includes(Buffer.from(initramfs.buffer)));
        }
      });
    }

    await t.step("has the provided extensions, signed, and no ZFS", async () => {
      const archive = join(files, "installer.oci.tar");
      await using images = await unpackImages(archive, `${prefix}/installer:${TAG}`, work);
      for (const [architecture, root] of Object.entries(images.roots)) {
        await checkExtensions(root, { key: await publicKeyOf(key), architecture });
        assert.doesNotMatch(await read(`talos-${architecture}.spdx.json`), /zfs-dkms|zfsutils/);
      }
    });

    await t.step("has disks that start with the arguments of their platform", async () => {
      for (const { file, flags } of Object.values(ARCHS).flatMap(diskAssets)) {
        // The disk inside of it is compressed in blocks.
        if (file.endsWith(".ova")) continue;
        const program = { zst: "zstd", xz: "xz", gz: "gzip" }[file.split(".").at(-1)!];
        const script = `${program} -dc "$0" | grep -aom1 'talos\\.platform=[a-z-]*'`;
        const [found] = (await run("sh", ["-c", script, join(files, file)])).split("\n");
        assert.equal(found, `talos.platform=${flags[0] === "--platform" ? flags[1] : "metal"}`);
      }
    });

    await t.step("gives the same bytes in another clone, with another umask", async () => {
      const second = await releaseIn(join(work, "in", "second-place"), "077", flags);
      const hashes = async (directory: string) => {
        const found: Record<string, string> = {};
        for await (const { name } of Deno.readDir(directory)) {
          found[name] = (await hashFile(join(directory, name))).sha256;
        }
        return found;
      };
      assert.deepEqual(await hashes(second), await hashes(files));
    });
  });
}

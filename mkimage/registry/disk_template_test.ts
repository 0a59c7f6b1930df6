import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import { Containerd, createImageView, ensureImage } from "$lib/containerd/mod.ts";
import { xfsLabel } from "$lib/disk/mod.ts";
import { exists, type TempDir, tempDir } from "$lib/files/mod.ts";
import { CONTAINERD_NAMESPACES, CONTAINERD_SOCKETS } from "$lib/role/paths.ts";
import { areBuilt, buildComponents } from "../components/build.ts";
import { chooseComponents } from "../components/catalog.ts";
import { readLock } from "../lock.ts";
import type { BuiltImage } from "../oci/build.ts";
import { ociImage, OciLayout, tarLayer } from "../oci/image.ts";
import { CACHE } from "../paths.ts";
import { isOnPath, run } from "../tools.ts";
import { Tree } from "../files.ts";
import { serveBuilt } from "./cluster_images.ts";
import { diskTemplate, pull, withContainerd } from "./disk_template.ts";
import { stopRegistry } from "./server.ts";

const PROGRAMS = chooseComponents(["containerd"]);
const AGNHOST = "registry.k8s.io/e2e-test-images/agnhost:2.66.1";

/** Returns what this host lacks for the tests, or undefined if it can run them. */
async function missing(): Promise<string | undefined> {
  if (Deno.build.os !== "linux" || Deno.uid() !== 0) return "root on Linux";
  for (const tool of ["dpkg-deb", "unshare"]) {
    if (!await isOnPath(tool)) return tool;
  }
  const known = (await Deno.readTextFile("/proc/filesystems")).split(/\s/);
  if (!known.includes("xfs") || !known.includes("overlay")) return "a kernel with XFS and overlay";
  if (!await exists("/dev/loop-control")) return "loop devices";
  return await areBuilt(PROGRAMS, CACHE) ? undefined : "a compiled containerd";
}

const needs = await missing();

/** Defines a test that needs a real containerd. */
function containerdTest(name: string, fn: (scratch: TempDir) => Promise<void>): void {
  Deno.test({
    name: needs === undefined ? name : `${name} (needs ${needs})`,
    ignore: needs !== undefined,
    async fn() {
      await using scratch = await tempDir();
      await fn(scratch);
    },
  });
}

async function tinyImage(directory: string, name: string): Promise<BuiltImage> {
  const tree = new Tree(join(directory, "tree"));
  await tree.write("/name", name);
  const layer = await tarLayer(tree);
  const image = ociImage(layer, { entrypoint: ["/name"] });
  const layout = new OciLayout(join(directory, "layout"));
  await layout.put(name, image);
  return { name, layout, manifest: image.manifest, sizeBytes: layer.length };
}

/** Serves small images with these names until `stop` is called. */
async function serveImages({ path }: TempDir, names: readonly string[]) {
  const cache = join(path, "cache");
  await Deno.mkdir(cache);
  for await (const { name } of Deno.readDir(CACHE)) {
    if (!["disks", "locks"].includes(name)) {
      await Deno.symlink(join(CACHE, name), join(cache, name));
    }
  }
  const lock = await readLock();
  const images = await Promise.all(
    names.map((name, index) => tinyImage(join(path, `${index}`), name)),
  );
  const served = join(path, "registry");
  const registry = await serveBuilt(images, () => {}, served);
  const logged: string[] = [];
  const options = { registry, images, cache, lock, say: (line: string) => void logged.push(line) };
  return { options, logged, stop: () => stopRegistry(served) };
}

async function containerdProgram(): Promise<string> {
  return (await buildComponents(PROGRAMS, CACHE, () => {}))[0]!.programs[0]!.path;
}

containerdTest(
  "diskTemplate() creates a disk from which containerd uses the images without a registry",
  async (scratch) => {
    const images = [IMAGES.etcd, IMAGES.pause, AGNHOST];
    const { options, logged, stop } = await serveImages(scratch, images);
    let disk: string | undefined;
    try {
      disk = await diskTemplate(options);
      assert.equal(await diskTemplate(options), disk);
    } finally {
      await stop();
    }
    assert.deepEqual(logged, ["unpacking the images onto a disk template for all machines"]);
    assert.ok(disk);
    using file = await Deno.open(disk);
    const head = new Uint8Array(512);
    await file.read(head);
    assert.equal(xfsLabel(head), "EPHEMERAL");

    const containerd = await containerdProgram();
    await withContainerd({ ...options, containerd, disk }, async (root) => {
      const socket = join(root, CONTAINERD_SOCKETS.cri);
      const source = { hostsDirectory: root, architecture: "amd64" } as const;
      const signal = AbortSignal.timeout(300_000);
      for (
        const [namespace, image] of [
          [CONTAINERD_NAMESPACES.system, IMAGES.etcd],
          [CONTAINERD_NAMESPACES.pods, IMAGES.pause],
        ] as const
      ) {
        using client = new Containerd(socket, namespace);
        const names = (await client.images.list({})).images.map(({ name }) => name);
        assert.deepEqual(names.filter((name) => !name.includes("sha256:")), [image]);
        assert.deepEqual((await client.containers.list({})).containers, []);
        const unpacked = await ensureImage(client, { reference: image }, source, signal);
        await createImageView(client, "test", unpacked, signal);
      }
    });
  },
);

/** Returns the content of `/name` in each unpacked layer on a disk. */
async function namesOn(disk: string): Promise<string[]> {
  const script = `
mount -t xfs -o loop "$1" /mnt || exit
for layer in /mnt/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/*; do
  cat "$layer/fs/name"
  echo
done
umount /mnt
`;
  const shell = ["sh", "-c", script, "sh", disk];
  const text = await run("unshare", ["--mount", "--propagation", "private", ...shell]);
  return text.split("\n").slice(0, -1);
}

containerdTest(
  "criContainerdConfig() makes containerd flush an image to the disk before the pull returns",
  async (scratch) => {
    // machined pulls the first image with containerd's API, and the kubelet the second one with the
    // CRI.
    const names = [IMAGES.etcd, IMAGES.pause];
    const { options, logged, stop } = await serveImages(scratch, names);
    const copies: string[] = [];
    try {
      const disk = await diskTemplate({ ...options, images: [] });
      assert.ok(disk, logged.join("\n"));
      const containerd = await containerdProgram();
      await withContainerd({ ...options, containerd, disk }, async (root) => {
        for (const name of names) {
          await pull(root, name);
          // As after a power failure, the copy lacks what the kernel has not written yet.
          const copy = join(scratch.path, `${copies.length}.raw`);
          await run("cp", ["--sparse=always", disk, copy]);
          copies.push(copy);
        }
      });
    } finally {
      await stop();
    }
    assert.deepEqual(await namesOn(copies[0]!), names.slice(0, 1));
    assert.deepEqual(await namesOn(copies[1]!), names);
  },
);

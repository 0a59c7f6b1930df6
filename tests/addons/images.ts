/** Container images of add-ons and tools for long tests, under their public names. */
import { basename, join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { unpackedFile } from "$lib/files/test_programs.ts";
import { Tree } from "../../mkimage/files.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { type ImageSettings, ociImage, OciLayout, tarLayer } from "../../mkimage/oci/image.ts";
import { run } from "../../mkimage/tools.ts";
import { zstd } from "../../mkimage/zstd.ts";
import { fetchBusybox, unpackDebian } from "../bench/_busybox.ts";
import { compiledAddons } from "./programs.ts";

/** The name in the manifest of local-path-provisioner. */
export const TOOLS = "docker.io/library/busybox:latest";
export const CURL = "docker.io/curlimages/curl:latest";
export const LOCAL_PATH_IMAGE = "docker.io/rancher/local-path-provisioner:v0.0.37";
const METRICS_SERVER = "gcr.io/k8s-staging-metrics-server/metrics-server:master";
export const NODE_EXPORTER = "quay.io/prometheus/node-exporter:debian";

/** The executable itself, because its launcher script wouldn't work in an image. */
const UDEVADM = unpackedFile("udevadm", "bin/udevadm") ?? "udevadm";
/** Add-ons bring these programs, which busybox lacks or only imitates. */
export const HOST_TOOLS = ["modprobe", "ip", "nsenter", "lsblk", UDEVADM] as const;

/** Returns an image with busybox and the `HOST_TOOLS` of this host. */
export function toolsImage(directory: string): Promise<BuiltImage> {
  return packImage(directory, TOOLS, { entrypoint: ["/bin/sh"] }, async (tree, work) => {
    await addBusybox(tree, work);
    for (const name of HOST_TOOLS) await addHostTool(tree, name);
  });
}

/** Returns an image with a shell and the curl of this host. The TLS of busybox is too limited. */
export function curlImage(directory: string): Promise<BuiltImage> {
  return packImage(directory, CURL, { entrypoint: ["/bin/sh"] }, async (tree, work) => {
    await addBusybox(tree, work);
    await addHostTool(tree, "curl");
  });
}

/** Returns the images of local-path-provisioner, metrics-server and node-exporter. */
export async function addonImages(directory: string): Promise<BuiltImage[]> {
  const compiled = await compiledAddons();
  const exporter = "prometheus-node-exporter";
  return [
    await localPathImage(directory),
    await programImage(directory, METRICS_SERVER, join(compiled, "metrics-server")),
    await packImage(
      directory,
      NODE_EXPORTER,
      { entrypoint: [`/usr/bin/${exporter}`] },
      async (tree, work) =>
        addProgram(tree, join(await unpackDebian(exporter, work), "usr/bin", exporter)),
    ),
  ];
}

export async function localPathImage(directory: string): Promise<BuiltImage> {
  const program = join(await compiledAddons(), "local-path-provisioner");
  return await programImage(directory, LOCAL_PATH_IMAGE, program);
}

/** Returns an image that has only a statically linked program. */
export function programImage(
  directory: string,
  name: string,
  program: string,
): Promise<BuiltImage> {
  const path = `/usr/bin/${basename(program)}`;
  return packImage(
    directory,
    name,
    { entrypoint: [path] },
    (tree) => tree.copy(program, path, 0o755),
  );
}

export async function addBusybox(tree: Tree, work: string): Promise<void> {
  const busybox = await fetchBusybox(work);
  await tree.copy(busybox, "/bin/busybox", 0o755);
  for (const name of (await run(busybox, ["--list"])).trim().split("\n")) {
    if (name !== "busybox") await tree.symlink(`/bin/${name}`, "busybox");
  }
}

async function addHostTool(tree: Tree, name: string): Promise<void> {
  await addProgram(tree, (await run("sh", ["-c", `command -v "${name}"`])).trim());
}

/** Copies a program to /usr/bin, with the libraries of this host. */
async function addProgram(tree: Tree, path: string): Promise<void> {
  await tree.copy(path, `/usr/bin/${basename(path)}`, 0o755);
  await addLibraries(tree, path);
}

/** Copies the libraries of a program from this host, unless the tree has them. */
export async function addLibraries(tree: Tree, program: string): Promise<void> {
  const env = {
    LD_LIBRARY_PATH: ["lib", "usr/lib"].map((path) => join(tree.root, path, HOST_ARCH.triplet))
      .join(":"),
  };
  for (const [library] of (await run("ldd", [program], { env })).matchAll(/\/\S+(?= \(0x)/g)) {
    if (!library.startsWith(tree.root)) await tree.copy(library, library, 0o755);
  }
}

/** Creates an image in `directory`. `fill` gets its files, and a directory for its own use. */
export async function packImage(
  directory: string,
  name: string,
  settings: ImageSettings,
  fill: (tree: Tree, work: string) => Promise<void>,
): Promise<BuiltImage> {
  const work = await Deno.makeTempDir({ dir: directory });
  const tree = new Tree(join(work, "root"));
  await tree.directory("/");
  await tree.directory("/tmp", 0o1777);
  await fill(tree, work);
  const layer = await tarLayer(tree);
  const compressed = await zstd(layer, 1);
  const image = ociImage(layer, settings, compressed);
  const layout = new OciLayout(join(work, "layout"));
  await layout.put(name, image);
  return { name, layout, manifest: image.manifest, sizeBytes: compressed.length };
}

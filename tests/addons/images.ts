/** Container images of add-ons and tools for long tests, under their public names. */
import { basename, join } from "node:path";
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
export const NODE_EXPORTER = "quay.io/prometheus/node-exporter:debian";

/** Add-ons bring these programs, which busybox lacks or only imitates. */
export const HOST_TOOLS = ["modprobe", "ip", "nsenter", "lsblk", "udevadm"] as const;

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
  const image = (name: string, program: string) =>
    packImage(
      directory,
      name,
      { entrypoint: [`/usr/bin/${program}`] },
      (tree) => tree.copy(join(compiled, program), `/usr/bin/${program}`, 0o755),
    );
  const exporter = "prometheus-node-exporter";
  return [
    await image("docker.io/rancher/local-path-provisioner:v0.0.37", "local-path-provisioner"),
    await image("gcr.io/k8s-staging-metrics-server/metrics-server:master", "metrics-server"),
    await packImage(
      directory,
      NODE_EXPORTER,
      { entrypoint: [`/usr/bin/${exporter}`] },
      async (tree, work) =>
        addProgram(tree, join(await unpackDebian(exporter, work), "usr/bin", exporter)),
    ),
  ];
}

async function addBusybox(tree: Tree, work: string): Promise<void> {
  const busybox = await fetchBusybox(work);
  await tree.copy(busybox, "/bin/busybox", 0o755);
  for (const name of (await run(busybox, ["--list"])).trim().split("\n")) {
    if (name !== "busybox") await tree.symlink(`/bin/${name}`, "busybox");
  }
}

async function addHostTool(tree: Tree, name: string): Promise<void> {
  await addProgram(tree, (await run("sh", ["-c", `command -v ${name}`])).trim());
}

/** Copies a program to /usr/bin, with the libraries of this host. */
async function addProgram(tree: Tree, path: string): Promise<void> {
  await tree.copy(path, `/usr/bin/${basename(path)}`, 0o755);
  for (const [library] of (await run("ldd", [path])).matchAll(/\/\S+(?= \(0x)/g)) {
    await tree.copy(library, library, 0o755);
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

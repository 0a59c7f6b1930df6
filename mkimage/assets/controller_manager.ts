/** The container image of the Talos Controller Manager, and the manifests to run it. */
import { join } from "node:path";
import { stringify } from "yaml";
import { removeTree, tempDir } from "$lib/files/mod.ts";
import { CREDENTIALS, managerManifests } from "$lib/pool/mod.ts";
import { RUNTIME_FLAGS, V8_FLAGS } from "$lib/role/mod.ts";
import { type BuildStamp, IMAGE_PREFIX } from "$lib/version/mod.ts";
import { bundle } from "../bundle.ts";
import { fetchDebian, finder, unpackNpm } from "../archives.ts";
import { DENO_LICENCE, licenceOf } from "../sbom.ts";
import { type Lock, NODE_RUNTIMES } from "../packages.ts";
import { type BuiltImage, ZSTD_LEVEL } from "../oci/build.ts";
import { type ImageSettings, ociImage, OciLayout, tarLayer } from "../oci/image.ts";
import { ROOT } from "../paths.ts";
import { layOutRuntime } from "../rootfs.ts";
import { Tree } from "../files.ts";
import { bundledPackages, layOutNpmLicences } from "../npm_packages.ts";
import { zstd } from "../zstd.ts";

const FILES = {
  runtime: "/usr/bin/deno",
  program: "/usr/lib/controller-manager/main.js",
  /** Stays empty, because the root filesystem of the container is read-only. */
  cache: "/usr/lib/controller-manager/cache",
} as const;

/** Debian packages with the libraries of Deno and their licences. */
const PACKAGES = ["libc6", "libgcc-s1", "gcc-12-base"];

/** Settings of the container: Deno with only the permissions that the program needs. */
export const CONTAINER: ImageSettings = {
  entrypoint: [
    FILES.runtime,
    ...RUNTIME_FLAGS.filter((flag) => flag !== "--allow-all"),
    "--allow-net",
    `--allow-read=/var/run/secrets/kubernetes.io,${CREDENTIALS.directory}`,
    "--allow-env=KUBERNETES_SERVICE_HOST,KUBERNETES_SERVICE_PORT,POD_NAME,DENO_TLS_CA_STORE",
    // The public CAs, for the registry of a channel. The flag does not accept their name, "ca".
    "--allow-sys",
    `--v8-flags=${V8_FLAGS.join(",")}`,
    FILES.program,
  ],
  env: { HOME: "/", NO_COLOR: "1", DENO_NO_UPDATE_CHECK: "1", DENO_DIR: FILES.cache },
  user: "65532:65532",
};

export interface ControllerManagerOptions {
  readonly lock: Lock;
  readonly cache: string;
  readonly stamp: BuildStamp;
  /** Directory of the OCI image layout. */
  readonly output: string;
  readonly say: (line: string) => void;
}

/** Builds the image as an OCI image layout. */
export async function buildControllerManager(
  { lock, cache, stamp, output, say }: ControllerManagerOptions,
): Promise<BuiltImage> {
  await using work = await tempDir("mkimage-controller-manager-");
  say("bundling the program");
  const program = join(work.path, "main.js");
  await bundle(join(ROOT, "cmd", "controller-manager", "main.ts"), program, stamp);
  say("fetching packages");
  const get = finder(await fetchDebian(PACKAGES, lock, cache, join(work.path, "in"), () => {}));
  const directory = await unpackNpm(
    NODE_RUNTIMES[lock.arch.name],
    lock,
    cache,
    join(work.path, "runtime"),
  );
  const tree = new Tree(join(work.path, "root"));
  await tree.directory("/");
  await tree.directory(FILES.cache);
  await tree.linkToUsr("bin", "sbin", "lib", "lib64");
  await layOutRuntime(tree, { get, runtime: { directory } }, FILES.runtime);
  await tree.copy(program, FILES.program);
  for (const name of PACKAGES) {
    await tree.copy(await licenceOf(get, name), `/usr/share/doc/${name}/copyright`);
  }
  await tree.write("/usr/share/doc/deno/copyright", DENO_LICENCE);
  await layOutNpmLicences(tree, await bundledPackages([program]));
  say("creating the image layer");
  const layer = await tarLayer(tree);
  await removeTree(output);
  const layout = new OciLayout(output);
  const name = controllerManagerName(stamp.tag);
  const image = ociImage(layer, { ...CONTAINER, arch: lock.arch }, await zstd(layer, ZSTD_LEVEL));
  await layout.put(name, image);
  const { layers } = await layout.manifest(image.manifest);
  const sizeBytes = layers.reduce((sum, { size }) => sum + size, 0);
  return { name, layout, manifest: image.manifest, sizeBytes };
}

/** Returns the image reference of a version. */
function controllerManagerName(version: string): string {
  return `${IMAGE_PREFIX}/controller-manager:${version}`;
}

/** Returns the manifests that run `image`, as YAML. `repository` is the default of pools. */
export function controllerManagerYaml(image: string, repository?: string): string {
  return managerManifests({ image, repository }).map((object) => stringify(object)).join("---\n");
}

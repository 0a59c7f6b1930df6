/**
 * Builds and checks images: `deno run -A mkimage/main.ts <command>`.
 *
 * @module
 */
import { join } from "node:path";
import { findArch, HOST_ARCH } from "$lib/arch/mod.ts";
import { parseOptions } from "$lib/cli/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { controllerManager, disk, installer, iso, pxe, secureBootKey } from "./assets/commands.ts";
import { buildStamp, bundleNode, sourceEpoch } from "./bundle.ts";
import { buildComponents } from "./components/build.ts";
import { chooseComponents, COMPILED_KUBERNETES } from "./components/catalog.ts";
import { findCompiler } from "./compiler.ts";
import { buildImage } from "./image.ts";
import { readExtensions } from "./extensions/definition.ts";
import { lockExtensions, newestIn } from "./extensions/packages.ts";
import { withTemporaryFiles } from "./files.ts";
import { hardenedKernel, recordBuiltin } from "./kernel/build.ts";
import { developmentKeys, makeKeys } from "./keys.ts";
import { readLock, updateLock } from "./lock.ts";
import { type Flavor, FLAVORS } from "./packages.ts";
import { CACHE, DIST, imageDirectory, KEY_DIR, ROOT } from "./paths.ts";
import {
  images as buildClusterImages,
  mirror,
  registry,
  updateDigests,
} from "./registry/cluster_images.ts";
import { componentTable, imageTable, print, progress, sizeTable } from "./output.ts";
import { withKernelTable } from "./kspp.ts";
import { writeModuleNames } from "./module_names.ts";
import { withOutputLock } from "./stale.ts";
import { requireBuildHost, requireCrossTools, requireNamespaces, requireTools } from "./tools.ts";
import { verifyImage } from "./verify.ts";
import { answerHelp } from "./task_help.ts";

const USAGE = `Usage: deno run -A mkimage/main.ts <command>

  image, disk, iso, pxe, installer, controller-manager, components, kernel
         These are tasks as well: see "deno task NAME --help"
  images [NAME…] [--arch ARCH]
         Build a cluster's container images. NAME matches part of an image's name, including
         agnhost, the older etcd, and the images for Kubernetes
         ${COMPILED_KUBERNETES.join(", ")}
  registry [NAME…] [--arch ARCH] | --stop
         Start a registry with these images for local nodes, or stop it
  mirror [NAME…] [--arch NAME,…] --to URL [--ca FILE] | --archive FILE
         Copy these images to another registry or into a file
  lock   Select the newest packages and write packages.lock.json
  modules
         Record the kernel module names in every image, for validating configurations
  digests
         Look up the default images' digests in the public registries, and record them
  keygen DIR
         Create a signing key. Existing keys are never overwritten
  verify [DIR] [--key FILE]
         Verify a built image's signature, hashes and contents
  security
         Update the table of kernel options in docs/hardened.md for the built image's flavor`;

const ARCH = { arch: { type: "string", default: HOST_ARCH.name } } as const;

async function image(args: string[]): Promise<void> {
  const { values } = parseOptions({
    args,
    options: {
      flavor: { type: "string", default: "metal" },
      tag: { type: "string" },
      ...ARCH,
      output: { type: "string" },
      bundle: { type: "string" },
      compiled: { type: "boolean", default: false },
      key: { type: "string" },
      fast: { type: "boolean", default: false },
      extension: { type: "string", multiple: true, default: [] },
      "secure-boot-key": { type: "string" },
      "secure-boot-cert": { type: "string" },
      "update-lock": { type: "boolean", default: false },
    },
  });
  if (!FLAVORS.includes(values.flavor as Flavor)) {
    throw new TypeError(`Cannot build flavor "${values.flavor}": use one of ${FLAVORS.join(", ")}`);
  }
  const arch = findArch(values.arch);
  const { output = imageDirectory(arch) } = values;
  const extensions = await readExtensions(values.extension);
  const secureBoot = await secureBootKey(values);
  if (secureBoot && !extensions.some(({ build }) => build)) {
    throw new TypeError(
      "Cannot use --secure-boot-key: this image has no custom kernel modules to sign; pass the " +
        "flag only to disk, iso and installer",
    );
  }
  await requireBuildHost();
  await requireNamespaces();
  await requireCrossTools(arch);
  await requireTools([
    "apt-get",
    "dpkg-deb",
    "mksquashfs",
    "depmod",
    "zstd",
    "xz",
    "npm",
    "tar",
    "gcc",
    "pkg-config",
  ]);
  const stamp = await buildStamp(values.tag);
  const say = progress();
  const parts = await withOutputLock(output, { say }, async () => {
    say("bundling the node's programs");
    const bundles = values.bundle ? [values.bundle] : await bundleNode(join(output, "node"), stamp);
    const update = values["update-lock"];
    if (update) await updateLock(say);
    const lock = await readLock(arch);
    await using work = await tempDir("mkimage-compiler-");
    const compiler = values.compiled ? await findCompiler(lock, CACHE, work.path) : undefined;
    return await buildImage({
      compiler,
      flavor: values.flavor as Flavor,
      lock: await lockExtensions(lock, extensions, { newest: newestIn(CACHE, arch), update }),
      extensions,
      secureBoot,
      compression: values.fast ? "fast" : "strong",
      bundles,
      stamp,
      epochSeconds: await sourceEpoch(),
      privateKey: values.key ?? (await developmentKeys(KEY_DIR)).privateKey,
      cache: CACHE,
      output,
      say,
    });
  });
  print(sizeTable(parts));
}

async function components(args: string[]): Promise<void> {
  const { values, positionals } = parseOptions({ args, allowPositionals: true, options: ARCH });
  const chosen = chooseComponents(positionals);
  const arch = findArch(values.arch);
  if (chosen.some((one) => one.language === "c" || one.cgo)) {
    await requireTools(["gcc", "pkg-config"]);
    await requireCrossTools(arch);
  }
  print(componentTable(await buildComponents(chosen, CACHE, progress(), { arch })));
}

async function kernel(args: string[]): Promise<void> {
  parseOptions({ args });
  await requireBuildHost();
  await requireTools(["dpkg-deb", "tar", "gcc"]);
  const built = await hardenedKernel(await readLock(), CACHE, progress());
  await recordBuiltin(built);
  print(built.directory);
}

async function keygen([directory]: string[]): Promise<void> {
  if (!directory) throw new TypeError("Cannot create key: no directory given");
  const files = await makeKeys(directory);
  print(`${files.privateKey}\n${files.publicKey}`);
}

async function verify(args: string[]): Promise<void> {
  const { values, positionals } = parseOptions({
    args,
    allowPositionals: true,
    options: { key: { type: "string" } },
  });
  const [directory = DIST] = positionals;
  await requireTools(["zstd"]);
  const key = values.key ? await Deno.readTextFile(values.key) : undefined;
  const { version, verity } = await verifyImage(directory, key, (line) => print(`ok  ${line}`));
  print(`image ${version}, root hash ${verity.rootHash}`);
}

async function security(): Promise<void> {
  const path = join(ROOT, "docs", "hardened.md");
  await Deno.writeTextFile(path, await withKernelTable(await Deno.readTextFile(path), DIST));
}

async function images(args: string[]): Promise<void> {
  const { values, positionals } = parseOptions({ args, allowPositionals: true, options: ARCH });
  print(imageTable(await buildClusterImages(await readLock(findArch(values.arch)), positionals)));
}

const COMMANDS: Record<string, (args: string[]) => Promise<unknown>> = {
  image,
  disk,
  iso,
  pxe,
  installer,
  "controller-manager": async (args) => await controllerManager(await readLock(), args),
  components,
  kernel,
  images,
  registry,
  mirror,
  lock: () => updateLock(progress()),
  modules: () => writeModuleNames(progress()),
  digests: updateDigests,
  keygen,
  verify,
  security,
};

if (import.meta.main) {
  answerHelp();
  const [name, ...args] = Deno.args;
  const command = COMMANDS[name ?? ""];
  const wantsHelp = Deno.args.includes("--help");
  if (!command || wantsHelp) {
    print(USAGE);
    Deno.exit(wantsHelp ? 0 : 2);
  }
  try {
    await withTemporaryFiles(() => command(args));
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    Deno.stderr.writeSync(new TextEncoder().encode(error.message + "\n"));
    Deno.exit(1);
  }
}

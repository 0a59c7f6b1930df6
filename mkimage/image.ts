import { basename, join } from "node:path";
import type { ArchName } from "$lib/arch/mod.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { removeTree, tempDir, writeAtomically } from "$lib/files/mod.ts";
import type { Manifest, Part, Verity } from "$lib/image/mod.ts";
import { NODE_FILES, type Role, ROLES } from "$lib/role/mod.ts";
import type { BuildStamp } from "$lib/version/mod.ts";
import { buildComponents, type BuiltComponent } from "./components/build.ts";
import { NODE_COMPONENTS } from "./components/catalog.ts";
import { warmCompiled, warmInit, warmRoles } from "./bundle.ts";
import { compileNode, type Compiler } from "./compiler.ts";
import { firmwareOf, imageModules, layOutFirmware, withCompressedFiles } from "./drivers.ts";
import type { Extension } from "./extensions/definition.ts";
import {
  layOutExtensions,
  manifestEntry,
  refuseDrivers,
  RELEASE_BYTES,
  sizeFault,
} from "./extensions/layout.ts";
import { layOutMicrocode } from "./extensions/microcode.ts";
import { fingerprintOf, type SecureBootKey } from "./assets/authenticode.ts";
import { ownModulePaths, withOwnModules } from "./extensions/own_modules.ts";
import { withExtensionPackages } from "./extensions/packages.ts";
import { addProvidedExtensions } from "./extensions/provided.ts";
import { partOf, sha256, Tree, walkTree } from "./files.ts";
import { initramfsEntries, layoutHash, layOutInitramfs, packInitramfs } from "./initramfs.ts";
import { fetchDebian, fetchInputs, type Input, type Inputs } from "./archives.ts";
import { hardenedKernel } from "./kernel/build.ts";
import { publicKeyOf, signWith } from "./keys.ts";
import { DENO_VERSION, type Flavor, type Lock } from "./packages.ts";
import { indexModules, type KernelModules, orderedFiles, packageModules } from "./module_set.ts";
import { EARLY_MODULES, EARLY_WATCHDOGS } from "./modules.ts";
import { bundledPackages, layOutNpmLicences } from "./npm_packages.ts";
import { imageNames } from "./paths.ts";
import { layOutRootfs } from "./rootfs.ts";
import { spdxDocument } from "./sbom.ts";
import { makeSquashfs } from "./squashfs.ts";
import { appendVerity } from "./verity.ts";
import type { Compression } from "./zstd.ts";

export interface ImageOptions {
  readonly flavor: Flavor;
  /** The locked packages. They also select the architecture. */
  readonly lock: Lock;
  /** Bundles of the node's programs, including `node.js`, which starts the others. */
  readonly bundles: readonly string[];
  readonly stamp: BuildStamp;
  readonly epochSeconds: number;
  readonly privateKey: string;
  readonly cache: string;
  readonly output: string;
  /** Called with a progress line before each step. */
  readonly say: (line: string) => void;
  /** The extensions for the root filesystem. Default: none. `lock` must have their packages. */
  readonly extensions?: readonly Extension[];
  /** Signs the modules that the build compiles for `extensions`. */
  readonly secureBoot?: SecureBootKey | undefined;
  /** Default: strong. */
  readonly compression?: Compression;
  /** Roles whose code cache is filled. Default: all but init. */
  readonly roles?: readonly Role[];
  /** Compiles the bundles. Without it, the image is portable. */
  readonly compiler?: Compiler | undefined;
}

/** A file of an image: its size, and the size of its uncompressed content. */
export interface PartSize {
  readonly name: string;
  readonly contentBytes: number;
  readonly sizeBytes: number;
}

/** The manifest of an image with fields that only tools read. */
export interface ImageManifest extends Manifest {
  readonly flavor: Flavor;
  readonly arch: ArchName;
  readonly compression: Compression;
  readonly sha: string;
  readonly built: string;
  readonly runtime: string;
  readonly initramfs: readonly Part[];
  /** Versions of the components built from Go or C sources. */
  readonly components: Readonly<Record<string, string>>;
  /** Hash of types, modes and link targets in the initramfs. */
  readonly initramfsLayout: string;
}

/** Builds an image into the directory `output`. Returns the sizes of its files. */
export async function buildImage(options: ImageOptions): Promise<PartSize[]> {
  await using work = await tempDir("mkimage-");
  return await buildIn(work.path, options);
}

async function buildIn(work: string, options: ImageOptions): Promise<PartSize[]> {
  const { cache, flavor, lock, output, say, stamp, epochSeconds, compression = "strong" } = options;
  const { arch } = lock;
  const names = imageNames(arch);
  if (arch.name !== "amd64" && flavor === "hardened") {
    throw new TypeError(`Cannot build the hardened flavor for ${arch.name}: use metal or cloud`);
  }
  if (arch.name !== "amd64" && options.compiler) {
    throw new TypeError(`Cannot build a compiled image for ${arch.name}: only amd64 is supported`);
  }
  await Deno.mkdir(output, { recursive: true });
  say("compiling containerd, runc and the node's other tools");
  const components = await buildComponents(
    NODE_COMPONENTS,
    cache,
    (line) => say("  " + line),
    // Compiling is only part of the build, so its remaining time would be misleading.
    { arch, showsTimeLeft: false },
  );
  say("fetching the kernel and packages");
  const base = await fetchInputs(
    lock,
    await fetchKernel(options, join(work, "in")),
    cache,
    join(work, "in"),
    (line) => say("  " + line),
  );
  const { extensions = [] } = options;
  const inputs = await withExtensionPackages(base, options, join(work, "in"));
  const packaged = await packageModules(inputs.kernel.directory);
  const release = basename(packaged.directory);
  const vmlinuz = join(output, names.vmlinuz);
  const config = join(inputs.kernel.directory, "boot", `config-${release}`);
  refuseDrivers(extensions, await Deno.readTextFile(config));
  const kernel = await withOwnModules(packaged, extensions, { ...options, inputs, work });
  await Deno.copyFile(join(inputs.kernel.directory, "boot", `vmlinuz-${release}`), vmlinuz);
  await Deno.copyFile(config, join(output, `kernel-config-${arch.name}`));

  say("assembling the root filesystem");
  const modules = withCompressedFiles(kernel, await imageModules(kernel));
  const { bundles, compiler } = options;
  const program = join(work, basename(NODE_FILES.compiled));
  if (compiler) await compileNode(compiler, bundles, program);
  const compiled = compiler && program;
  const root = await layOutRootfs(join(work, "root"), {
    inputs,
    components,
    bundles,
    compiled,
    stamp,
    kernel,
    modules,
    release,
  });
  // Debian's kernel has no /proc/config.gz, so add-ons such as Longhorn and Cilium look here.
  await root.copy(config, `/boot/config-${release}`);
  const system = { inputs, kernel, release };
  const allModules = await layOutExtensions(root, extensions, { ...system, modules });
  say("building the extensions");
  const provided = await addProvidedExtensions(
    { ...options, ...system, root, modules: allModules, own: extensions, compression, work },
    { initramfs: new Tree(join(work, "early")), output, tag: stamp.tag },
  );
  say("generating the code cache");
  const { roles = ROLES.filter((role) => role !== "init") } = options;
  if (compiled) await warmCompiled(root, roles);
  else await warmRoles(root, roles, arch);
  const bundled = await bundledPackages(bundles);
  await layOutNpmLicences(root, bundled);
  const sbom = spdxDocument({
    inputs: [...inputs.packages, ...provided.packages],
    bundled,
    components,
    stamp,
    bundleSha256: await hashOf(bundles),
  });
  await root.write("/usr/share/spdx/image.spdx.json", sbom);
  await Deno.writeTextFile(join(output, "sbom.spdx.json"), sbom);
  say("compressing the root filesystem");
  const rootfs = join(output, "rootfs.sqsh");
  await makeSquashfs(root.root, rootfs, epochSeconds, cache, compression);
  const verity = await appendVerity(rootfs);

  say("assembling the initramfs");
  const early = await layOutInitramfs(join(work, "early"), {
    inputs,
    bundles,
    compiled,
    modules: await earlyModules(kernel),
    watchdogs: {
      directory: kernel.directory,
      index: await indexModules(kernel, EARLY_WATCHDOGS, EARLY_WATCHDOGS),
    },
  });
  // Built-in drivers start before the root filesystem is mounted, and some need firmware for that.
  if (flavor === "hardened") await layOutFirmware(early, { kernel, modules }, firmwareOf(inputs));
  if (!compiled) await warmInit(early, arch);
  await layOutMicrocode(early, extensions, inputs.get);
  const parts = [await partOf("rootfs.sqsh", rootfs), await partOf(names.vmlinuz, vmlinuz)];
  const manifest = await manifestOf(early, {
    stamp,
    flavor,
    compression,
    kernel: release,
    verity,
    parts: [...parts, ...provided.parts],
    inputs,
    components,
    compiler,
  });
  const added = extensions
    .map((extension) => manifestEntry(extension, (name) => inputs.get(name).version, stamp.tag));
  const ownModules = ownModulePaths(extensions, allModules, release);
  await signInto(early, {
    ...manifest,
    ...ownModules.length > 0 && { ownModules },
    ...options.secureBoot && { moduleSigner: fingerprintOf(options.secureBoot) },
    ...added.length > 0 && { extensions: added },
    provided: provided.entries,
    slotBytes: RELEASE_BYTES,
  }, options);
  say("compressing the initramfs");
  const initramfs = await packInitramfs(early, rootfs, epochSeconds, cache, compression);
  const fault = added.length > 0 ? sizeFault(initramfs.length + parts[1]!.sizeBytes) : undefined;
  if (fault !== undefined) {
    // The one of an earlier build does not belong to the new manifest.
    await removeTree(join(output, names.initramfs));
    throw new Error(fault);
  }
  // An incomplete file would count as up to date.
  await writeAtomically(join(output, names.initramfs), initramfs);
  return [
    { name: "rootfs.sqsh", contentBytes: await treeBytes(root), sizeBytes: parts[0]!.sizeBytes },
    {
      name: names.initramfs,
      contentBytes: await treeBytes(early) + parts[0]!.sizeBytes,
      sizeBytes: initramfs.length,
    },
    { name: names.vmlinuz, contentBytes: parts[1]!.sizeBytes, sizeBytes: parts[1]!.sizeBytes },
    ...provided.parts.map(({ name, sizeBytes }) => ({ name, contentBytes: sizeBytes, sizeBytes })),
  ];
}

/** Returns the kernel of the flavor. A package of Debian is unpacked below `directory`. */
async function fetchKernel(options: ImageOptions, directory: string): Promise<Input> {
  const { flavor, lock, cache } = options;
  const say = (line: string) => options.say("  " + line);
  if (flavor === "hardened") return await hardenedKernel(lock, cache, say);
  return (await fetchDebian([lock.kernels[flavor]], lock, cache, directory, say))[0]!;
}

/** Returns the manifest of an image, with the files of the initramfs in `early`. */
async function manifestOf(
  early: Tree,
  { stamp, flavor, compression, kernel, verity, parts, inputs, components, compiler }: {
    readonly stamp: BuildStamp;
    readonly flavor: Flavor;
    readonly compression: Compression;
    /** The release of the kernel. */
    readonly kernel: string;
    readonly verity: Verity;
    readonly parts: readonly Part[];
    readonly inputs: Inputs;
    readonly components: readonly BuiltComponent[];
    readonly compiler: Compiler | undefined;
  },
): Promise<ImageManifest> {
  return {
    schema: 1,
    version: stamp.tag,
    sha: stamp.sha,
    built: stamp.built,
    arch: inputs.runtime.arch.name,
    flavor,
    compression,
    layout: compiler ? "compiled" : "portable",
    kernel,
    runtime: `deno ${compiler?.version ?? DENO_VERSION}`,
    verity,
    parts,
    initramfs: await filesOf(early),
    initramfsLayout: layoutHash(await initramfsEntries(early)),
    packages: versionsOf(inputs),
    components: Object.fromEntries(
      components.map(({ component, version }) => [component.name, version]),
    ),
  };
}

async function hashOf(paths: readonly string[]): Promise<string> {
  return sha256(concatBytes(await Promise.all(paths.map((path) => Deno.readFile(path)))));
}

async function earlyModules(kernel: KernelModules): Promise<string[]> {
  const index = await indexModules(kernel, EARLY_MODULES, []);
  return orderedFiles(index, EARLY_MODULES).map((file) => join(kernel.directory, file));
}

async function filesOf(tree: Tree): Promise<Part[]> {
  const files = (await walkTree(tree.root)).filter(({ info }) => info.isFile);
  return await Promise.all(files.map(({ path }) => partOf(path, tree.host(path))));
}

function versionsOf(inputs: Inputs): Record<string, string> {
  return Object.fromEntries(inputs.packages.map(({ name, version }) => [name, version]));
}

async function signInto(tree: Tree, manifest: ImageManifest, options: ImageOptions): Promise<void> {
  const bytes = new TextEncoder().encode(JSON.stringify(manifest, null, 2) + "\n");
  const signature = await signWith(options.privateKey, bytes);
  for (
    const [name, content] of [["manifest.json", bytes], ["manifest.json.sig", signature]] as const
  ) {
    await tree.write(`/image/${name}`, content);
    await Deno.writeFile(join(options.output, basename(name)), content);
  }
  const publicKey = await publicKeyOf(options.privateKey);
  await tree.write("/image/signing.pub", publicKey);
  await Deno.writeTextFile(join(options.output, "signing.pub"), publicKey);
}

async function treeBytes(tree: Tree): Promise<number> {
  const files = (await walkTree(tree.root)).filter(({ info }) => info.isFile);
  return files.reduce((sum, { info }) => sum + info.size, 0);
}

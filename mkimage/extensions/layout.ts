/** Adds the files and drivers of extensions to a root filesystem. */
import { NODE_PARTITIONS } from "$lib/disk/mod.ts";
import type { ImageExtension } from "$lib/image/mod.ts";
import { type ModuleIndex, moduleName } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { withCompressedFiles } from "../drivers.ts";
import type { Tree } from "../files.ts";
import { layOutModuleIndex } from "../host_files.ts";
import { indexModules, readModules } from "../module_set.ts";
import { layOutModules, type RootfsParts } from "../rootfs.ts";
import type { Extension } from "./definition.ts";
import { addFile, findInPackages, layOutFiles } from "./files.ts";

type Parts = Pick<RootfsParts, "inputs" | "kernel" | "modules" | "release">;

/** @throws {Error} if an extension has drivers, and the kernel has no loadable modules */
export function refuseDrivers(extensions: readonly Extension[], kernelConfig: string): void {
  const driver = extensions.find(({ modules }) => modules.length > 0);
  if (!driver || /^CONFIG_MODULES=y$/m.test(kernelConfig)) return;
  throw new Error(
    `Cannot add the extension ${driver.name}: it contains drivers, but this flavor's kernel ` +
      "cannot load modules; leave it out, or use the metal flavor",
  );
}

/** Adds the extensions to a complete root filesystem. Returns the index of all its modules. */
export async function layOutExtensions(
  tree: Tree,
  extensions: readonly Extension[],
  parts: Parts,
): Promise<ModuleIndex> {
  let { modules } = parts;
  for (const extension of extensions) {
    modules = await layOutExtension(tree, extension, { ...parts, modules });
  }
  if (modules !== parts.modules) {
    await layOutModules(tree, { ...parts, modules });
    await layOutModuleIndex(tree, parts.kernel, parts.release);
  }
  return modules;
}

/** Adds the files and the firmware of an extension. Returns the index with its modules. */
export async function layOutExtension(
  tree: Tree,
  extension: Extension,
  { inputs, kernel, modules }: Parts,
): Promise<ModuleIndex> {
  const image = inputs.packages.map(({ directory }) => directory);
  const own = extension.packages.map((name) => inputs.get(name).directory);
  try {
    await layOutFiles(tree, extension, { own, image, arch: inputs.runtime.arch });
    await checkPrograms(tree, extension);
    if (extension.modules.length === 0) return modules;
    return await addDrivers(tree, extension.modules, { kernel, modules }, own);
  } catch (cause) {
    throw new Error(`Cannot add the extension ${extension.name}: ${messageOf(cause)}`, { cause });
  }
}

/** Returns the entry for the manifest. An extension without a version or a package gets `tag`. */
export function manifestEntry(
  extension: Extension,
  packageVersion: (name: string) => string | undefined,
  tag: string,
): ImageExtension {
  const { name, description, services, kubelet } = extension;
  const version = extension.version ?? extension.packages.map(packageVersion)[0] ?? tag;
  return { name, version, description, services, kubelet };
}

/** @throws {Error} if the services or the kubelet would not find a program */
async function checkPrograms(tree: Tree, { services, kubelet }: Extension): Promise<void> {
  const isProgram = async (path: string) => {
    const found = await findInPackages([tree.root], path);
    return found !== undefined && ((await Deno.stat(found)).mode! & 0o100) !== 0;
  };
  const wanted = [
    ...services.flatMap(({ command: [program], runs }) => [program, ...runs]).map((path) => [path]),
    ...kubelet.programs.map((name) => [`/usr/sbin/${name}`, `/usr/bin/${name}`]),
  ];
  for (const paths of wanted) {
    if ((await Promise.all(paths.map(isProgram))).includes(true)) continue;
    throw new Error(`the image has no program ${paths.join(" or ")}; add it to "files"`);
  }
}

/** Copies the firmware of modules, as far as `packages` have it. Returns the index with them. */
async function addDrivers(
  tree: Tree,
  names: readonly string[],
  { kernel, modules: index }: Pick<Parts, "kernel" | "modules">,
  packages: readonly string[],
): Promise<ModuleIndex> {
  const missing = names.map(moduleName)
    .find((name) => !kernel.files.has(name) && !kernel.builtin.has(name));
  if (missing) throw new Error(`this flavor's kernel has no module ${missing}`);
  const { modules } = withCompressedFiles(kernel, await indexModules(kernel, names, []));
  for (const { firmware } of (await readModules(kernel, Object.keys(modules))).values()) {
    for (const path of firmware.map((file) => `/usr/lib/firmware/${file}`)) {
      // Drivers also name the files of devices that were never sold.
      const source = await findInPackages(packages, path);
      if (source) await addFile(tree, path, await Deno.readFile(source), 0o644);
    }
  }
  // Late, so that no interface or disk gets another name.
  const added = Object.entries(modules).filter(([name]) => !index.modules[name])
    .map(([name, entry]) => [name, { ...entry, late: true }]);
  return { ...index, modules: { ...index.modules, ...Object.fromEntries(added) } };
}

/** The space for the filesystem's own tables, the boot loader and the headers of each release. */
const RESERVED_BYTES = 8 << 20;
/**
 * Maximum size of a release. The EFI partition has both slots, and a third release while an upgrade
 * writes it.
 */
export const RELEASE_BYTES = Math.floor((NODE_PARTITIONS[0].sizeBytes - RESERVED_BYTES) / 3);

/** Returns why a kernel and an initramfs of this size cannot be installed, or undefined. */
export function sizeFault(sizeBytes: number): string | undefined {
  if (sizeBytes <= RELEASE_BYTES) return undefined;
  const [size, room] = [sizeBytes, RELEASE_BYTES].map((bytes) => (bytes / 1e6).toFixed(1));
  return `Cannot add these extensions: they would make the release ${size} MB, but the EFI ` +
    `partition only has room for ${room} MB; leave some out, or build without --fast`;
}

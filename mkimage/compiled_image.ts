/** Builds an image with a compiled program, and keeps it only if it is small enough and boots. */
import { join } from "node:path";
import { withDefaults } from "$lib/cli/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { writeAtomically } from "$lib/host_cache/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { findCompiler } from "./compiler.ts";
import { buildImage, type ImageOptions, type PartSize } from "./image.ts";
import { IMAGE_NAMES, ROOT } from "./paths.ts";
import { hostPath, run } from "./tools.ts";

/** The root filesystem stays in the memory of a node. */
export const ROOTFS_LIMIT_BYTES = 80e6;

/** @throws {Error} with the reason if there is no such image. `output` is then unchanged. */
export async function buildCompiledImage(options: ImageOptions): Promise<PartSize[]> {
  await using work = await tempDir("mkimage-compiled-");
  try {
    const compiler = options.compiler ?? await findCompiler(options.lock, options.cache, work.path);
    const candidate = join(work.path, "image");
    const parts = await buildImage({ ...options, compiler, output: candidate });
    options.say("booting the image");
    await keepIfGood(candidate, options.output);
    return parts;
  } catch (cause) {
    throw new Error(`Cannot build a compiled image: ${messageOf(cause)}`, { cause });
  }
}

/**
 * Copies the image in `candidate` to `output` if it is within the size limit, and the API of a node
 * answers that was started from it. `flags` are passed to `talosctl cluster create`.
 *
 * @throws {Error} with the reason otherwise
 */
export async function keepIfGood(
  candidate: string,
  output: string,
  flags: readonly string[] = [],
): Promise<void> {
  const { size } = await Deno.stat(join(candidate, IMAGE_NAMES.rootfs));
  if (size >= ROOTFS_LIMIT_BYTES) {
    throw new Error(`${IMAGE_NAMES.rootfs} has ${size} bytes, the limit is ${ROOTFS_LIMIT_BYTES}`);
  }
  await boot(candidate, flags);
  await Deno.mkdir(output, { recursive: true });
  for await (const { name, isFile } of Deno.readDir(candidate)) {
    if (!isFile) continue;
    await writeAtomically(join(output, name), await Deno.readFile(join(candidate, name)));
  }
}

/** Uses QEMU by default, because a container skips the program in the initramfs. */
async function boot(image: string, flags: readonly string[]): Promise<void> {
  // The paths of the cluster's sockets must be short.
  const home = await Deno.makeTempDir({ dir: "/tmp", prefix: "boot-" });
  const env = { PATH: await hostPath(), TALOSCONFIG: join(home, "config"), NO_COLOR: "1" };
  const cluster = (...args: string[]) =>
    run(Deno.execPath(), [
      ...["run", "-A", "--quiet", join(ROOT, "cmd", "talosctl", "main.ts"), "cluster", ...args],
      ...["--name", "check", "--state", home],
    ], { env });
  try {
    await cluster(
      ...["create", "--skip-kubernetes"],
      ...withDefaults({ provisioner: "qemu", "wait-timeout": "5m" }, flags),
      ...["--vmlinuz-path", join(image, IMAGE_NAMES.vmlinuz)],
      ...["--initrd-path", join(image, IMAGE_NAMES.initramfs)],
    );
  } catch (cause) {
    throw new Error(`its API did not answer: ${messageOf(cause)}`, { cause });
  } finally {
    // It fails if the cluster was never created.
    await cluster("destroy").catch(() => {});
    await Deno.remove(home, { recursive: true });
  }
}

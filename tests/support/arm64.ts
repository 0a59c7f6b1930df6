/** The image for arm64, what a host needs to boot it, and a machine with it. */
import { join, resolve } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { qemuProgram } from "../../cmd/talosctl/cluster/hardware.ts";
import { lastLines } from "../../cmd/talosctl/cluster/wait.ts";
import { sha256 } from "../../mkimage/files.ts";
import { CACHE, imageDirectory, imageNames, ROOT } from "../../mkimage/paths.ts";
import { buildOnce, newestSource, oldestOf, SOURCES } from "../../mkimage/stale.ts";
import { isOnPath, run } from "../../mkimage/tools.ts";
import { buildReason } from "./built_image.ts";
import { diskSkipReason } from "./disk_image.ts";
import { BOOT_MS, until } from "./node.ts";
import { say } from "./served_images.ts";
import { Talosctl } from "./talosctl.ts";

/** Directory of an image that was built elsewhere. It is used as it is. */
const GIVEN_IMAGE = Deno.env.get("TEST_ARM64_IMAGE");

/** Returns why this host cannot build and boot arm64 disks, or undefined if it can. */
export async function arm64SkipReason(): Promise<string | undefined> {
  const compiler = GIVEN_IMAGE || HOST_ARCH === ARCHS.arm64 ? [] : [`${ARCHS.arm64.triplet}-gcc`];
  for (const program of [qemuProgram("arm64"), ...compiler]) {
    if (await isOnPath(program)) continue;
    return `${program} is not installed, run \`deno task setup cross arm64-tests\``;
  }
  return await diskSkipReason(ARCHS.arm64);
}

/** Returns the directory of the image for arm64. Builds it if it is missing or outdated. */
export async function arm64Image(): Promise<string> {
  if (GIVEN_IMAGE) return resolve(GIVEN_IMAGE);
  const image = imageDirectory(ARCHS.arm64);
  const { vmlinuz, initramfs, manifest } = imageNames(ARCHS.arm64);
  const parts = [vmlinuz, initramfs, manifest].map((name) => join(image, name));
  await buildOnce({
    lock: join(CACHE, "locks", `image-${sha256(image).slice(0, 16)}`),
    reason: async () => buildReason(await oldestOf(parts), await newestSource(SOURCES)),
    async build(why) {
      say(`building the image for arm64: ${why}`);
      await run(Deno.execPath(), ["task", "image", "--arch", "arm64", "--fast"], { cwd: ROOT });
    },
    say,
  });
  return image;
}

/** Interval of talosctl's calls. Each takes CPU time from the machine. */
const PAUSE_MS = 5_000;

/** An emulated machine of `talosctl cluster create --arch arm64`. Errors show its console. */
export class Arm64Machine implements AsyncDisposable {
  readonly #destruction: AsyncDisposable;

  private constructor(readonly user: Talosctl) {
    this.#destruction = user.runAtEnd(["cluster", "destroy"]);
  }

  static async make(): Promise<Arm64Machine> {
    return new Arm64Machine(await Talosctl.make(""));
  }

  get consolePath(): string {
    return join(this.user.home, ".talos/clusters/talos-default/talos-default-master-1/console.log");
  }

  /** Creates the machine without Kubernetes. */
  async create(flags: readonly string[]): Promise<void> {
    await this.user.print([
      ...["cluster", "create", "--arch", "arm64", "--accelerator", "tcg", "--skip-kubernetes"],
      ...["--wait-timeout", `${2 * BOOT_MS}ms`, ...flags],
    ]);
  }

  /** Repeats a command of talosctl until its output matches. */
  async untilPrints(
    args: readonly string[],
    pattern: RegExp,
    timeoutMs: number,
  ): Promise<RegExpExecArray> {
    return await this.#untilMatches(() => this.user.print(args), pattern, timeoutMs);
  }

  /** Waits until the output of the console matches. */
  async untilConsole(pattern: RegExp, timeoutMs: number): Promise<RegExpExecArray> {
    return await this.#untilMatches(() => Deno.readTextFile(this.consolePath), pattern, timeoutMs);
  }

  async #untilMatches(
    read: () => Promise<string>,
    pattern: RegExp,
    timeoutMs: number,
  ): Promise<RegExpExecArray> {
    let match: RegExpExecArray | null = null;
    const attempt = async () => {
      const text = await read();
      match = pattern.exec(text);
      if (!match) throw new Error(`${pattern} is not in:\n${text.slice(-2_000)}`);
    };
    try {
      await until(attempt, timeoutMs, undefined, PAUSE_MS);
    } catch (error) {
      const { stdout, stderr } = await this.user.run(["why"]);
      const tail = lastLines(await Deno.readTextFile(this.consolePath), 60);
      throw new Error([messageOf(error), ...tail, stdout, stderr].join("\n"));
    }
    return match!;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _ = this.user;
    await this.#destruction[Symbol.asyncDispose]();
  }
}

/** Images with extensions, some of them defined by the tests. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { stringify } from "yaml";
import { ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { builtManifest, DIST, EVENT_MS, until } from "./node.ts";
import type { Talosctl } from "./talosctl.ts";
import type { Vm } from "./vm.ts";

const PROVIDED = [
  ...["amd-ucode", "i915", "intel-ucode", "iscsi-tools", "qemu-guest-agent", "util-linux-tools"],
];
/** The extensions of the image. */
export const EXTENSIONS = ["broken", ...PROVIDED].sort();

const OUTPUT = join(DIST, "extended");
/** A file of the extension `broken`. It is random, so the root filesystem has it uncompressed. */
export const RANDOM_FILE = join(OUTPUT, "random");

const BROKEN = {
  packages: ["coreutils"],
  files: ["/usr/bin/head", "/usr/bin/yes", { path: "/usr/share/random", from: "random" }],
  services: [
    // It fails, because its definition does not name the disk.
    { name: "reader", command: ["/usr/bin/head", "-c1", "/dev/vda"], user: "root" },
    { name: "flood", command: ["/usr/bin/yes", "y".repeat(2_000)] },
  ],
};

/** Builds the image, unless it is as new as the plain one. Returns its directory. */
export async function extendedImage(): Promise<string> {
  const { verity, version } = await builtManifest();
  const inputs = JSON.stringify([verity.rootHash, PROVIDED, BROKEN]);
  const record = join(OUTPUT, "inputs.json");
  if (await Deno.readTextFile(record).catch(() => "") === inputs) return OUTPUT;
  await Deno.mkdir(OUTPUT, { recursive: true });
  const random = new Uint8Array(1 << 18).map(() => Math.random() * 256);
  await Deno.writeFile(RANDOM_FILE, random);
  const own = join(OUTPUT, "broken.yaml");
  await Deno.writeTextFile(own, stringify(BROKEN));
  await run(Deno.execPath(), [
    ...["run", "-A", join(ROOT, "mkimage", "main.ts"), "image", "--fast"],
    ...["--tag", version, "--output", OUTPUT],
    ...[...PROVIDED, own].flatMap((name) => ["--extension", name]),
  ]);
  await Deno.writeTextFile(record, inputs);
  return OUTPUT;
}

/** Builds an image with one extension below `directory`. Returns the directory of the image. */
export async function imageWith(
  extension: string,
  directory: string,
  flags: readonly string[] = [],
): Promise<string> {
  const output = join(directory, "image");
  await run(Deno.execPath(), [
    ...["run", "-A", join(ROOT, "mkimage", "main.ts"), "image", "--fast"],
    ...["--output", output, "--extension", extension, ...flags],
  ]);
  return output;
}

/** Returns the names in `talosctl get extensions`. */
export async function listedExtensions(user: Talosctl): Promise<string[]> {
  const [, ...rows] = (await user.print(["get", "extensions"])).trim().split("\n");
  return rows.filter((row) => row !== "").map((row) => row.split(/ +/).at(-2)!);
}

/** Waits until the service of the extension iscsi-tools is healthy. */
export function untilIscsidRuns(user: Talosctl, vm: Vm): Promise<void> {
  const check = async () => assert.match(await user.print(["services"]), /ext-iscsid +Running +OK/);
  return until(check, EVENT_MS, vm, 2_000);
}

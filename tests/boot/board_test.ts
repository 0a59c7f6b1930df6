/**
 * Tests the image for the Raspberry Pi 4 on QEMU's U-Boot, which replaces the firmware of the board
 * and runs the same GRUB. The clock starts in 1970. All tests use the same machine.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { findBoard } from "$lib/board/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { U_BOOT } from "../image/_tiny_board.ts";
import { brokenInstaller, renamedInstaller } from "../support/altered_releases.ts";
import { arm64Image, arm64SkipReason } from "../support/arm64.ts";
import { declareTest } from "../support/boot_test_case.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, EVENT_MS } from "../support/node.ts";

const needs = { size: "long", unless: await arm64SkipReason() } as const;
const board = findBoard("rpi_4");

const all = new AsyncDisposableStack();
let directory: string;
let image: string;
let machine: DiskNode;
let startFiles: string[];

Deno.test.afterAll(() => all.disposeAsync());

/** Returns the content of the files with which the board starts. */
function readStartFiles(): Promise<string[]> {
  const names = [...Object.keys(board.firmware), "EFI/BOOT/BOOTAA64.EFI"];
  const place = `${machine.disk}@@1M`;
  const env = { MTOOLS_SKIP_CHECK: "1" };
  return Promise.all(names.map((name) => run("mtype", ["-i", place, `::/${name}`], { env })));
}

/** Upgrades, and returns the status when the console has shown `pattern` and the API answers. */
async function upgrade(tag: string, pattern: RegExp): Promise<Record<string, string>> {
  const { node, user } = machine;
  const from = await machine.consoleOffset();
  await user.print(["upgrade", "--wait=false", "--preserve", "--image", `${REPOSITORY}:${tag}`]);
  const { index } = await node.vm.until(pattern, BOOT_MS, from);
  await node.vm.until(BOOTED, BOOT_MS, from + index);
  await node.ready(EVENT_MS);
  return JSON.parse(await user.print(["get", "upgradestatus", "--output", "json"])).spec;
}

declareTest("a board without a clock starts its image with U-Boot, and is configured", async () => {
  directory = all.use(await tempDir()).path;
  image = await arm64Image();
  machine = all.use(
    await startDiskNode(directory, {
      image,
      board,
      firmware: { rom: U_BOOT },
      args: ["-rtc", "base=1970-01-01T00:00:00"],
      sizeBytes: 2 * 2 ** 30,
      kernelArguments: [],
    }),
  );
  await machine.node.ready(EVENT_MS);
  assert.match(await machine.node.vm.console(), /U-Boot 20.*Starting slot a.*clock to 1970-/s);
  assert.match(await machine.user.print(["get", "upgradestatus"]), / A +permanent/);
  startFiles = await readStartFiles();
}, { ...needs, startsMachine: true });

declareTest("a board falls back from a release whose kernel panics, and says so", async () => {
  const tag = "v0.6.2";
  machine.images[tag] = await brokenInstaller("panic", tag, join(directory, "bad"), image);
  const { state, slot, message } = await upgrade(tag, /Starting slot b.*Kernel panic/s);
  assert.deepEqual([state, slot], ["rolledBack", "A"]);
  assert.match(message!, /^v0\.6\.2 failed its trial: it did not come up/);
}, needs);

declareTest("an upgrade keeps the firmware, GRUB and the kernel arguments of a board", async () => {
  const tag = "v0.6.3";
  machine.images[tag] = await renamedInstaller(tag, join(directory, "good"), undefined, image);
  const { state, slot } = await upgrade(tag, /Starting slot b/);
  assert.deepEqual([state, slot], ["permanent", "B"]);
  const cmdline = await machine.user.print(["read", "/proc/cmdline"]);
  assert.deepEqual(cmdline.match(/(talos\.board|console)=\S+/g), [
    ...["talos.board=rpi_4", "console=tty0", "console=ttyS1,115200", "console=ttyAMA0"],
  ]);
  assert.ok((await readStartFiles()).every((text, i) => text === startFiles[i]));
}, needs);

declareTest("a board starts in maintenance mode after a reset of the whole disk", async () => {
  const { node, user } = machine;
  const from = await machine.consoleOffset();
  await user.print([
    "-n",
    machine.node.address,
    "reset",
    "--wait=false",
    "--graceful=false",
    "--reboot",
  ]);
  const restarted = /wiped \S*vda4\r?\n.*Starting slot [ab].*maintenance mode: talos\.config/s;
  await node.vm.until(restarted, BOOT_MS, from);
  assert.ok((await readStartFiles()).every((text, i) => text === startFiles[i]));
}, needs);

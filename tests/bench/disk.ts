/**
 * Measures installations and upgrades: the seconds from the request to the first response of the
 * API after the reboot, and the bytes written to disk. A machine with a CD is installed, rebooted,
 * and upgraded to the same image under another tag. The baseline is the reboot.
 *
 * ```sh
 * deno run -A tests/bench/disk.ts
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { renamedInstaller } from "../support/altered_releases.ts";
import { startCdNode } from "../support/cd_node.ts";
import { BOOTED } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { BOOT_MS, type Node, textOf, until } from "../support/node.ts";
import { print } from "./_process.ts";

const NEXT_TAG = "v0.6.2";
const CALL = { timeoutMs: 10_000 };

interface Cost {
  readonly seconds: number;
  readonly writtenBytes: number;
}

/** Returns the bytes written to all disks since QEMU started. */
async function writtenBytes({ vm }: Node): Promise<number> {
  const stats = await vm.monitor("query-blockstats") as { stats: { wr_bytes: number } }[];
  return stats.reduce((sum, { stats }) => sum + stats.wr_bytes, 0);
}

/** Requests a change that ends in a reboot, and waits until the API responds from `slot`. */
async function cost(node: Node, slot: "A" | "B", ask: () => Promise<unknown>): Promise<Cost> {
  const bootId = () => textOf(node.machine.read({ path: "/proc/sys/kernel/random/boot_id" }, CALL));
  const before = await bootId().catch(() => "");
  const written = await writtenBytes(node);
  const from = (await node.vm.console()).length;
  const began = performance.now();
  await ask();
  await until(
    async () => {
      assert.notEqual(await bootId(), before);
    },
    BOOT_MS,
    node.vm,
  );
  const seconds = Math.round((performance.now() - began) / 100) / 10;
  // The machine rejects other requests until the boot sequence is finished.
  await node.vm.until(BOOTED, BOOT_MS, from);
  await node.vm.until(new RegExp(`started from slot ${slot} of`), BOOT_MS, from);
  return { seconds, writtenBytes: await writtenBytes(node) - written };
}

const directory = await Deno.makeTempDir({ prefix: "bench-disk-" });
try {
  await using machine = await startCdNode(directory);
  const { node, user, tag, images } = machine;
  images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory, "next"));
  const installed = await cost(node, "A", async () => {
    await machine.configure();
    // Wait for the console, because the API also responds before the reboot.
    const { index } = await node.vm.until(/reboot requested by installation/, BOOT_MS);
    await node.vm.until(BOOTED, BOOT_MS, index);
  });
  print({ case: "installed", ...installed, installerBytes: images[tag]!.sizeBytes });
  const rebooted = await cost(node, "A", () => user.print(["reboot", "--wait=false"]));
  const upgraded = await cost(
    node,
    "B",
    () => user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`]),
  );
  print({
    case: "upgraded",
    ...upgraded,
    baseline: { name: "a bare reboot", ...rebooted },
    ratio: Math.round(upgraded.seconds / rebooted.seconds * 100) / 100,
    goalRatio: 3,
  });
} finally {
  await Deno.remove(directory, { recursive: true });
}

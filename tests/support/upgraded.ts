/** Upgrades the node of a test to the built image under another tag. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { renamedInstaller } from "./altered_releases.ts";
import { BOOTED, type DiskNode } from "./disk_node.ts";
import { REPOSITORY } from "./installers.ts";
import { BOOT_MS, UPGRADE_MS } from "./node.ts";

/**
 * Upgrades the node and waits until `tag` is permanent in `slot`. Returns the console output of the
 * upgrade. The installer is created in `directory`.
 */
export async function upgraded(
  machine: DiskNode,
  directory: string,
  { tag, slot, flags = [] }: {
    readonly tag: string;
    readonly slot: "A" | "B";
    readonly flags?: readonly string[];
  },
): Promise<string> {
  const { node, user, images } = machine;
  images[tag] = await renamedInstaller(tag, join(directory, tag), machine.secureBoot);
  const from = await machine.consoleOffset();
  await user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${tag}`, ...flags]);
  await node.vm.until(new RegExp(`slot ${slot} is healthy and now permanent`), UPGRADE_MS, from);
  await node.vm.until(BOOTED, BOOT_MS, from);
  await assertPermanent(machine, tag, slot);
  return (await node.vm.console()).slice(from);
}

/** Checks that the node runs the release `tag` from `slot`, and not on trial. */
export async function assertPermanent(
  { user }: DiskNode,
  tag: string,
  slot: "A" | "B",
): Promise<void> {
  const { spec } = JSON.parse(await user.print(["get", "upgradestatus", "--output", "json"]));
  assert.deepEqual([spec.version, spec.slot, spec.state], [tag, slot, "permanent"]);
}

/** Reports the node's kernel arguments, and whether its configuration can change them. */
import type { SlotEntry } from "$lib/bootloader/mod.ts";
import { argumentOrigins, splitArguments } from "$lib/cmdline/configured.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { KernelArgumentStatusSpec } from "$lib/resources/mod.ts";
import { hasSecureBoot } from "./slots.ts";

/** The kernel accepts 2,048 bytes, but GRUB and the kernel itself add arguments of their own. */
const SAFE_LENGTH = 1024;

/** @param entry the boot entry of the running slot, if the node has booted from its disk */
export function argumentStatus(
  { cmdline, platform }: {
    readonly cmdline: KernelCmdline;
    readonly platform: { readonly name: string };
  },
  entry: Pick<SlotEntry, "options"> | undefined,
  isSigned = hasSecureBoot,
): KernelArgumentStatusSpec {
  if (platform.name === "container") return { inherited: [], added: [], fixedBy: "container" };
  const running = splitArguments([`${cmdline}`]);
  if (isSigned()) return { inherited: running, added: [], fixedBy: "secureBoot" };
  if (!entry) return { inherited: running, added: [], fixedBy: "bootMedia" };
  // Unlike /proc/cmdline, in which GRUB escapes quotes, the entry has exactly what was installed.
  const installed = splitArguments(entry.options);
  const isLong = installed.join(" ").length > SAFE_LENGTH;
  const truncated = isLong && !running.includes(installed.at(-1)!);
  return { ...argumentOrigins(entry.options), ...truncated && { truncated } };
}

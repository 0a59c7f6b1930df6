/** Chooses the real node of a quick run in the same way as `deno task up`. */
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { chooseAccelerator } from "../../cmd/talosctl/cluster/accelerator.ts";
import { chooseProvisioner } from "../../cmd/talosctl/cluster/containers/choice.ts";
import { hostFault } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { CACHE, DIST, IMAGE_NAMES } from "../../mkimage/paths.ts";

export interface QuickNode {
  /** The suite whose quick file starts the node. */
  readonly suite: "boot" | "cluster";
  readonly usesKvm: boolean;
  readonly description: string;
}

/** Returns a machine with KVM, or else a container, or else an emulated machine. */
export async function chooseNode(): Promise<QuickNode> {
  const usesKvm = await bootsWithKvm();
  const { provisioner } = await chooseProvisioner({
    needsMachines: false,
    isEmulated: async () => !usesKvm,
    hostFault: hostFault({ kubernetes: false }),
  });
  if (provisioner === "container") return { suite: "cluster", usesKvm, description: "a container" };
  const description = usesKvm ? "a machine with KVM" : "an emulated machine";
  return { suite: "boot", usesKvm, description };
}

async function bootsWithKvm(): Promise<boolean> {
  const kernel = join(DIST, IMAGE_NAMES.vmlinuz);
  if (!await exists(kernel)) return false;
  // The check fails if QEMU is missing.
  const check = { arch: HOST_ARCH.name, kernel, cacheDirectory: CACHE };
  const choice = await chooseAccelerator(check).catch(() => undefined);
  return choice?.accelerator === "kvm";
}

/** Chooses between QEMU and containers for a user of `up` who has named no provisioner. */
import type { PatchOperation } from "$lib/config/mod.ts";

export interface ProvisionerChoice {
  readonly provisioner: "qemu" | "container";
  /** What to tell the user. */
  readonly note?: string;
}

export interface ChoiceFacts {
  /** Whether a flag asks for something that only a virtual machine has. */
  readonly needsMachines: boolean;
  /** Called only if the answer matters, because it boots a kernel. */
  readonly isEmulated: () => Promise<boolean>;
  /** What the host lacks for containers. */
  readonly hostFault: string | undefined;
}

/** Prefers machines, which run the whole system. Emulated ones take many times as long to start. */
export async function chooseProvisioner(facts: ChoiceFacts): Promise<ProvisionerChoice> {
  const { needsMachines, isEmulated, hostFault } = facts;
  if (needsMachines || !await isEmulated()) return { provisioner: "qemu" };
  if (hostFault === undefined) {
    return {
      provisioner: "container",
      note: "Using containers because hardware acceleration is unavailable. For emulated VMs, " +
        "use --provisioner qemu.",
    };
  }
  return {
    provisioner: "qemu",
    note: "Using slow, emulated VMs because hardware acceleration is unavailable. " +
      `Containers are not an option: ${hostFault}.`,
  };
}

/** The fields and documents of a configuration that are about disks or the kernel. */
const MACHINE_FIELDS = ["disks", "install", "kernel", "systemDiskEncryption", "udev", "volumes"];
const MACHINE_KINDS = /Volume|Kernel|Watchdog|Install/;

/** Returns whether a patch sets something that a container refuses or does not have. */
export function patchNeedsMachine(patch: readonly PatchOperation[]): boolean {
  return patch.some(({ op, path, value }) => {
    if (op === "remove" || op === "test") return false;
    const { kind, machine } = Object(
      path.split("/").filter(Boolean).reduceRight((inner, key) => ({ [key]: inner }), value ?? {}),
    );
    return MACHINE_KINDS.test(kind ?? "") || MACHINE_FIELDS.some((field) => machine?.[field]);
  });
}

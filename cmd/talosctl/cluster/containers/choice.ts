/** Chooses between QEMU and containers for a user of `up` who has named no provisioner. */

export interface ProvisionerChoice {
  readonly provisioner: "qemu" | "container";
  /** What to tell the user. */
  readonly note?: string;
}

export interface ChoiceFacts {
  readonly nodes: number;
  /** Whether a flag asks for something that only a virtual machine has. */
  readonly needsMachines: boolean;
  /** Called only if the answer matters, because it boots a kernel. */
  readonly isEmulated: () => Promise<boolean>;
  /** What the host lacks for containers. */
  readonly hostFault: string | undefined;
}

/** One node is a machine, which runs the whole system. Several emulated ones are too slow. */
export async function chooseProvisioner(facts: ChoiceFacts): Promise<ProvisionerChoice> {
  const { nodes, needsMachines, isEmulated, hostFault } = facts;
  if (nodes === 1 || needsMachines || !await isEmulated()) return { provisioner: "qemu" };
  if (hostFault === undefined) {
    return {
      provisioner: "container",
      note: "the nodes are containers, because this host has no hardware acceleration; " +
        "--provisioner qemu emulates machines instead, which takes much longer",
    };
  }
  return {
    provisioner: "qemu",
    note: "the machines are emulated, which is slow; --provisioner container is much faster, " +
      `but ${hostFault}`,
  };
}

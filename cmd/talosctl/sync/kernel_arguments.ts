/** Reads the kernel arguments of a node. */
import { splitArguments } from "$lib/cmdline/configured.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { KERNEL_ARGUMENTS, KernelArgumentStatus } from "$lib/resources/mod.ts";
import type { Client } from "../client/client.ts";
import { getSpec } from "../client/resources.ts";
import { unlessUnknown } from "./extensions.ts";
import { type ArgumentPlan, type NodeArguments, planArguments } from "./kernel_argument_plan.ts";

/** The plain command line, which every release serves. */
const CMDLINE = { namespace: "runtime", type: "KernelCmdlines.runtime.talos.dev" } as const;

/** Asks the only node of each client that `client` returns. */
export async function readKernelArguments(client: () => Client): Promise<NodeArguments> {
  const status = await unlessUnknown(getSpec(client(), KernelArgumentStatus, KERNEL_ARGUMENTS));
  if (status) {
    // The plan prints these, and a worker can send any text.
    const added = status.added.map((argument) => argument.replace(/\p{Cc}/gu, "?"));
    return { ...status, added };
  }
  const plain = await unlessUnknown(getSpec<{ cmdline: string }>(client(), CMDLINE, "cmdline"));
  return { inherited: splitArguments([plain?.cmdline ?? ""]), added: [], fixedBy: "oldRelease" };
}

/** Compares the arguments of a node with the configuration that it already has. */
export async function currentArgumentPlan(
  client: () => Client,
  config: MachineConfig,
): Promise<ArgumentPlan> {
  const kernel = await readKernelArguments(client);
  return planArguments({ kernel, running: config, wanted: config, isUpgraded: false });
}

/**
 * Keeps pods from what the platform offers the node: user data, which has the keys of the cluster,
 * and the host of a local virtual machine.
 */
import { isIP } from "node:net";
import { HOST_ALIAS, KernelCmdline } from "$lib/cmdline/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { Cloud, MetadataServer, PlatformFacts, PlatformIo } from "$lib/platform/mod.ts";
import type { Latest, ProcessLauncher } from "$lib/service/mod.ts";
import { loadRules, tableCommands } from "../settings/firewall.ts";
import type { Setting } from "../settings/setting.ts";
import type { SavedConfig } from "../config/store.ts";
import type { ProgramSpec } from "../process/program.ts";

const TABLE = "talos_metadata";
const REMOVAL = tableCommands(TABLE);
const RULES_FILE = "/system/run/metadata.nft";
const SKU_NUMBER = "/sys/class/dmi/id/product_sku";

function isAllowed({ machine }: MachineConfig): boolean {
  return machine.features?.podMetadataAccess ?? false;
}

/**
 * Returns the commands that replace the table. The node forwards the packets of pods, and sends its
 * own. The hook comes after NAT, so a Service that leads to a server is no way around it.
 */
function ruleset(servers: readonly MetadataServer[], table = TABLE): string {
  if (servers.length === 0) return tableCommands(table);
  const rules = servers.flatMap(({ address, port }) => {
    const to = `${address.includes(":") ? "ip6" : "ip"} daddr ${address}`;
    // The same address can be the name server and the time server.
    return port === undefined
      ? [`${to} tcp dport != 53 reject`, `${to} udp dport != { 53, 123 } reject`]
      : [`${to} tcp dport ${port} reject`];
  });
  const forward = [
    "type filter hook forward priority -10; policy accept;",
    // Azure's load balancers probe pods from such an address.
    "ct direction reply accept",
    ...rules,
  ];
  return tableCommands(table, { forward });
}

/** Keeps pods from the servers that have the user data. */
export function metadataFilterSetting(
  { cloud, facts, programs, log, file = RULES_FILE }: {
    readonly cloud: Pick<Cloud, "servers">;
    readonly facts: Latest<PlatformFacts>;
    readonly programs: ProcessLauncher<ProgramSpec>;
    readonly log: (line: string) => void;
    readonly file?: string;
  },
): Setting<string> {
  return {
    name: "metadataFilter",
    changes: [facts],
    plan: (config) =>
      ruleset(isAllowed(config) ? [] : [...cloud.servers, ...facts.value?.servers ?? []]),
    async apply(commands, previous = REMOVAL, signal) {
      if (commands === previous) return;
      await loadRules(programs, { commands, file }, signal);
      log(`pods ${commands === REMOVAL ? "can" : "cannot"} reach the metadata service`);
    },
  };
}

/** Returns the addresses that lead to the host's 127.0.0.1, if this is a local virtual machine. */
export function hostAliases(cmdline: KernelCmdline, skuFile = SKU_NUMBER): string[] {
  let sku = "";
  try {
    sku = Deno.readTextFileSync(skuFile);
  } catch {
    // Machines without SMBIOS have no such file.
  }
  return [cmdline, KernelCmdline.parse(sku.trim())].flatMap((one) => one.all(HOST_ALIAS))
    .filter((address) => isIP(address) !== 0);
}

/**
 * Keeps pods from the host of a local virtual machine. QEMU can't do this: it doesn't see which
 * packets come from pods, and it can only close the host's ports together with the internet.
 */
export function hostFilterSetting(
  { aliases, programs, log, file = "/system/run/host.nft" }: {
    readonly aliases: readonly string[];
    readonly programs: ProcessLauncher<ProgramSpec>;
    readonly log: (line: string) => void;
    readonly file?: string;
  },
): Setting<string> {
  return {
    name: "hostFilter",
    needsBoot: true,
    plan: () => ruleset(aliases.map((address) => ({ address })), "talos_host"),
    async apply(commands, previous, signal) {
      if (commands === previous) return;
      await loadRules(programs, { commands, file }, signal);
      log("pods cannot reach the host of this virtual machine");
    },
  };
}

/** Erases user data that no filter can hide, once STATE has the configuration. */
export function userDataSetting(
  { cloud, io, saved }: {
    readonly cloud: Pick<Cloud, "eraseUserData">;
    readonly io: (signal: AbortSignal) => PlatformIo;
    readonly saved: Pick<SavedConfig, "read">;
  },
): Setting<boolean> {
  return {
    name: "userData",
    needsBoot: true,
    plan: isAllowed,
    async apply(isKept, _previous, signal) {
      if (isKept || !cloud.eraseUserData) return;
      if (await saved.read()) return await cloud.eraseUserData(io(signal));
      throw new Error("Cannot hide the user data from pods: the configuration has not been saved");
    },
  };
}

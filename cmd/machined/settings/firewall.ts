/** The packet filters of a node. Each is one table of nftables. */
import { dirname } from "node:path/posix";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { networkOf, parseCidr, parseHostCidr } from "$lib/codec/mod.ts";
import { firewallOf, type MachineConfig } from "$lib/config/mod.ts";
import { NETWORK_RESET_ARGUMENT } from "$lib/daemon/mod.ts";
import type { Latest, ProcessLauncher } from "$lib/service/mod.ts";
import { type ProgramSpec, runProgram } from "../process/program.ts";
import { apiServerIps, clusterNetwork, localApiPort } from "../config/cluster_network.ts";
import {
  FIREWALL_SETS,
  firewallChains,
  hasFlannelTunnel,
  type NodeNetwork,
} from "./firewall_ruleset.ts";
import type { Setting } from "./setting.ts";

const TABLE = "talos";
const REMOVAL = tableCommands(TABLE);
/** Time limit for nft. It is long, because the first call loads kernel modules. */
const NFT_MS = 60_000;

/** Returns the commands that replace a table in one transaction. Without chains they remove it. */
export function tableCommands(
  name: string,
  chains?: Record<string, readonly string[]>,
  sets: Readonly<Record<string, string>> = {},
): string {
  const table = `table inet ${name}`;
  // Deleting a table that does not exist is an error, so it is added first.
  const removal = `add ${table}\ndelete ${table}\n`;
  if (!chains) return removal;
  const body = Object.entries(chains)
    .map(([chain, lines]) => `  chain ${chain} {\n    ${lines.join("\n    ")}\n  }\n`);
  const declared = Object.entries(sets).map(([set, options]) => `  set ${set} { ${options} }\n`);
  return `${removal}${table} {\n${declared.join("")}${body.join("")}}\n`;
}

/** Writes commands to a file and runs nft(8), which keeps the present rules if it fails. */
export async function loadRules(
  programs: ProcessLauncher<ProgramSpec>,
  { commands, file }: { readonly commands: string; readonly file: string },
  signal: AbortSignal,
): Promise<void> {
  await Deno.mkdir(dirname(file), { recursive: true });
  await Deno.writeTextFile(file, commands);
  const limit = AbortSignal.any([signal, AbortSignal.timeout(NFT_MS)]);
  await runProgram(programs, { path: "/usr/sbin/nft", args: ["-f", file] }, limit);
}

/** @param links the names of the links that exist */
function nodeNetwork(config: MachineConfig, links: readonly string[]): NodeNetwork {
  const cluster = clusterNetwork(config);
  const namesOf = (kind: "bridge" | "wireguard") =>
    (config.machine.network?.interfaces ?? []).filter((one) => one[kind] && !one.ignore)
      // nftables cannot quote the other names.
      .map((one) => one.interface).filter((name) => /^[^"\\*\s]{1,15}$/.test(name));
  return {
    pods: cluster.podSubnets.map(parseCidr).map(networkOf),
    services: cluster.serviceSubnets.map(parseCidr).map(networkOf),
    apiServer: {
      addresses: apiServerIps(cluster).map(parseHostCidr),
      port: localApiPort(config),
    },
    bridges: namesOf("bridge"),
    tunnels: namesOf("wireguard"),
    // The file of a worker often does not name the pod network.
    hasFlannel: hasFlannelTunnel(links),
  };
}

/** The setting `machine.network.firewall`. */
export function firewallSetting(
  { cmdline, programs, isLoaded, network, file = "/system/run/firewall.nft" }: {
    readonly cmdline: KernelCmdline;
    readonly programs: ProcessLauncher<ProgramSpec>;
    /** Set after the first attempt, also a failed one: the API is needed to correct the rules. */
    readonly isLoaded: Latest<true>;
    readonly network: Latest<{ readonly links: object }>;
    readonly file?: string;
  },
): Setting<string> {
  return {
    name: "firewall",
    changes: [network],
    plan(config) {
      const firewall = firewallOf(config.machine);
      if (!firewall || cmdline.has(NETWORK_RESET_ARGUMENT)) return REMOVAL;
      const node = nodeNetwork(config, Object.keys(network.value?.links ?? {}));
      return tableCommands(TABLE, firewallChains(firewall, node), FIREWALL_SETS);
    },
    async apply(commands, previous = REMOVAL, signal) {
      try {
        if (commands !== previous) await loadRules(programs, { commands, file }, signal);
      } finally {
        if (!isLoaded.value) isLoaded.set(true);
      }
    },
  };
}

/**
 * Keeps pods and neighbors from 127.0.0.0/8 on every node. The kernel stops doing that when portmap
 * or kube-proxy sets `route_localnet` (CVE-2020-8558).
 */
export function loopbackSetting(
  { programs, file = "/system/run/loopback.nft" }: {
    readonly programs: ProcessLauncher<ProgramSpec>;
    readonly file?: string;
  },
): Setting<string> {
  // The hook comes before NAT, so the answers of a host port still have the address of the bridge.
  const prerouting = [
    "type filter hook prerouting priority -300; policy accept;",
    ...["saddr", "daddr"].map((field) => `ip ${field} 127.0.0.0/8 iifname != "lo" drop`),
  ];
  return {
    name: "loopback",
    needsBoot: true,
    plan: () => tableCommands("talos_loopback", { prerouting }),
    apply: (commands, _previous, signal) => loadRules(programs, { commands, file }, signal),
  };
}

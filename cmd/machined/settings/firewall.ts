/** The setting `machine.network.firewall`: one table of nftables. */
import { dirname } from "node:path/posix";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { type IpPrefix, networkOf, parseCidr } from "$lib/codec/mod.ts";
import { type Firewall, firewallOf, type FirewallRule } from "$lib/config/mod.ts";
import { NETWORK_RESET_ARGUMENT } from "$lib/daemon/mod.ts";
import type { Latest, ProcessLauncher } from "$lib/service/mod.ts";
import { type ProgramSpec, runProgram } from "../process/program.ts";
import { clusterNetwork } from "../config/cluster_network.ts";
import type { Setting } from "./setting.ts";

const TABLE = "table inet talos";
/** Deleting a table that does not exist is an error, so it is added first. */
const REMOVAL = `add ${TABLE}\ndelete ${TABLE}\n`;
const RULES_FILE = "/system/run/firewall.nft";
/** The first call loads kernel modules. */
const NFT_MS = 60_000;

/** Without these, a machine loses its addresses or its IPv6 neighbors. */
const ALWAYS = [
  "icmpv6 type { nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, mld-listener-query }",
  "meta nfproto ipv4 udp sport 67 udp dport 68",
  "ip6 saddr fe80::/10 udp dport 546",
].map((match) => `${match} accept`);

const FAMILIES = [["ip", "ipv4"], ["ip6", "ipv6"]] as const;

/** Returns the networks of one family as a set of nftables, or undefined if there are none. */
function setOf(networks: readonly IpPrefix[], header: "ip" | "ip6"): string | undefined {
  const own = networks.filter(({ address }) => address.includes(":") === (header === "ip6"));
  if (own.length === 0) return undefined;
  return `{ ${own.map(({ address, prefix }) => `${address}/${prefix}`).join(", ")} }`;
}

function ruleLines({ protocol, ports, subnets, except }: FirewallRule, blocks: boolean): string[] {
  const ranges = ports.map(([first, last]) => first === last ? first : `${first}-${last}`);
  const match = protocol.startsWith("icmp")
    ? `meta l4proto ${protocol === "icmp" ? 1 : 58}`
    : `${protocol} dport { ${ranges.join(", ")} }`;
  return FAMILIES.flatMap(([header, family]) => {
    const [inside, outside] = [setOf(subnets, header), setOf(except, header)];
    const source = `${header} saddr`;
    if (!inside) return blocks ? [] : [`meta nfproto ${family} ${match} drop`];
    if (blocks) {
      return [`${source} ${inside} ${outside ? `${source} != ${outside} ` : ""}${match} accept`];
    }
    const refused = [`!= ${inside}`, ...outside ? [outside] : []];
    return refused.map((set) => `${source} ${set} ${match} drop`);
  });
}

/**
 * Returns the commands that replace the table in one transaction.
 *
 * @param cluster the networks of pods and services
 */
export function ruleset({ blocks, rules }: Firewall, cluster: readonly IpPrefix[]): string {
  const inCluster = (line: (header: string, set: string) => string) =>
    FAMILIES.flatMap(([header]) => {
      const set = setOf(cluster, header);
      return set ? [line(header, set)] : [];
    });
  const chains = {
    rules: [...ALWAYS, ...rules.flatMap((rule) => ruleLines(rule, blocks))],
    input: [
      `type filter hook input priority -140; policy ${blocks ? "drop" : "accept"};`,
      'iifname "lo" accept',
      ...blocks
        ? [
          "ct state established,related accept",
          "ct state invalid drop",
          "icmp type { timestamp-request, timestamp-reply, address-mask-request, " +
          "address-mask-reply } drop",
          "meta l4proto 1 limit rate 5/second accept",
          "meta l4proto 58 limit rate 5/second accept",
          // A service can lead to this machine, as that of the API server does.
          ...inCluster((ip, set) => `${ip} saddr ${set} ct original ${ip} daddr ${set} accept`),
        ]
        // The local port of an outgoing connection can be one that has a rule.
        : ["ct direction reply accept"],
      "jump rules",
    ],
    // Node ports and host ports are translated at priority -100, and never reach `input`.
    prerouting: [
      "type filter hook prerouting priority -110; policy accept;",
      'iifname "lo" accept',
      "ct state != new accept",
      "fib daddr type != local accept",
      ...inCluster((ip, set) => `${ip} daddr ${set} accept`),
      "jump rules",
      ...blocks ? ["meta l4proto { 6, 17 } drop"] : [],
    ],
  };
  const body = Object.entries(chains)
    .map(([name, lines]) => `  chain ${name} {\n    ${lines.join("\n    ")}\n  }\n`);
  return `${REMOVAL}${TABLE} {\n${body.join("")}}\n`;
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

/** Keeps the table as the configuration says. */
export function firewallSetting(
  { cmdline, programs, isLoaded, file = RULES_FILE }: {
    readonly cmdline: KernelCmdline;
    readonly programs: ProcessLauncher<ProgramSpec>;
    /** Set after the first attempt, also a failed one: the API is needed to correct the rules. */
    readonly isLoaded: Latest<true>;
    readonly file?: string;
  },
): Setting<string> {
  return {
    name: "firewall",
    plan(config) {
      const firewall = firewallOf(config.machine);
      if (!firewall || cmdline.has(NETWORK_RESET_ARGUMENT)) return REMOVAL;
      const { podSubnets, serviceSubnets } = clusterNetwork(config);
      return ruleset(firewall, [...podSubnets, ...serviceSubnets].map(parseCidr).map(networkOf));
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

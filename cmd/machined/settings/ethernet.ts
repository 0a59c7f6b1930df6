/** The setting `machine.network.ethernet`. */
import { isDeepStrictEqual } from "node:util";
import { NetlinkSocket } from "$ffi/netlink.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { type CardGroup, EthtoolClient, NetlinkClient } from "$lib/codec/mod.ts";
import { type LinkFacts, type MachineConfig, selectDevices } from "$lib/config/mod.ts";
import { NETWORK_RESET_ARGUMENT } from "$lib/daemon/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import type { CardPlan, EthernetCards, Ethtool } from "./ethernet_cards.ts";
import type { Setting } from "./setting.ts";

type Link = LinkFacts & { readonly index: number };

interface EthernetDeps {
  readonly cards: EthernetCards;
  readonly cmdline: Pick<KernelCmdline, "has">;
  /** Changes when a card appears. */
  readonly network: Latest<unknown>;
  /** Empty until networkd has reported. */
  readonly links: () => readonly Link[];
}

interface EthernetPlan {
  readonly groups: readonly CardPlan[];
  /** The configured names that no card has. */
  readonly missing: readonly string[];
}

/** Returns access to the cards. It has a socket only during a request. */
export function kernelEthtool(
  open = () => new NetlinkSocket("GENERIC", { extendedAck: true }),
): Ethtool {
  async function withClient<T>(use: (client: EthtoolClient) => Promise<T>): Promise<T> {
    using socket = open();
    return await use(new EthtoolClient(new NetlinkClient(socket)));
  }
  return {
    read: (index, group) => withClient((client) => client.read(index, group)),
    write: (index, group, values) => withClient((client) => client.write(index, group, values)),
  };
}

/** Sets offloads, rings, channels and wake on LAN. A removed value returns to what it was. */
export function ethernetSetting(deps: EthernetDeps): Setting<EthernetPlan> {
  const { cards, cmdline, links } = deps;
  const plan = (config: MachineConfig): EthernetPlan =>
    cmdline.has(NETWORK_RESET_ARGUMENT) ? { groups: [], missing: [] } : planCards(config, links());
  return {
    name: "ethernet",
    changes: [deps.network],
    plan,
    async apply({ groups, missing }) {
      await cards.restoreOthers(groups);
      return [...missing.map(missingCard), ...await problemsIn(groups, (one) => cards.apply(one))];
    },
    async predict(next, running) {
      const { groups, missing } = plan(next);
      const interfaces = (config?: MachineConfig) => config?.machine.network?.interfaces;
      // Otherwise the same change may create the interface.
      const staysMissing = running && isDeepStrictEqual(interfaces(next), interfaces(running));
      const refused = await problemsIn(groups, (one) => cards.check(one).catch(() => []));
      return staysMissing ? [...missing.map(missingCard), ...refused] : refused;
    },
  };
}

function planCards({ machine }: MachineConfig, links: readonly Link[]): EthernetPlan {
  const { ethernet = {}, linkAliases } = machine.network ?? {};
  // If two names mean the same card, the later one counts.
  const groups = new Map<string, CardPlan>();
  const missing: string[] = [];
  for (const [name, settings] of links.length > 0 ? Object.entries(ethernet) : []) {
    const [device] = selectDevices([{ interface: name, mtu: 0 }], links, linkAliases).devices;
    const index = links.find((link) => link.name === device?.interface)?.index;
    if (index === undefined) {
      missing.push(name);
      continue;
    }
    const add = (group: CardGroup, values: CardPlan["values"] | undefined) => {
      if (values) groups.set(`${index} ${group}`, { name, index, group, values });
    };
    add("features", settings.features);
    add("channels", settings.channels);
    add("rings", settings.rings);
    const modes = settings.wakeOnLan?.map((mode) => [mode, true] as const);
    add("wakeOnLan", modes && Object.fromEntries(modes));
  }
  return { groups: [...groups.values()], missing };
}

async function problemsIn(
  groups: readonly CardPlan[],
  faultsOf: (plan: CardPlan) => Promise<readonly string[]>,
): Promise<Problem[]> {
  const problems: Problem[] = [];
  for (const plan of groups) {
    const { name, group } = plan;
    const faults = await faultsOf(plan);
    if (faults.length === 0) continue;
    problems.push({
      code: "config.ethernetRefused",
      subject: `${name}.${group}`,
      detail: `${name} ${group}: ${faults.join("; ")}`,
      field: ["machine", "network", "ethernet", name, group],
    });
  }
  return problems;
}

function missingCard(name: string): Problem {
  return {
    code: "config.ethernetRefused",
    subject: name,
    detail: `this machine has no interface named ${name}`,
    field: ["machine", "network", "ethernet", name],
  };
}

import { isDeepStrictEqual } from "node:util";
import {
  type BondOption,
  type BondOptions,
  IFF,
  type Link,
  type NewLink,
  rejectedBondOptions,
} from "$lib/codec/mod.ts";
import { bondMembers, ignoredLinks } from "./interface_plan.ts";
import type { Change } from "./reconcile.ts";
import { type InterfaceConfig, isAdapter } from "./interface_config.ts";
import type { Settings } from "./settings.ts";

/** Alias of all links that networkd creates, so that later runs can remove them. */
export const LINK_ALIAS = "networkd";

const MAX_VLAN_ID = 4094;

/**
 * Returns the changes to the virtual links so that they match the settings. Removes other links
 * created by networkd. `made` holds the options that this process used for each link, since the
 * kernel rounds some of them.
 */
export function virtualChanges(
  settings: Settings,
  links: readonly Link[],
  made: ReadonlyMap<string, string>,
): { readonly changes: readonly Change[]; readonly faults: readonly string[] } {
  const faults: string[] = [];
  const ignored = ignoredLinks(settings);
  const byName = new Map(links.map((link) => [link.name, link]));
  const wanted = settings.network.interfaces.filter((config) =>
    config.virtual && !ignored.has(config.interface) &&
    !(config.virtual.kind === "vlan" && ignored.has(config.virtual.parent))
  );
  const kept = new Set(wanted.map((config) => config.interface));
  const members = bondMembers(settings);
  // A bond takes the hardware address of its first member, and DHCP servers assign addresses by it.
  const order = [...members.keys()];
  const own = wanted.flatMap((config) => changesOfLink(config, byName, made, faults));
  // If a bond or bridge is replaced, its members join the new one in a later round.
  const replaced = own.flatMap((change) => change.type === "removeLink" ? [change.link.name] : []);
  const changes = [
    ...links.filter(({ name, alias }) => alias === LINK_ALIAS && !kept.has(name)).map(removal),
    ...own,
    ...links.filter(({ name }) => !ignored.has(name) && !replaced.includes(members.get(name) ?? ""))
      .toSorted((a, b) => order.indexOf(a.name) - order.indexOf(b.name))
      .flatMap((link) => memberChanges(link, members, kept, byName)),
  ];
  return { changes, faults };
}

/**
 * Returns the indexes of the links that the kernel removes or sets down because of these changes:
 * the removed ones with their VLANs, and members that leave a bond. They can be configured
 * afterwards.
 */
export function interruptedLinks(changes: readonly Change[], links: readonly Link[]): Set<number> {
  const removed = new Set(
    changes.flatMap((change) => change.type === "removeLink" ? [change.link.index] : []),
  );
  const leaving = changes.flatMap((change) =>
    change.type === "link" && change.link.master === 0 ? [change.link.index] : []
  );
  const dependent = links.filter(({ master, vlan }) =>
    removed.has(master ?? 0) || removed.has(vlan?.parent ?? 0)
  );
  return new Set([...removed, ...leaving, ...dependent.map(({ index }) => index)]);
}

/**
 * Returns the change to try if the kernel refuses to create a bond: the same bond with its mode
 * only. The members have no addresses of their own, so the machine could not be reached without the
 * bond.
 */
export function fallbackOf(change: Change): Change & { type: "addLink" } | undefined {
  if (change.type !== "addLink" || change.link.kind !== "bond") return undefined;
  const { mode } = change.link.bond;
  const bond = { ...(mode === undefined ? {} : { mode }), miimon: MONITOR_MS };
  return { type: "addLink", link: { ...change.link, bond } };
}

function removal({ index, name }: Link): Change {
  return { type: "removeLink", link: { index, name } };
}

function changesOfLink(
  config: InterfaceConfig,
  byName: ReadonlyMap<string, Link>,
  made: ReadonlyMap<string, string>,
  faults: string[],
): Change[] {
  const plain = newLink(config, byName, faults);
  if (!plain) return [];
  const link = config.mac === undefined ? plain : { ...plain, mac: config.mac };
  const held = byName.get(link.name);
  if (!held) return [{ type: "addLink", link }];
  if (held.alias !== LINK_ALIAS && held.kind !== link.kind) {
    faults.push(
      `Cannot create ${link.kind} ${link.name}: an interface with this name already exists`,
    );
    return [];
  }
  const former = made.get(link.name);
  // A hardware address that is no longer configured can only be removed by replacing the link.
  const hasMac = link.mac ? held.mac === link.mac : !(JSON.parse(former ?? "{}") as NewLink).mac;
  const same = former === JSON.stringify(link) || (hasMac && hasSameOptions(held, link));
  if (held.kind !== link.kind || !same) return [removal(held)];
  const { index } = held;
  const mac = bridgeMac(config, byName) ?? held.mac;
  return [
    ...held.alias === LINK_ALIAS ? [] : [{ index, alias: LINK_ALIAS }],
    ...mac === held.mac ? [] : [{ index, mac }],
  ].map((link) => ({ type: "link", link }));
}

/**
 * Returns the hardware address for a bridge: that of its first port. By default a bridge takes the
 * lowest address of its ports, so each new pod could change it, and with it the DHCP lease.
 */
function bridgeMac({ virtual, mac }: InterfaceConfig, byName: ReadonlyMap<string, Link>) {
  if (virtual?.kind !== "bridge" || mac !== undefined) return undefined;
  return virtual.members.map((name) => byName.get(name)?.mac).find(Boolean);
}

/** How often a bond checks its members. */
const MONITOR_MS = 100;
/** The bond modes in which the kernel monitors the members by default. */
const MONITORED_MODES = ["802.3ad", "balance-tlb", "balance-alb"];

/** Whether a bond with these options notices a failed member. */
function isMonitored({ mode, miimon, arpInterval }: BondOptions): boolean {
  return miimon !== undefined || Boolean(arpInterval) || MONITORED_MODES.includes(String(mode));
}

/** Returns the link to create, or undefined if it is invalid or its parent does not exist yet. */
function newLink(
  { interface: name, virtual }: InterfaceConfig,
  byName: ReadonlyMap<string, Link>,
  faults: string[],
): NewLink | undefined {
  switch (virtual?.kind) {
    case "dummy":
    case "wireguard":
      return { name, kind: virtual.kind };
    case "bridge":
      return { name, kind: "bridge", bridge: virtual.options };
    case "bond": {
      const primary = virtual.primary === undefined ? undefined : byName.get(virtual.primary);
      const given: BondOptions = {
        ...virtual.options,
        ...(primary ? { primary: primary.index } : {}),
      };
      const rejected = rejectedBondOptions(given);
      for (const [option, reason] of rejected) {
        if (given[option] !== 0) faults.push(`${name}: bond.${option} is ignored: ${reason}`);
      }
      const options: BondOptions = Object.fromEntries(
        Object.entries(given).filter(([option]) => !rejected.has(option as BondOption)),
      );
      const bond = { ...(isMonitored(options) ? {} : { miimon: MONITOR_MS }), ...options };
      return { name, kind: "bond", bond };
    }
    case "vlan": {
      if (virtual.id < 1 || virtual.id > MAX_VLAN_ID) {
        faults.push(`Cannot create VLAN ${name}: the ID must be between 1 and ${MAX_VLAN_ID}`);
        return undefined;
      }
      const parent = byName.get(virtual.parent)?.index;
      return parent === undefined
        ? undefined
        : { name, kind: "vlan", vlan: { parent, id: virtual.id } };
    }
  }
}

function hasSameOptions(held: Link, link: NewLink): boolean {
  switch (link.kind) {
    case "vlan":
      return held.vlan?.parent === link.vlan.parent && held.vlan.id === link.vlan.id;
    case "bridge":
      return isDeepStrictEqual(held.bridge, link.bridge);
    case "bond":
      return Object.entries(link.bond).every(([option, value]) =>
        held.bond?.[option as BondOption] === reported(option, value, held.bond?.miimon)
      );
    default:
      return true;
  }
}

const DELAYS = ["updelay", "downdelay", "peerNotifyDelay"];

/**
 * Returns how the kernel reports an option of a bond: delays as multiples of `miimon`, rounded
 * down, and hardware addresses in lower case.
 */
function reported(
  option: string,
  value: string | number | undefined,
  miimon: string | number | undefined,
): string | number | undefined {
  if (typeof value === "string") return value.toLowerCase();
  if (value === undefined || !DELAYS.includes(option)) return value;
  return value - value % (Number(miimon) || 1);
}

/**
 * Adds links to bridges, and to bonds while they are down. Removes those that are no longer listed.
 */
function memberChanges(
  link: Link,
  members: ReadonlyMap<string, string>,
  kept: ReadonlySet<string>,
  byName: ReadonlyMap<string, Link>,
): Change[] {
  const master = byName.get(members.get(link.name) ?? "");
  if (master?.kind === "bond" || master?.kind === "bridge") {
    if (link.master === master.index) return [];
    const { index } = link;
    const down: Change = { type: "link", link: { index, up: false } };
    const join: Change = { type: "link", link: { index, master: master.index } };
    return (link.flags & IFF.UP) === 0 || master.kind === "bridge" ? [join] : [down, join];
  }
  const held = [...byName.values()].find(({ index }) => index === link.master);
  // Pods and virtual machines add their own ports to a bridge.
  const isOurs = held?.kind === "bond" || isAdapter(link) || link.alias === LINK_ALIAS;
  const leaves = isOurs && held?.alias === LINK_ALIAS && kept.has(held.name);
  return leaves ? [{ type: "link", link: { index: link.index, master: 0 } }] : [];
}

/** Finds the interfaces that selectors, aliases and names such as `enp1s0` describe. */
import { matchesGlob, matchesLink } from "$lib/cel/mod.ts";
import { ARPHRD } from "$lib/codec/mod.ts";
import type { MachineSection } from "./schema/document.ts";

type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];
type Alias = NonNullable<NonNullable<MachineSection["network"]>["linkAliases"]>[number];
type Selector = NonNullable<Device["deviceSelector"]>;

/** What a selector can ask about an interface. Texts are empty or absent if unknown. */
export interface LinkFacts {
  readonly name: string;
  /** Type of a virtual interface, such as `veth`. */
  readonly kind?: string;
  readonly hardwareAddr: string;
  readonly permanentAddr?: string;
  readonly driver?: string;
  readonly busPath?: string;
  readonly pciID?: string;
  readonly altNames?: readonly string[];
}

/** The kinds of link pairs that connect a pod or a container to its host. */
export const POD_LINK_KINDS: readonly string[] = ["netkit", "veth"];

/** Returns whether an interface is hardware, or the link that a container has in its place. */
export function isPhysical({ name, kind }: Pick<LinkFacts, "name" | "kind">): boolean {
  return kind ? POD_LINK_KINDS.includes(kind) && /^(en|eth)/.test(name) : name !== "lo";
}

/** Returns a selector in one line, such as `{driver: igb}`. */
export function selectorText(selector: Selector): string {
  return `{${Object.entries(selector).map((field) => field.join(": ")).join(", ")}}`;
}

/**
 * Replaces selectors and the other names of cards by the names in the kernel. An entry is repeated
 * for each interface that it selects, and left out if there is none. `unmatched` has the selectors
 * and aliases that select nothing.
 */
export function selectDevices(
  devices: readonly Device[],
  links: readonly LinkFacts[],
  aliases: readonly Alias[] = [],
): { readonly devices: Device[]; readonly unmatched: string[] } {
  const unmatched = new Set<string>();
  const selected = (selector: Selector) => {
    const names = links.filter((link) => matches(selector, link)).map(({ name }) => name);
    if (names.length === 0) unmatched.add(selectorText(selector));
    return names;
  };
  const aliased = aliasedCards(aliases, links);
  const resolved = (name: string): string[] => {
    const alias = aliased.get(name);
    if (!alias) return [kernelName(name, links)];
    if (alias.cards.length === 1) return alias.cards;
    const several = alias.cards.length > 1 ? ` matches ${alias.cards.join(" and ")}` : "";
    unmatched.add(`${name} {${alias.match.trim().replace(/\s+/g, " ")}${several}}`);
    return [];
  };
  const named = devices.flatMap(({ deviceSelector, ...device }): Device[] => {
    const { interface: given, bond, bridge, vlans } = device;
    const members = [
      ...(bond ?? bridge)?.interfaces.flatMap(resolved) ?? [],
      ...bond?.deviceSelectors?.flatMap(selected) ?? [],
    ];
    const interfaces = [...new Set(members)];
    const [primary] = bond?.primary ? resolved(bond.primary) : [];
    return (deviceSelector ? selected(deviceSelector) : resolved(given)).map((name) => ({
      ...device,
      interface: name,
      ...bond && { bond: { ...bond, interfaces, ...primary && { primary } } },
      ...bridge && { bridge: { ...bridge, interfaces } },
      ...vlans &&
        { vlans: vlans.map((vlan) => ({ ...vlan, name: vlanName(vlan, given, name, links) })) },
    }));
  });
  return { devices: named, unmatched: [...unmatched] };
}

/** The kernel refuses longer names of interfaces (`IFNAMSIZ`). */
export const MAX_NAME_LENGTH = 15;

/**
 * Returns the name of a VLAN. Other entries refer to a VLAN by the name that the file has for its
 * parent. If that is too long, another name of the parent is used.
 */
function vlanName(
  vlan: { name?: string; vlanId: number },
  given: string,
  parent: string,
  links: readonly LinkFacts[],
): string {
  const numbered = links.find(({ name }) => name === parent)?.altNames?.find(isNumberedName);
  const names = [given, parent, numbered].filter(Boolean).map((name) => `${name}.${vlan.vlanId}`);
  const fitting = names.find(({ length }) => length <= MAX_NAME_LENGTH);
  return vlan.name || fitting || `${parent}.${vlan.vlanId}`;
}

/** Returns whether a name is one that the kernel gives a new card, such as `eth0`. */
export function isNumberedName(name: string): boolean {
  return /^eth\d+$/.test(name);
}

/** Returns the name in the kernel for one such as `enp1s0`. Leaves all others unchanged. */
export function kernelName(name: string, links: readonly LinkFacts[]): string {
  if (links.some((link) => link.name === name)) return name;
  // Whether a name ends with the port depends on the version of the driver.
  const withoutPort = (text: string) => text.replace(/np\d+$/, "");
  for (const form of [String, withoutPort]) {
    const [card, other] = links.filter((link) =>
      [link.name, ...link.altNames ?? []].map(form).includes(form(name))
    );
    if (card && !other) return card.name;
  }
  return name;
}

/** Returns the condition of each alias, and the cards that it matches. */
function aliasedCards(aliases: readonly Alias[], links: readonly LinkFacts[]) {
  const addressOf = (link: LinkFacts) => link.permanentAddr || link.hardwareAddr;
  const all = links.filter(isPhysical).toSorted((a, b) => addressOf(a) < addressOf(b) ? -1 : 1);
  return new Map(aliases.flatMap(({ name, match }): [string, AliasedCards][] => {
    const cards = all.filter((link) => satisfies(link, match)).map((link) => link.name);
    if (!name.includes("%d")) return [[name, { match, cards }]];
    return cards.map((card, i) => [name.replace("%d", `${i}`), { match, cards: [card] }]);
  }));
}

type AliasedCards = Pick<Alias, "match"> & { readonly cards: string[] };

function satisfies(link: LinkFacts, match: string): boolean {
  const [vendor, product] = link.pciID?.toLowerCase().split(":").map((id) => `0x${id}`) ?? [];
  try {
    return matchesLink(match, {
      type: ARPHRD.ETHER,
      hardware_addr: link.hardwareAddr,
      permanent_addr: link.permanentAddr,
      driver: link.driver,
      bus_path: link.busPath,
      pciid: link.pciID,
      vendor_id: vendor,
      product_id: product,
      alt_names: link.altNames,
    });
  } catch {
    // Such as an index beyond the list of this card. An alias without a card is reported.
    return false;
  }
}

const TEXT_FIELDS = ["hardwareAddr", "permanentAddr", "pciID", "driver", "busPath"] as const;

/** Returns whether a selector asks for nothing. It then selects nothing. */
export function isEmptySelector(selector: Selector): boolean {
  return selector.physical === undefined && TEXT_FIELDS.every((field) => !selector[field]);
}

function matches(selector: Selector, link: LinkFacts): boolean {
  // Bonds, VLANs and bridges have the hardware address of an adapter, too. A VLAN is never
  // selected, because it could get a VLAN of its own in each pass.
  if (isPhysical(link) !== (selector.physical ?? true) || link.kind === "vlan") return false;
  return link.name !== "lo" && !isEmptySelector(selector) &&
    TEXT_FIELDS.every((field) => {
      const pattern = selector[field]?.toLowerCase();
      const value = link[field]?.toLowerCase();
      return !pattern || Boolean(value) && matchesGlob(pattern, value!);
    });
}

/** Finds the interfaces that `deviceSelector` and `bond.deviceSelectors` describe. */
import type { MachineSection } from "./schema/document.ts";

type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];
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
}

/** Returns whether an interface is hardware, or the end of a veth pair that a container has for it. */
export function isPhysical({ name, kind }: Pick<LinkFacts, "name" | "kind">): boolean {
  return kind ? kind === "veth" && /^(en|eth)/.test(name) : name !== "lo";
}

/** Returns a selector in one line, such as `{driver: igb}`. */
export function selectorText(selector: Selector): string {
  return `{${Object.entries(selector).map((field) => field.join(": ")).join(", ")}}`;
}

/**
 * Replaces selectors by names. An entry is repeated for each interface that it selects, and left
 * out if there is none. `unmatched` has the selectors that select nothing.
 */
export function selectDevices(
  devices: readonly Device[],
  links: readonly LinkFacts[],
): { readonly devices: Device[]; readonly unmatched: string[] } {
  const unmatched: string[] = [];
  const namesOf = (selector: Selector) => {
    const names = links.filter((link) => matches(selector, link)).map(({ name }) => name);
    if (names.length === 0) unmatched.push(selectorText(selector));
    return names;
  };
  const named = devices.flatMap(({ deviceSelector, ...device }): Device[] => {
    if (deviceSelector) {
      return namesOf(deviceSelector).map((name) => ({ ...device, interface: name }));
    }
    const { bond } = device;
    if (!bond?.deviceSelectors) return [device];
    const interfaces = [...new Set([...bond.interfaces, ...bond.deviceSelectors.flatMap(namesOf)])];
    return [{ ...device, bond: { ...bond, interfaces } }];
  });
  return { devices: named, unmatched };
}

const TEXT_FIELDS = ["hardwareAddr", "permanentAddr", "driver", "busPath"] as const;

/** Returns whether a selector asks for nothing. It then selects nothing. */
export function isEmptySelector(selector: Selector): boolean {
  return selector.physical === undefined && TEXT_FIELDS.every((field) => !selector[field]);
}

function matches(selector: Selector, link: LinkFacts): boolean {
  // Bonds, VLANs and bridges have the hardware address of an adapter, too. A VLAN is never selected,
  // because it could get a VLAN of its own in each pass.
  if (isPhysical(link) !== (selector.physical ?? true) || link.kind === "vlan") return false;
  return link.name !== "lo" && !isEmptySelector(selector) &&
    TEXT_FIELDS.every((field) => !selector[field] || matchesGlob(selector[field], link[field]));
}

/** `*` stands for any text. Searches the other parts in order, which takes linear time. */
function matchesGlob(pattern: string, value = ""): boolean {
  const [first = "", ...parts] = pattern.toLowerCase().split("*");
  const text = value.toLowerCase();
  const last = parts.pop();
  if (last === undefined || text === "") return text === pattern.toLowerCase();
  let at = first.length;
  for (const part of parts) {
    const found = text.indexOf(part, at);
    if (found < 0) return false;
    at = found + part.length;
  }
  return text.startsWith(first) && text.endsWith(last) && at <= text.length - last.length;
}

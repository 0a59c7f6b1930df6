/**
 * Keeps the names of configured network adapters when cards are added, removed or replaced. The
 * kernel numbers adapters in the order of their drivers, so a new card can take the name, and with
 * it the address, of another one.
 *
 * The kernel also gets the names of systemd, as alternative names. With `net.ifnames=1` the first
 * of them becomes the name of the card, and the numbered one becomes an alternative name:
 *
 * ```text
 * default          eth0 (ens3, enp0s3, enx525400123456)
 * net.ifnames=1    ens3 (eth0, enp0s3, enx525400123456)
 * ```
 */
import type { Link } from "$lib/codec/mod.ts";
import { ignoredInterfaces } from "$lib/cmdline/mod.ts";
import { isNumberedName, MAX_NAME_LENGTH } from "$lib/config/device_selector.ts";
import { isAdapter } from "./interface_config.ts";
import type { Change } from "./reconcile.ts";
import type { Settings } from "./settings.ts";

/** A network adapter that was recorded during an earlier boot. */
interface KnownAdapter {
  readonly name: string;
  readonly address: string;
  /** Whether the configuration referred to the adapter by this name. */
  readonly isNamed: boolean;
}

/** The names that a link should have in the kernel. */
interface Naming {
  readonly link: Link;
  readonly name: string;
  readonly altNames: readonly string[];
}

/** Returns the changes that give adapters their names and their alternative names. */
export function renames(settings: Settings, links: readonly Link[]): Change[] {
  const kept = keptNames(settings, links.map(withNumberedName));
  const usesSystemdNames = settings.cmdline.last("net.ifnames") === "1";
  const namings = links.filter(isAdapter).map((link) => {
    const numbered = kept.get(link.index) ?? withNumberedName(link).name;
    return chooseNames(link, numbered, uniqueNames(link, links), usesSystemdNames);
  });
  const moved = namings.filter(({ link, name }) => name !== link.name);
  // Older kernels rename only links that are down. Temporary names let two links swap names.
  const moves = [
    ...moved.map(({ link: { index } }) => ({ index, up: false })),
    ...moved.map(({ link: { index } }) => ({ index, name: `eth-new${index}` })),
    ...moved.map(({ link: { index }, name }) => ({ index, name })),
  ].map((link): Change => ({ type: "link", link }));
  return [...namings.flatMap(removedAltNames), ...moves, ...namings.flatMap(addedAltNames)];
}

function chooseNames(
  link: Link,
  numbered: string,
  others: readonly string[],
  usesSystemdNames: boolean,
): Naming {
  const { kernelAltNames = [] } = link;
  // A card is renamed only once, so that a CNI plugin can give it another name.
  if (kernelAltNames.some(isNumberedName)) {
    return {
      link,
      name: link.name,
      altNames: kernelAltNames.map((one) => isNumberedName(one) ? numbered : one),
    };
  }
  if (!isNumberedName(link.name)) return { link, name: numbered, altNames: kernelAltNames };
  const preferred = usesSystemdNames
    ? others.find(({ length }) => length <= MAX_NAME_LENGTH)
    : undefined;
  const name = preferred ?? numbered;
  const all = new Set([numbered, ...kernelAltNames, ...others]);
  return { link, name, altNames: [...all].filter((one) => one !== name) };
}

/** Returns the other names of a card, without those that it shares, such as that of a slot. */
function uniqueNames(card: Link, links: readonly Link[]): string[] {
  const taken = links.filter((link) => link !== card).flatMap((
    { name, altNames = [] },
  ) => [name, ...altNames]);
  return (card.altNames ?? []).filter((name) => !taken.includes(name));
}

function removedAltNames({ link: { index, kernelAltNames = [] }, altNames }: Naming): Change[] {
  return kernelAltNames.filter((name) => !altNames.includes(name)).map((name) => ({
    type: "removeAltName",
    index,
    name,
  }));
}

function addedAltNames({ link: { index, kernelAltNames = [] }, altNames }: Naming): Change[] {
  return altNames.filter((name) => !kernelAltNames.includes(name)).map((name) => ({
    type: "addAltName",
    index,
    name,
  }));
}

/** Returns a link as it would be without `net.ifnames=1`. */
function withNumberedName(link: Link): Link {
  const name = link.kernelAltNames?.find(isNumberedName);
  return name === undefined ? link : { ...link, name };
}

/** Returns the names from the previous boot that differ from the present ones, by index. */
function keptNames(settings: Settings, links: readonly Link[]): Map<number, string> {
  const moved = [...wantedNames(readRecord(settings.previousLinkNames), links)].filter((
    [link, name],
  ) => name !== link.name);
  const ignored = ignoredInterfaces(settings.cmdline);
  if (moved.some(([link]) => ignored.includes(link.name))) return new Map();
  return new Map(moved.map(([link, name]) => [link.index, name]));
}

function wantedNames(known: readonly KnownAdapter[], links: readonly Link[]): Map<Link, string> {
  const adapters = adaptersOf(links);
  const names = new Map<Link, string>();
  const isTaken = (name: string) => [...names.values()].includes(name);
  // A name can be taken from another adapter, but not from a virtual link.
  const assign = (link: Link | undefined, { name, isNamed }: KnownAdapter) => {
    const isFree = !isTaken(name) && !links.some((one) => one.name === name && !isAdapter(one));
    if (link && isNamed && isFree) names.set(link, name);
  };
  for (const one of known) assign(adapters.get(one.address), one);
  // New cards replace the missing ones, in their order.
  const added = [...adapters].filter(([address]) => !known.some((one) => one.address === address));
  known.filter(({ name, address }) => !adapters.has(address) && !isTaken(name))
    .forEach((one, at) => assign(added[at]?.[1], one));
  const others = links.filter((link) => !names.has(link));
  for (const link of others.filter(({ name }) => isTaken(name))) {
    let number = 0;
    while (isTaken(`eth${number}`) || others.some(({ name }) => name === `eth${number}`)) number++;
    names.set(link, `eth${number}`);
  }
  return names;
}

/**
 * Returns the record of the adapters for the next boot. A missing adapter stays in it until a new
 * card has its name: it may have failed only once, or this release may lack its driver.
 */
export function linkNamesRecord(settings: Settings, links: readonly Link[]): string {
  const known = readRecord(settings.previousLinkNames);
  const present = [...adaptersOf(links.map(withNumberedName))].map(([address, { name }]) => (
    { name, address, isNamed: settings.namedLinks.includes(name) }
  ));
  const added = present.filter(({ address }) => !known.some((one) => one.address === address));
  const missing = known.filter(({ name, address, isNamed }) =>
    isNamed && settings.namedLinks.includes(name) &&
    !present.some((one) => one.address === address) && !added.some((one) => one.name === name)
  );
  return [...missing, ...present]
    .map(({ name, address, isNamed }) => `${name} ${address} ${isNamed ? "named" : "other"}`)
    .join("\n");
}

/** Parses the record of an earlier boot, and skips damaged lines. */
function readRecord(text: string): KnownAdapter[] {
  return [...text.matchAll(/^([\w.-]{1,15}) ([\da-f:]{17}) (named|other)$/gm)]
    .map(([, name = "", address = "", use]) => ({ name, address, isNamed: use === "named" }));
}

/** Returns adapters by their own hardware address. Leaves out ports that share one. */
function adaptersOf(links: readonly Link[]): Map<string, Link> {
  const adapters = links.filter(isAdapter).toSorted((a, b) => a.index - b.index);
  const groups = Map.groupBy(adapters, ({ permanentMac, mac }) => permanentMac ?? mac);
  return new Map(
    [...groups].flatMap(([address, [link, other]]) => link && !other ? [[address, link]] : []),
  );
}

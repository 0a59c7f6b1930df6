/**
 * Keeps the names of configured network adapters when cards are added, removed or replaced. The
 * kernel numbers adapters in the order of their drivers, so a new card can take the name, and with
 * it the address, of another one.
 */
import type { Link } from "$lib/codec/mod.ts";
import { ignoredInterfaces } from "$lib/cmdline/mod.ts";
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

/** Returns the changes that give adapters the names that they had at the previous boot. */
export function renames(settings: Settings, links: readonly Link[]): Change[] {
  const names = wantedNames(readRecord(settings.previousLinkNames), links);
  const moved = links.filter((link) => (names.get(link) ?? link.name) !== link.name);
  const ignored = ignoredInterfaces(settings.cmdline);
  if (moved.some(({ name }) => ignored.includes(name))) return [];
  // Older kernels rename only links that are down. Temporary names let two links swap names.
  return [
    ...moved.map(({ index }) => ({ index, up: false })),
    ...moved.map(({ index }) => ({ index, name: `eth-new${index}` })),
    ...moved.map((link) => ({ index: link.index, name: names.get(link) ?? link.name })),
  ].map((link) => ({ type: "link", link }));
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
  const present = [...adaptersOf(links)].map(([address, { name }]) => (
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

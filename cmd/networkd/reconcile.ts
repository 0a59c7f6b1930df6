import {
  type Address,
  AF,
  IFF,
  type Link,
  type LinkChange,
  type NewLink,
  type Route,
  RT_SCOPE,
  RT_TABLE,
  RTPROT,
  type WireguardDevice,
} from "$lib/codec/mod.ts";
import type { IpFamily } from "./interface_plan.ts";
import { isSameAddress, type NetworkPlan, settledKey } from "./network_plan.ts";

/** The current network of the kernel. */
export interface KernelNetwork {
  readonly links: readonly Link[];
  readonly addresses: readonly Address[];
  readonly routes: readonly Route[];
  /** WireGuard interfaces created by networkd. */
  readonly tunnels: readonly WireguardDevice[];
}

export type Change =
  | { readonly type: "link"; readonly link: LinkChange }
  | { readonly type: "addAltName" | "removeAltName"; readonly index: number; readonly name: string }
  | { readonly type: "addLink"; readonly link: NewLink }
  | {
    readonly type: "removeLink";
    readonly link: { readonly index: number; readonly name: string };
  }
  | {
    readonly type: "tunnel";
    readonly wanted: WireguardDevice;
    /** The settings to send to the kernel: `wanted`, plus the peers to remove. */
    readonly device: WireguardDevice;
  }
  | { readonly type: "putAddress" | "removeAddress"; readonly address: Address }
  | { readonly type: "putRoute" | "removeRoute"; readonly route: Route };

/**
 * Origin of an address added by this process. `temporary` ones are leased or virtual IPs, which
 * this node can lose at any time. `boot` ones are from the kernel arguments, before the machine had
 * its configuration.
 */
export type AddressOrigin = "temporary" | "configured" | "boot";

/**
 * Two lifetimes that differ by at most this count as equal, because the kernel counts them down
 * between reading and comparing.
 */
const LIFETIME_SLACK_SECONDS = 5;

/**
 * Returns the changes that bring the kernel to the desired state, in an order that it accepts.
 * `owned` holds the addresses added by this process, as older kernels do not record their origin.
 * Everything set by others stays.
 */
export function changesTo(
  plan: NetworkPlan,
  now: KernelNetwork,
  owned: ReadonlyMap<string, AddressOrigin>,
): Change[] {
  return [
    ...linkChanges(plan, now.links),
    ...addressChanges(plan, now, owned),
    ...routeChanges(plan, now.routes),
  ];
}

function linkChanges(plan: NetworkPlan, links: readonly Link[]): Change[] {
  return plan.links.flatMap(({ index, mtu }): Change[] => {
    const link = links.find((known) => known.index === index);
    if (!link) return [];
    // These are two changes, so that the link still comes up if the kernel refuses the MTU.
    return [
      ...(mtu !== undefined && mtu !== link.mtu ? [{ index, mtu }] : []),
      ...((link.flags & IFF.UP) === 0 ? [{ index, up: true }] : []),
    ].map((link) => ({ type: "link", link }));
  });
}

/** Identifies an address on a link. */
export function addressKey(
  { index, address, prefix }: Pick<Address, "index" | "address" | "prefix">,
): string {
  return `${index} ${address}/${prefix}`;
}

function addressChanges(
  plan: NetworkPlan,
  { addresses, links }: KernelNetwork,
  owned: ReadonlyMap<string, AddressOrigin>,
): Change[] {
  const wanted = new Set(plan.addresses.map(addressKey));
  const connected = new Set(
    links.filter(({ flags }) => (flags & IFF.LOWER_UP) !== 0).map(({ index }) => index),
  );
  const put = plan.addresses.filter((address) => {
    const held = addresses.find((known) => addressKey(known) === addressKey(address));
    return !held || held.metric !== address.metric ||
      !isSameLifetime(held.validSeconds, address.validSeconds);
  });
  const gone = addresses.filter((address) => {
    const key = addressKey(address);
    // The kernel checks an IPv6 address only once. If the previous holder of a virtual IP still had
    // it then, it stays unusable. The next round adds it again.
    if (wanted.has(key)) return address.duplicate === true && owned.get(key) === "temporary";
    // Remove leased, virtual and configured addresses at once, even while DHCP is in progress.
    // Another machine may already use a leased or virtual one. An old static address would hide
    // that DHCP fails, until the next boot.
    const isOurs = plan.links.some(({ index }) => index === address.index);
    if (isOurs && (owned.get(key) ?? "boot") !== "boot") return true;
    // Remove an address that moved to another link, for example after `ip=`, or the kernel keeps
    // using this link.
    const hasMoved = isOurs &&
      plan.addresses.some((one) =>
        one.address === address.address && one.index !== address.index && connected.has(one.index)
      );
    return (hasMoved || plan.settled.has(settledKey(address.index, address.family))) &&
      (isOwnProtocol(address.protocol) || owned.has(key));
  });
  // The kernel cannot change the prefix length of an IPv6 address, or remove its metric.
  const replaced = addresses.filter((held) =>
    held.family === AF.INET6 &&
    put.some((address) =>
      isSameAddress(address, held) &&
      (!wanted.has(addressKey(held)) || held.metric && !address.metric)
    )
  );
  // In all other cases, add new addresses first, so that a link is never without one.
  return [
    ...replaced.map((address): Change => ({ type: "removeAddress", address })),
    ...put.map((address): Change => ({ type: "putAddress", address })),
    ...gone.filter((address) => !replaced.includes(address))
      .map((address): Change => ({ type: "removeAddress", address })),
  ];
}

function isSameLifetime(held: number | undefined, wanted: number | undefined): boolean {
  if (held === undefined || wanted === undefined) return held === wanted;
  return Math.abs(held - wanted) <= LIFETIME_SLACK_SECONDS;
}

function isOwnProtocol(protocol: number | undefined): boolean {
  return protocol === RTPROT.STATIC || protocol === RTPROT.DHCP;
}

function routeChanges(plan: NetworkPlan, routes: readonly Route[]): Change[] {
  const ours = routes.filter((route) =>
    route.table === RT_TABLE.MAIN && isOwnProtocol(route.protocol) && route.index !== undefined
  );
  const put = plan.routes.filter((route) => !ours.some((held) => isSameRoute(held, route)));
  const gone = ours.filter((held) =>
    plan.settled.has(settledKey(held.index, held.family)) &&
    !plan.routes.some((route) => isSameKey(held, route))
  );
  return [
    ...put.map((route): Change => ({ type: "putRoute", route })),
    ...gone.map((route): Change => ({ type: "removeRoute", route })),
  ];
}

/** Returns whether the kernel would replace one of these routes with the other. */
function isSameKey(a: Route, b: Route): boolean {
  return a.family === b.family && a.destination === b.destination && a.prefix === b.prefix &&
    a.metric === b.metric;
}

function isSameRoute(a: Route, b: Route): boolean {
  return isSameKey(a, b) && a.index === b.index && a.gateway === b.gateway &&
    a.protocol === b.protocol && a.source === b.source && a.mtu === b.mtu;
}

/** Returns whether the link has a usable link-local address. */
export function hasLinkLocal(link: Link, { addresses }: KernelNetwork): boolean {
  return addresses.some(({ index, family, scope, tentative }) =>
    index === link.index && family === AF.INET6 && scope === RT_SCOPE.LINK && !tentative
  );
}

/**
 * Returns an address with a lifetime that an earlier run left on the link. SLAAC addresses have a
 * shorter prefix.
 */
export function earlierAddress(
  link: Link,
  family: IpFamily,
  { addresses }: KernelNetwork,
): string | undefined {
  return addresses.find((held) =>
    held.index === link.index && held.validSeconds !== undefined &&
    (family === 4 ? held.family === AF.INET : held.family === AF.INET6 && held.prefix === 128)
  )?.address;
}

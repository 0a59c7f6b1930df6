import {
  decodeAddress,
  decodeLink,
  decodeNeighborState,
  decodeRoute,
  encodeAddress,
  encodeAddressQuery,
  encodeAltName,
  encodeLinkChange,
  encodeLinkQuery,
  encodeLinkRemoval,
  encodeNeighbor,
  encodeNewLink,
  encodeRoute,
  encodeRouteQuery,
  type Link,
  type Neighbor,
  type NeighborState,
  type NetlinkClient,
  NLM_F,
  RTM,
  type WireguardKernel,
} from "$lib/codec/mod.ts";
import { isPhysical } from "$lib/config/device_selector.ts";
import type { Change, KernelNetwork } from "./reconcile.ts";
import { LINK_ALIAS } from "./virtual_plan.ts";

const PUT = NLM_F.CREATE | NLM_F.REPLACE;
const NEW = NLM_F.CREATE | NLM_F.EXCL;
/** The errors with which the kernel says that an object to remove does not exist. */
const GONE = ["ESRCH", "EADDRNOTAVAIL", "ENODEV"];

type Driver = Pick<Link, "driver" | "busPath" | "pciId" | "altNames">;

/** Adds the facts of a card. `altNames` gets all of its other names, those of systemd first. */
function withDriver(link: Link, driver: Driver | undefined): Link {
  if (!driver) return link;
  const names = new Set([...driver.altNames ?? [], ...link.kernelAltNames ?? []]);
  names.delete(link.name);
  return { ...link, ...driver, altNames: [...names] };
}

/** Reads and changes links, addresses, routes and WireGuard interfaces. */
export class RouteKernel {
  /** Names of the links by index, for errors. */
  #names: ReadonlyMap<number, string> = new Map();

  /** Drivers of the adapters by index. */
  #drivers: ReadonlyMap<number, Driver> = new Map();

  constructor(
    readonly netlink: NetlinkClient,
    readonly tunnels: WireguardKernel,
    readonly driverInfo: (link: Link) => Driver = () => ({}),
  ) {}

  /**
   * Reads the whole network. Includes only WireGuard interfaces created by networkd. @throws
   * {NetlinkError}
   */
  read(): KernelNetwork {
    const links = this.#dump(RTM.GETLINK, encodeLinkQuery(), RTM.NEWLINK, decodeLink);
    this.#names = new Map(links.map(({ index, name }) => [index, name]));
    this.#drivers = new Map(links.filter(isPhysical).flatMap((link) => this.#driverOf(link)));
    return {
      links: links.map((link) => withDriver(link, this.#drivers.get(link.index))),
      addresses: this.#dump(RTM.GETADDR, encodeAddressQuery(), RTM.NEWADDR, decodeAddress),
      routes: this.#dump(RTM.GETROUTE, encodeRouteQuery(), RTM.NEWROUTE, decodeRoute),
      tunnels: links.filter(({ kind, alias }) => kind === "wireguard" && alias === LINK_ALIAS)
        .map(({ name }) => this.tunnels.read(name)),
    };
  }

  /** Makes one change. Removing something that does not exist succeeds. @throws {NetlinkError} */
  change(change: Change): void {
    const what = describe(change, this.#names);
    switch (change.type) {
      case "link":
        return this.#request(RTM.NEWLINK, 0, encodeLinkChange(change.link), what);
      case "addAltName":
        return this.#request(RTM.NEWLINKPROP, NEW, encodeAltName(change.index, change.name), what);
      case "removeAltName":
        return this.#request(RTM.DELLINKPROP, 0, encodeAltName(change.index, change.name), what);
      case "addLink":
        return this.#request(RTM.NEWLINK, NEW, encodeNewLink(change.link), what);
      case "removeLink":
        return this.#request(
          RTM.DELLINK,
          0,
          encodeLinkRemoval(change.link.index),
          what,
          GONE,
        );
      case "putAddress":
        return this.#request(RTM.NEWADDR, PUT, encodeAddress(change.address), what);
      case "removeAddress":
        return this.#request(RTM.DELADDR, 0, encodeAddress(change.address), what, GONE);
      case "putRoute":
        return this.#request(RTM.NEWROUTE, PUT, encodeRoute(change.route), what);
      case "removeRoute":
        return this.#request(RTM.DELROUTE, 0, encodeRoute(change.route), what, GONE);
      case "tunnel":
        return this.tunnels.set(change.device);
    }
  }

  /**
   * Returns the kernel's state of a neighbor, and makes the kernel probe it unless it is reachable.
   */
  askNeighbor(neighbor: Neighbor): NeighborState {
    const what = `ask for ${neighbor.address}`;
    const query = { type: RTM.GETNEIGH, payload: encodeNeighbor(neighbor), what };
    const [entry] = this.netlink.request(query, ["ENOENT"]);
    const state = entry ? decodeNeighborState(entry.payload) : "unknown";
    if (state !== "reachable") {
      this.#request(RTM.NEWNEIGH, NLM_F.CREATE, encodeNeighbor(neighbor, true), what);
    }
    return state;
  }

  #driverOf(link: Link): [number, Driver][] {
    try {
      return [[link.index, this.#drivers.get(link.index) ?? this.driverInfo(link)]];
    } catch {
      // The interface is gone, or its driver does not provide this information.
      return [];
    }
  }

  #request(
    type: number,
    flags: number,
    payload: Uint8Array,
    what: string,
    ignored?: string[],
  ): void {
    this.netlink.request({ type, flags, payload, what }, ignored);
  }

  #dump<T>(
    type: number,
    payload: Uint8Array,
    wanted: number,
    decode: (payload: Uint8Array) => T,
  ): T[] {
    return this.netlink.dump({ type, payload, what: "read the network from the kernel" })
      .filter((message) => message.type === wanted).map((message) => decode(message.payload));
  }
}

/**
 * Describes a change for logs, such as `put address 10.5.0.2/24 on eth0`, and changes of links with
 * the words of ip-link(8). A link without a known name is shown by its index.
 */
export function describe(change: Change, names: ReadonlyMap<number, string> = new Map()): string {
  const nameOf = (index: number | undefined) => names.get(index ?? 0) ?? `link ${index}`;
  switch (change.type) {
    case "link": {
      const { index, name, up, mtu, mac, master, alias } = change.link;
      return [
        `set ${nameOf(index)}`,
        ...(name === undefined ? [] : [`name ${name}`]),
        ...(up === undefined ? [] : [up ? "up" : "down"]),
        ...(mtu === undefined ? [] : [`mtu ${mtu}`]),
        ...(mac === undefined ? [] : [`address ${mac}`]),
        ...(master === undefined ? [] : [master > 0 ? `master ${nameOf(master)}` : "nomaster"]),
        ...(alias === undefined ? [] : [`alias ${alias}`]),
      ].join(" ");
    }
    case "addAltName":
      return `add altname ${change.name} to ${nameOf(change.index)}`;
    case "removeAltName":
      return `remove altname ${change.name} from ${nameOf(change.index)}`;
    case "addLink":
      return `add ${change.link.kind} ${change.link.name}`;
    case "removeLink":
      return `remove link ${change.link.name}`;
    case "tunnel":
      return `set wireguard ${change.device.name}`;
    case "putAddress":
    case "removeAddress": {
      const { address, prefix, index } = change.address;
      return `${verb(change.type)} address ${address}/${prefix} on ${nameOf(index)}`;
    }
    case "putRoute":
    case "removeRoute": {
      const { destination, prefix, gateway, index, metric } = change.route;
      const via = gateway === undefined ? "" : ` via ${gateway}`;
      return `${verb(change.type)} route ${destination}/${prefix}${via} on ${
        nameOf(index)
      } metric ${metric}`;
    }
  }
}

function verb(type: string): string {
  return type.startsWith("put") ? "put" : "remove";
}

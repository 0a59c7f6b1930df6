import { constants } from "node:os";
import {
  decodeAddress,
  decodeErrno,
  decodeErrorText,
  decodeFamily,
  decodeLink,
  decodeMessages,
  decodeNeighborState,
  decodeRoute,
  decodeWireguard,
  encodeAddress,
  encodeAddressQuery,
  encodeFamilyQuery,
  encodeLinkChange,
  encodeLinkQuery,
  encodeLinkRemoval,
  encodeMessage,
  encodeNeighbor,
  encodeNewLink,
  encodeRoute,
  encodeRouteQuery,
  encodeWireguard,
  encodeWireguardQuery,
  GENERIC_CONTROL,
  type Link,
  type Neighbor,
  type NeighborState,
  type NetlinkMessage,
  NLM_F,
  NLMSG,
  RTM,
  WIREGUARD,
  type WireguardDevice,
} from "$lib/codec/mod.ts";
import { isPhysical } from "$lib/config/device_selector.ts";
import type { Change, KernelNetwork } from "./reconcile.ts";
import { LINK_ALIAS } from "./virtual_plan.ts";

/** A netlink socket. */
export interface RequestSocket {
  send(bytes: Uint8Array<ArrayBuffer>): void;
  tryReceive(): Uint8Array | undefined;
}

/** The kernel refused a request. `code` is the name of its errno, such as `EEXIST`. */
class NetlinkError extends Error {
  override readonly name = "NetlinkError";
  /** `text` is the kernel's own explanation, if there is one. */
  constructor(readonly code: string, what: string, text = "") {
    super(`Cannot ${what}: ${code}${text && ` (${text})`}`);
  }
}

/** A request and its description for errors. */
export interface NetlinkRequest {
  readonly type: number;
  readonly flags?: number;
  readonly payload: Uint8Array;
  readonly what: string;
}

/** Maximum number of datagrams to read for one request. */
const ANSWER_LIMIT = 10_000;
const DUMP_TRIES = 5;

/** Sends requests to the kernel. Netlink handles them synchronously, so the client never has to wait for a response. */
export class NetlinkClient {
  #sequence = 0;
  constructor(readonly socket: RequestSocket) {}

  /**
   * Sends a request and returns the messages before the acknowledgement.
   *
   * @throws {NetlinkError} if the kernel returns an errno that is not in `ignored`
   */
  request(request: NetlinkRequest, ignored: readonly string[] = []): NetlinkMessage[] {
    const { type, flags = 0, payload, what } = request;
    const sequence = this.#send(type, NLM_F.REQUEST | NLM_F.ACK | flags, payload);
    const messages: NetlinkMessage[] = [];
    for (const message of this.#answers(sequence, what)) {
      if (message.type !== NLMSG.ERROR) {
        messages.push(message);
        continue;
      }
      const errno = decodeErrno(message);
      if (errno === 0 || ignored.includes(errnoName(errno))) return messages;
      throw new NetlinkError(errnoName(errno), what, decodeErrorText(message));
    }
    return messages;
  }

  /** Returns all objects of a type. Repeats the dump if the kernel reports a change in between. */
  dump({ type, payload, what }: NetlinkRequest): NetlinkMessage[] {
    for (let tries = 1;; tries++) {
      const sequence = this.#send(type, NLM_F.REQUEST | NLM_F.DUMP, payload);
      const messages: NetlinkMessage[] = [];
      let interrupted = false;
      for (const message of this.#answers(sequence, what)) {
        if (message.flags & NLM_F.DUMP_INTR) interrupted = true;
        if (message.type !== NLMSG.DONE && message.type !== NLMSG.ERROR) {
          messages.push(message);
          continue;
        }
        const errno = decodeErrno(message);
        if (errno !== 0) throw new NetlinkError(errnoName(errno), what, decodeErrorText(message));
        break;
      }
      if (!interrupted || tries === DUMP_TRIES) return messages;
    }
  }

  #send(type: number, flags: number, payload: Uint8Array): number {
    // Drop late responses to earlier requests.
    for (let stale = 0; stale < ANSWER_LIMIT && this.socket.tryReceive(); stale++);
    const sequence = this.#sequence = (this.#sequence + 1) >>> 0;
    this.socket.send(encodeMessage({ type, flags, sequence, payload }));
    return sequence;
  }

  *#answers(sequence: number, what: string): Generator<NetlinkMessage> {
    for (let datagrams = 0; datagrams < ANSWER_LIMIT; datagrams++) {
      const bytes = this.socket.tryReceive();
      if (!bytes) break;
      yield* decodeMessages(bytes).filter((message) => message.sequence === sequence);
    }
    throw new NetlinkError("no response", what);
  }
}

function errnoName(errno: number): string {
  const entry = Object.entries(constants.errno).find(([, number]) => number === errno);
  return entry?.[0] ?? `errno ${errno}`;
}

const PUT = NLM_F.CREATE | NLM_F.REPLACE;
const NEW = NLM_F.CREATE | NLM_F.EXCL;
/** Errors of removals whose object does not exist. */
const GONE = ["ESRCH", "EADDRNOTAVAIL", "ENODEV"];

type Driver = Pick<Link, "driver" | "busPath" | "pciId" | "altNames">;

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
      links: links.map((link) => ({ ...link, ...this.#drivers.get(link.index) })),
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

  /** Returns what the kernel knows of a host, and lets it ask unless that is reachable. */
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
      // The interface is gone, or its driver does not tell.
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
 * Describes a change for logs, such as `put address 10.5.0.2/24 on eth0`, and changes of links with the words of
 * ip-link(8). A link without a known name is shown by its index.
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

/** Reads and changes WireGuard interfaces. */
export class WireguardKernel {
  #family: number | undefined;
  constructor(readonly netlink: NetlinkClient) {}

  /** Reads a WireGuard interface. @throws {NetlinkError} if it does not exist */
  read(name: string): WireguardDevice {
    const messages = this.netlink.dump({
      type: this.#familyNumber(),
      payload: encodeWireguardQuery(name),
      what: `read wireguard ${name}`,
    });
    return decodeWireguard(messages.map(({ payload }) => payload));
  }

  /** Configures a WireGuard interface. @throws {NetlinkError} */
  set(device: WireguardDevice): void {
    this.netlink.request({
      type: this.#familyNumber(),
      payload: encodeWireguard(device),
      what: `set wireguard ${device.name}`,
    });
  }

  /** The kernel assigns the number when it loads the module. */
  #familyNumber(): number {
    if (this.#family !== undefined) return this.#family;
    const [answer] = this.netlink.request({
      type: GENERIC_CONTROL,
      payload: encodeFamilyQuery(WIREGUARD.family),
      what: "find WireGuard in the kernel",
    });
    return this.#family = decodeFamily(answer?.payload ?? new Uint8Array());
  }
}

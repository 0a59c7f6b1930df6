import {
  classPrefix,
  decodeDhcp4,
  decodeUdpPacket,
  DHCP4_OPTION,
  DHCP4_PORT,
  DHCP4_TYPE,
  type Dhcp4Message,
  type Dhcp4Options,
  type Dhcp4Route,
  encodeDhcp4,
  encodeUdpPacket,
  type Link,
  parseIpv4,
  parseMac,
} from "$lib/codec/mod.ts";
import { AddressCheck } from "./address_check.ts";
import {
  type DatagramChannel,
  type Exchange,
  listen,
  type Listener,
  type PacketChannel,
} from "./dhcp_client.ts";
import type { DhcpRequest, DhcpResponse } from "./dhcp_state.ts";
import { filled, type Lease, leaseTimes } from "./lease.ts";
import { firstLabel } from "./names.ts";

/** Opens sockets on a link. */
export interface Dhcp4Deps {
  /** Opens a raw channel for IP packets to the DHCP client port. It works without an address. */
  readonly packets: (link: Link) => PacketChannel;
  readonly arpPackets: (link: Link) => PacketChannel;
  readonly datagrams: (link: Link, address: string) => DatagramChannel;
  /** Returns the hostname to send to the server, if there is one. */
  readonly hostname?: () => string | undefined;
}

const BROADCAST = "255.255.255.255";
/**
 * When to resend the ARP probe. Both times fall within the 300 ms that the state machine waits for
 * another host to respond.
 */
const REPEATED_PROBES_MS = [80, 160];

/**
 * A host that claims this many addresses is treated as an ARP proxy rather than a conflict. Some
 * routers answer ARP requests for every address so that they can forward traffic between neighbors.
 */
const PROXY_ADDRESSES = 3;

/** The open socket. Its source address, `from`, is undefined for the raw broadcast socket. */
interface Transport {
  readonly from: string | undefined;
  readonly send: (outgoing: DhcpRequest) => void;
  readonly close: () => void;
}

/** Exchanges messages with DHCPv4 servers on a link. */
export class Dhcp4Exchange implements Exchange {
  readonly protocol = "DHCPv4";
  #transport: Transport | undefined;
  /** The leased addresses that other hosts have claimed, by MAC address. */
  readonly #claimed = new Map<string, Set<string>>();
  /** The hostname in the last message we sent, in lowercase. */
  #sentName: string | undefined;
  /** The hostname that the server assigned in the last lease that didn't just echo ours. */
  #assignedName: string | undefined;

  constructor(readonly link: Link, readonly deps: Dhcp4Deps, readonly listener: Listener) {}

  send(outgoing: DhcpRequest): void {
    const { kind } = outgoing;
    // Renewal and release go to one server by unicast. All other messages are broadcast.
    const from = kind === "renew" || kind === "release" ? outgoing.address : undefined;
    if (!this.#transport || this.#transport.from !== from) {
      this.close();
      this.#transport = from === undefined ? this.#packets() : this.#datagrams(from);
    }
    this.#transport.send(outgoing);
  }

  check(address: string, onConflict: () => void): Disposable {
    const channel = this.deps.arpPackets(this.link);
    return new AddressCheck({
      channel,
      mac: this.link.mac,
      address,
      repeatMs: REPEATED_PROBES_MS,
      onConflict: (mac) => {
        const claimed = this.#claimed.get(mac) ?? new Set();
        this.#claimed.set(mac, claimed.add(address));
        if (claimed.size < PROXY_ADDRESSES) return onConflict();
        const { log } = this.listener;
        log(`using ${address} despite an ARP reply from ${mac}, which appears to be an ARP proxy`);
      },
    });
  }

  close(): void {
    this.#transport?.close();
    this.#transport = undefined;
  }

  #packets(): Transport {
    const channel = this.deps.packets(this.link);
    return {
      from: undefined,
      close: listen(channel, this.listener, (bytes) => {
        const packet = decodeUdpPacket(bytes);
        return packet.destinationPort === DHCP4_PORT.CLIENT
          ? this.#decode(packet.payload)
          : undefined;
      }),
      send: (outgoing) => {
        const message = this.#message(outgoing);
        channel.send(encodeUdpPacket({
          source: message.clientIp,
          sourcePort: DHCP4_PORT.CLIENT,
          destination: BROADCAST,
          destinationPort: DHCP4_PORT.SERVER,
          payload: encodeDhcp4(message),
        }));
      },
    };
  }

  #datagrams(from: string): Transport {
    const channel = this.deps.datagrams(this.link, from);
    return {
      from,
      close: listen(channel, this.listener, (bytes) => this.#decode(bytes)),
      send: (outgoing) => {
        const hostname = "server" in outgoing ? outgoing.server : BROADCAST;
        const bytes = encodeDhcp4(this.#message(outgoing));
        channel.send(bytes, { hostname, port: DHCP4_PORT.SERVER });
      },
    };
  }

  #message(outgoing: DhcpRequest): Dhcp4Message {
    const hostname = this.deps.hostname?.();
    this.#sentName = hostname?.toLowerCase();
    return dhcp4Message(outgoing, this.link.mac, hostname);
  }

  #decode(bytes: Uint8Array): DhcpResponse | undefined {
    const message = decodeDhcp4(bytes);
    if (message.mac !== this.link.mac) return undefined;
    const response = dhcp4Response(message, this.listener.nowMs());
    if (response?.type !== "grant") return response;
    return { ...response, lease: this.#withoutEcho(response.lease) };
  }

  /**
   * Removes the node's own hostname from a lease. Servers such as dnsmasq echo it back, so the node
   * would keep the name even after a change or rollback removed it from the configuration.
   */
  #withoutEcho(granted: Lease): Lease {
    const { hostname, ...lease } = granted;
    const isEcho = hostname !== undefined && firstLabel(hostname).toLowerCase() === this.#sentName;
    if (!isEcho) this.#assignedName = hostname;
    return this.#assignedName === undefined ? lease : { ...lease, hostname: this.#assignedName };
  }
}

/** The DHCP options that `leaseOf()` reads. Servers may omit options that aren't requested. */
const REQUESTED_OPTIONS = [
  DHCP4_OPTION.SUBNET,
  DHCP4_OPTION.ROUTES,
  DHCP4_OPTION.ROUTER,
  DHCP4_OPTION.DNS,
  DHCP4_OPTION.HOSTNAME,
  DHCP4_OPTION.DOMAIN,
  DHCP4_OPTION.SEARCH,
  DHCP4_OPTION.NTP,
  DHCP4_OPTION.FURTHER_ROUTES,
  DHCP4_OPTION.MTU,
  DHCP4_OPTION.LEASE,
  DHCP4_OPTION.SERVER_ID,
  DHCP4_OPTION.T1,
  DHCP4_OPTION.T2,
];
/** The largest DHCP message that fits into an Ethernet frame, in bytes. */
const MAX_MESSAGE_SIZE = 1472;
const ANY = "0.0.0.0";
const HARDWARE_ETHERNET = 1;

/** Builds the DHCPv4 message to send from the link with this MAC address. */
export function dhcp4Message(outgoing: DhcpRequest, mac: string, hostname?: string): Dhcp4Message {
  const { clientIp = ANY, options } = messageOptions(outgoing);
  // RFC 2131, table 5: DECLINE and RELEASE request no parameters.
  const hasParameters = options.type === DHCP4_TYPE.DISCOVER || options.type === DHCP4_TYPE.REQUEST;
  return {
    op: "request",
    xid: outgoing.xid,
    secs: outgoing.secs,
    broadcastReply: false,
    clientIp,
    yourIp: ANY,
    relayIp: ANY,
    mac,
    options: {
      ...options,
      clientId: Uint8Array.of(HARDWARE_ETHERNET, ...parseMac(mac)),
      ...(hasParameters ? { parameters: REQUESTED_OPTIONS, maxMessageSize: MAX_MESSAGE_SIZE } : {}),
      ...(hasParameters && hostname !== undefined ? { hostname } : {}),
    },
  };
}

/** Maps a request to DHCPv4 options (RFC 2131, table 5). */
function messageOptions(outgoing: DhcpRequest): { clientIp?: string; options: Dhcp4Options } {
  const { DISCOVER, REQUEST, DECLINE, RELEASE } = DHCP4_TYPE;
  switch (outgoing.kind) {
    case "discover":
      return { options: { type: DISCOVER } };
    case "request":
    case "decline": {
      const { kind, address, server } = outgoing;
      const type = kind === "request" ? REQUEST : DECLINE;
      return { options: { type, requestedIp: address, serverId: server } };
    }
    case "reboot":
      return { options: { type: REQUEST, requestedIp: outgoing.address } };
    case "renew":
    case "rebind":
      return { clientIp: outgoing.address, options: { type: REQUEST } };
    case "release":
      return {
        clientIp: outgoing.address,
        options: { type: RELEASE, serverId: outgoing.server },
      };
  }
}

/** Interprets a message received at `nowMs`. Returns undefined if it isn't usable. */
export function dhcp4Response(message: Dhcp4Message, nowMs: number): DhcpResponse | undefined {
  const { op, xid, yourIp, options: { type, serverId, message: reason } } = message;
  if (op !== "reply") return undefined;
  if (type === DHCP4_TYPE.NAK) {
    return {
      type: "refusal",
      xid,
      ...(serverId === undefined ? {} : { server: serverId }),
      ...(reason === undefined ? {} : { reason }),
    };
  }
  if (serverId === undefined || !isHostAddress(yourIp)) return undefined;
  if (type === DHCP4_TYPE.OFFER) return { type: "offer", xid, address: yourIp, server: serverId };
  const lease = type === DHCP4_TYPE.ACK ? leaseOf(message, nowMs) : undefined;
  return lease && { type: "grant", xid, lease };
}

/** The lease time to assume if the server sends none, as in Talos 0.9. */
const DEFAULT_LEASE_SECONDS = 1_800;

/** Returns the lease in an ACK received at `nowMs`, or undefined if it is invalid. */
export function leaseOf(
  { yourIp, options, faults: malformed = [], unknown = [] }: Dhcp4Message,
  nowMs: number,
): Lease | undefined {
  const { leaseSeconds = DEFAULT_LEASE_SECONDS, serverId, renewSeconds, rebindSeconds } = options;
  if (!isHostAddress(yourIp) || serverId === undefined || !leaseSeconds) return undefined;
  const { hostname, domain = "", mtu, routers = [], dns = [], ntp = [], search = [] } = options;
  // Some servers send 0.0.0.0 if no router is configured. It becomes a default route without a
  // gateway.
  const isLocal = routers.length > 0 && routers.every((address) => address === ANY);
  const unusable = [...isLocal ? [] : routers, ...dns, ...ntp].filter((one) => !isHostAddress(one));
  const faults = [
    ...malformed,
    ...unusable.map((address) => `Cannot use ${address} as a gateway, DNS server or NTP server`),
  ];
  const [router, ...others] = routers.filter(isHostAddress);
  const routes = options.routes ?? withDefault(options.furtherRoutes, router);
  const isRouted = (gateway: string) => routes.some((route) => route.gateway === gateway);
  const idle = [...router && routes.length > 0 ? [router] : [], ...others];
  return {
    address: yourIp,
    prefix: options.prefix || classPrefix(yourIp),
    server: serverId,
    routers: isLocal ? [ANY] : routers.filter(isHostAddress),
    routes,
    dns: dns.filter(isHostAddress),
    ...(hostname === undefined ? {} : { hostname: withoutRoot(hostname) }),
    // Many servers send several search domains in this option, separated by spaces.
    domains: domain.split(" ").filter((name) => name !== "").map(withoutRoot),
    ...(mtu === undefined ? {} : { mtu }),
    ...leaseTimes({ leaseSeconds, renewSeconds, rebindSeconds }, nowMs),
    ...filled({
      faults,
      search,
      ntp: ntp.filter(isHostAddress),
      unused: [
        ...unknown.map((code) => `DHCPv4 option ${code}`),
        ...idle.filter((one) => !isRouted(one)).map((one) => `DHCPv4 router ${one}`),
      ],
    }),
  };
}

function withDefault(routes: readonly Dhcp4Route[] = [], gateway?: string): readonly Dhcp4Route[] {
  const lacksOne = routes.length > 0 && routes.every(({ prefix }) => prefix > 0);
  return lacksOne && gateway ? [{ address: ANY, prefix: 0, gateway }, ...routes] : routes;
}

/** Removes the trailing dot from a fully qualified domain name. */
function withoutRoot(name: string): string {
  return name.replace(/\.$/, "");
}

/** Returns false for this-network, loopback, multicast and broadcast addresses. */
function isHostAddress(address: string): boolean {
  const [first = 0] = parseIpv4(address);
  return first !== 0 && first !== 127 && first < 224;
}

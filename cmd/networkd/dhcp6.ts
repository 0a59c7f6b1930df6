import {
  decodeDhcp6,
  DHCP6_OPTION,
  DHCP6_PORT,
  DHCP6_SERVERS,
  DHCP6_TYPE,
  type Dhcp6Identity,
  type Dhcp6Message,
  encodeDhcp6,
  formatMac,
  type Link,
  parseIpv6,
  parseMac,
} from "$lib/codec/mod.ts";
import { type DatagramChannel, type Exchange, listen, type Listener } from "./dhcp_client.ts";
import type { DhcpRequest, DhcpResponse } from "./dhcp_state.ts";
import { filled, type Lease, leaseTimes } from "./lease.ts";

/** Opens sockets on a link. */
export interface Dhcp6Deps {
  /** Opens a UDP channel on the DHCPv6 client port, which sends from the link-local address. */
  readonly datagrams6: (link: Link) => DatagramChannel;
}

/** Exchanges messages with DHCPv6 servers. The link must have a link-local address. */
export class Dhcp6Exchange implements Exchange {
  readonly protocol = "DHCPv6";
  #open: { readonly channel: DatagramChannel; readonly close: () => void } | undefined;

  constructor(readonly link: Link, readonly deps: Dhcp6Deps, readonly listener: Listener) {}

  send(outgoing: DhcpRequest): void {
    const { mac } = this.link;
    this.#open ??= this.#listen();
    this.#open.channel.send(encodeDhcp6(dhcp6Message(outgoing, mac)), {
      hostname: DHCP6_SERVERS,
      port: DHCP6_PORT.SERVER,
    });
  }

  /** Does nothing, because the kernel detects duplicate IPv6 addresses itself. */
  check(): Disposable {
    return { [Symbol.dispose]: () => {} };
  }

  close(): void {
    this.#open?.close();
    this.#open = undefined;
  }

  #listen() {
    const { mac } = this.link;
    const channel = this.deps.datagrams6(this.link);
    const close = listen(
      channel,
      this.listener,
      (bytes) => dhcp6Response(decodeDhcp6(bytes), mac, this.listener.nowMs()),
    );
    return { channel, close };
  }
}

/**
 * The DUID-LL prefix (RFC 8415, 11.4): type 3, hardware type 1. This kind of client ID is derived
 * from the MAC address, so it is stable without being stored.
 */
const DUID_HEAD = [0, 3, 0, 1];
/** The DHCPv6 options that networkd uses, in addition to the address. */
const REQUESTED_OPTIONS = [
  DHCP6_OPTION.DNS,
  DHCP6_OPTION.DOMAINS,
  DHCP6_OPTION.NTP,
  DHCP6_OPTION.SNTP,
  DHCP6_OPTION.HOSTNAME,
];
const PREFIX = 128;
const MESSAGE: Readonly<Record<DhcpRequest["kind"], number>> = {
  discover: DHCP6_TYPE.SOLICIT,
  request: DHCP6_TYPE.REQUEST,
  renew: DHCP6_TYPE.RENEW,
  // Send Rebind, because Confirm would only check the prefix and not extend the lease.
  reboot: DHCP6_TYPE.REBIND,
  rebind: DHCP6_TYPE.REBIND,
  release: DHCP6_TYPE.RELEASE,
  decline: DHCP6_TYPE.DECLINE,
};
/** Status code NoBinding: the server does not know the lease. */
const NO_BINDING = 3;

/** Builds the DHCPv6 message to send from the link with this MAC address. */
export function dhcp6Message(outgoing: DhcpRequest, mac: string): Dhcp6Message {
  return {
    type: MESSAGE[outgoing.kind],
    xid: outgoing.xid,
    options: {
      clientId: duidOf(mac),
      ...("server" in outgoing ? { serverId: bytesOf(outgoing.server) } : {}),
      identity: {
        id: iaidOf(mac),
        renewSeconds: 0,
        rebindSeconds: 0,
        ...("address" in outgoing
          ? { address: { address: outgoing.address, preferredSeconds: 0, validSeconds: 0 } }
          : {}),
      },
      elapsed: Math.min(outgoing.secs * 100, 0xffff),
      requested: REQUESTED_OPTIONS,
    },
  };
}

/** Interprets a message received at `nowMs`. Returns undefined if it isn't usable by `mac`. */
export function dhcp6Response(
  message: Dhcp6Message,
  mac: string,
  nowMs: number,
): DhcpResponse | undefined {
  const { type, xid, options } = message;
  const { clientId, serverId, identity } = options;
  if (!clientId || formatMac(clientId) !== formatMac(duidOf(mac)) || !serverId) return undefined;
  if (identity !== undefined && identity.id !== iaidOf(mac)) return undefined;
  const server = formatMac(serverId);
  const granted = !options.status && !identity?.status ? usable(identity) : undefined;
  if (type === DHCP6_TYPE.ADVERTISE) {
    return granted && { type: "offer", xid, server, address: granted.address };
  }
  if (type !== DHCP6_TYPE.REPLY) return undefined;
  if (granted) return { type: "grant", xid, lease: leaseOf(granted, server, message, nowMs) };
  return { type: identity?.status === NO_BINDING ? "forgotten" : "refusal", xid, server };
}

function usable(identity: Dhcp6Identity | undefined): Granted | undefined {
  const { address } = identity ?? {};
  if (!identity || !address || address.validSeconds === 0 || !isHostAddress(address.address)) {
    return undefined;
  }
  return { ...address, renewSeconds: identity.renewSeconds, rebindSeconds: identity.rebindSeconds };
}

interface Granted {
  readonly address: string;
  readonly preferredSeconds: number;
  readonly validSeconds: number;
  readonly renewSeconds: number;
  readonly rebindSeconds: number;
}

/** Returns the lease in a reply. It has no routes, since those come from router advertisements. */
function leaseOf(granted: Granted, server: string, message: Dhcp6Message, nowMs: number): Lease {
  const preferredSeconds = Math.min(granted.preferredSeconds, granted.validSeconds);
  const { dns = [], domains = [], ntp = [], sntp = [], hostname } = message.options;
  const isServer = (server: string) =>
    server.includes(":") ? isHostAddress(server) : /^[a-z\d][a-z\d.-]*$/i.test(server);
  // Link-local name servers are unusable too, because resolv.conf would need the interface name.
  const unusable = dns.filter((address) => !isHostAddress(address));
  return {
    address: granted.address,
    prefix: PREFIX,
    server,
    routers: [],
    routes: [],
    dns: dns.filter(isHostAddress),
    domains,
    ...hostname ? { hostname } : {},
    ...leaseTimes({
      leaseSeconds: granted.validSeconds,
      // RFC 8415, 14.2: if the server sends no T1 and T2, the client chooses them.
      renewSeconds: granted.renewSeconds || preferredSeconds * 0.5,
      rebindSeconds: granted.rebindSeconds || preferredSeconds * 0.8,
    }, nowMs),
    ...filled({
      faults: [
        ...message.faults ?? [],
        ...unusable.map((address) => `Cannot use ${address} as a DNS server`),
        ...[...ntp, ...sntp].filter((one) => !isServer(one))
          .map((server) => `Cannot use ${JSON.stringify(server)} as an NTP server`),
      ],
      ntp: [...ntp, ...sntp].filter(isServer),
      unused: (message.unknown ?? []).map((code) => `DHCPv6 option ${code}`),
    }),
  };
}

/** Returns false for unspecified, loopback, link-local and multicast addresses. */
function isHostAddress(address: string): boolean {
  const bytes = parseIpv6(address);
  const [first = 0, second = 0] = bytes;
  // Check more than the first byte, because it is also zero in the NAT64 prefix, 64:ff9b::/96.
  return bytes.subarray(0, 8).some((byte) => byte !== 0) && first !== 0xff &&
    !(first === 0xfe && (second & 0xc0) === 0x80);
}

function duidOf(mac: string): Uint8Array {
  return Uint8Array.of(...DUID_HEAD, ...parseMac(mac));
}

/** Returns the IAID, which is the last four bytes of the MAC address. */
function iaidOf(mac: string): number {
  return parseMac(mac).subarray(2).reduce((number, byte) => number * 256 + byte, 0);
}

function bytesOf(duid: string): Uint8Array {
  return Uint8Array.from(duid.split(":"), (byte) => parseInt(byte, 16));
}

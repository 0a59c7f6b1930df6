import { isDeepStrictEqual } from "node:util";
import { systemClock } from "$lib/clock/mod.ts";
import {
  isWireguardKey,
  networkOf,
  parseHostCidr,
  parseIp,
  type WireguardDevice,
  type WireguardPeer,
} from "$lib/codec/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ignoredLinks } from "./interface_plan.ts";
import type { Change } from "./reconcile.ts";
import type { WireguardConfig, WireguardPeerConfig } from "./interface_config.ts";
import type { Settings } from "./settings.ts";

/**
 * Returns the changes to existing WireGuard interfaces. `applied` holds their last settings as
 * JSON.
 */
export function tunnelChanges(
  settings: Settings,
  tunnels: readonly WireguardDevice[],
  applied: ReadonlyMap<string, string>,
  addressOf: AddressOf,
): { readonly changes: readonly Change[]; readonly faults: readonly string[] } {
  const faults: string[] = [];
  const ignored = ignoredLinks(settings);
  const changes = settings.network.interfaces.flatMap((config): Change[] => {
    const { interface: name, virtual } = config;
    if (virtual?.kind !== "wireguard" || ignored.has(name)) return [];
    try {
      const wanted = wireguardDevice(name, virtual, addressOf, faults);
      const held = tunnels.find((tunnel) => tunnel.name === name);
      const device = held && wireguardChange(wanted, held, applied.get(name));
      return device ? [{ type: "tunnel", wanted, device }] : [];
    } catch (error) {
      faults.push(`${name}: ${messageOf(error)}`);
      return [];
    }
  });
  return { changes, faults };
}

/** Returns the address of a host, or undefined until it is resolved. */
export type AddressOf = (host: string) => string | undefined;

/**
 * Converts the configuration of a WireGuard interface. Leaves out invalid peers and reports them.
 *
 * @throws {SyntaxError} if the private key is invalid
 */
function wireguardDevice(
  name: string,
  config: WireguardConfig,
  addressOf: AddressOf,
  faults: string[],
): WireguardDevice {
  const { privateKey, listenPort, firewallMark, peers } = config;
  return {
    name,
    ...(privateKey === undefined ? {} : { privateKey: clamped(privateKey) }),
    ...(listenPort === undefined ? {} : { listenPort }),
    firewallMark,
    // An invalid peer must not disconnect the others.
    peers: peers.flatMap((peer) => {
      try {
        return [peerOf(peer, addressOf)];
      } catch (error) {
        faults.push(`${name}: ${messageOf(error)}`);
        return [];
      }
    }),
  };
}

/**
 * Converts the configuration of a peer.
 *
 * @throws {SyntaxError} that names the invalid field
 */
function peerOf(peer: WireguardPeerConfig, addressOf: AddressOf): WireguardPeer {
  const { publicKey, keepaliveSeconds } = peer;
  if (!isWireguardKey(publicKey)) {
    throw new SyntaxError("Cannot use publicKey: expected 32 bytes in base64");
  }
  const endpoint = peer.endpoint === undefined ? undefined : endpointOf(peer.endpoint, addressOf);
  return {
    publicKey,
    ...(endpoint ? { endpoint } : {}),
    keepaliveSeconds,
    allowedIps: peer.allowedIps.map((text) => networkOf(parseHostCidr(text))),
  };
}

function endpointOf(text: string, addressOf: AddressOf): WireguardPeer["endpoint"] {
  const { host, port } = splitEndpoint(text);
  const address = isIp(host) ? host : addressOf(host);
  return address === undefined ? undefined : { address, port };
}

/** The port of a peer whose endpoint has none, as in the examples of Talos 0.9. */
const DEFAULT_PORT = "51820";

/** Parses `<host>:<port>` or `[<address>]:<port>`. @throws {SyntaxError} */
function splitEndpoint(text: string): { readonly host: string; readonly port: number } {
  const [, ipv6, host, digits = DEFAULT_PORT] =
    /^(?:\[([^\]]+)\]|([^:]+))(?::(\d{1,5}))?$/.exec(text) ?? [];
  const port = ipv6 || host ? Number(digits) : NaN;
  if (!(port > 0 && port < 65536)) {
    throw new SyntaxError(`Cannot use endpoint ${JSON.stringify(text)}: expected <host>:<port>`);
  }
  return { host: ipv6 ?? host ?? "", port };
}

function isIp(text: string): boolean {
  try {
    parseIp(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Returns what to set, or undefined if nothing changed. `applied` holds the last settings as JSON.
 */
function wireguardChange(
  wanted: WireguardDevice,
  held: WireguardDevice,
  applied: string | undefined,
): WireguardDevice | undefined {
  const keys = new Set(wanted.peers.map(({ publicKey }) => publicKey));
  const gone = held.peers.filter(({ publicKey }) => !keys.has(publicKey))
    .map(({ publicKey }) => ({ publicKey, allowedIps: [], remove: true }));
  const same = applied === JSON.stringify(wanted) && gone.length === 0 && hasSettings(held, wanted);
  if (same) return undefined;
  const before = applied === undefined ? [] : (JSON.parse(applied) as WireguardDevice).peers;
  const peers = wanted.peers.map((peer) => {
    const earlier = before.find(({ publicKey }) => publicKey === peer.publicKey);
    const current = held.peers.find(({ publicKey }) => publicKey === peer.publicKey);
    if (!earlier || !current?.endpoint) return peer;
    if (!isDeepStrictEqual(earlier.endpoint, peer.endpoint)) return peer;
    // The peer may have another address by now. Without an endpoint, the kernel keeps the current
    // one.
    const { endpoint: _, ...rest } = peer;
    return rest;
  });
  return { ...wanted, peers: [...peers, ...gone] };
}

function hasSettings(held: WireguardDevice, wanted: WireguardDevice): boolean {
  return (wanted.privateKey === undefined || wanted.privateKey === held.privateKey) &&
    (wanted.listenPort === undefined || wanted.listenPort === held.listenPort) &&
    wanted.firewallMark === held.firewallMark &&
    wanted.peers.every((peer) => {
      const known = held.peers.find(({ publicKey }) => publicKey === peer.publicKey);
      return known !== undefined && known.keepaliveSeconds === peer.keepaliveSeconds &&
        (peer.endpoint === undefined || known.endpoint !== undefined) &&
        allowed(known) === allowed(peer);
    });
}

function allowed({ allowedIps }: WireguardPeer): string {
  return allowedIps.map(({ address, prefix }) => `${address}/${prefix}`).sort().join();
}

/** Sets the bits that the curve demands (RFC 7748, 5), as the kernel does. */
function clamped(key: string): string {
  if (!isWireguardKey(key)) {
    throw new SyntaxError("Cannot use privateKey: expected 32 bytes in base64");
  }
  const bytes = Uint8Array.from(atob(key), (char) => char.charCodeAt(0));
  bytes[0] = (bytes[0] ?? 0) & 248;
  bytes[31] = ((bytes[31] ?? 0) & 127) | 64;
  return btoa(String.fromCharCode(...bytes));
}

export interface EndpointNamesDeps {
  /** Returns all addresses of a host name. */
  readonly lookup: (host: string) => Promise<readonly string[]>;
  /** Called when `find` may have a new result, and when the next lookup is due. */
  readonly onChange: () => void;
  readonly log: (line: string) => void;
}

const RETRY_MS = 10_000;
/** How often to check whether a host has a new address. */
const REFRESH_MS = 60_000;

/** Resolves the host names of WireGuard peers every minute, as long as a peer uses them. */
export class EndpointNames {
  readonly #known = new Map<string, string>();
  /** Hosts that are being resolved, or waiting for their next attempt. */
  readonly #queried = new Set<string>();
  readonly #failed = new Set<string>();
  readonly #closed = new AbortController();

  constructor(readonly deps: EndpointNamesDeps) {}

  /** Returns the last known address of `host`, or undefined until it is resolved. */
  find(host: string): string | undefined {
    if (!this.#queried.has(host)) {
      this.#queried.add(host);
      void this.#resolve(host);
    }
    return this.#known.get(host);
  }

  close(): void {
    this.#closed.abort();
  }

  async #resolve(host: string): Promise<void> {
    const { signal } = this.#closed;
    let pauseMs = REFRESH_MS;
    try {
      const addresses = await this.deps.lookup(host);
      const known = this.#known.get(host);
      const [address] = addresses;
      this.#failed.delete(host);
      // DNS servers return several addresses in changing order, so keep one that is still valid.
      if (address !== undefined && (known === undefined || !addresses.includes(known))) {
        this.#known.set(host, address);
        if (!signal.aborted) this.deps.onChange();
      }
    } catch (error) {
      pauseMs = RETRY_MS;
      if (!signal.aborted && !this.#failed.has(host)) {
        const reason = messageOf(error);
        this.deps.log(`Cannot resolve WireGuard peer ${JSON.stringify(host)}: ${reason}`);
      }
      this.#failed.add(host);
    }
    await systemClock.sleep(pauseMs, signal);
    // The caller's next `find` starts the next lookup, so lookups end when the peer is removed.
    this.#queried.delete(host);
    if (!signal.aborted) this.deps.onChange();
  }
}

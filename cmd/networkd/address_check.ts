/** Checks with ARP whether other hosts use the IPv4 addresses of this machine (RFC 5227). */
import {
  ARPHRD,
  arpProbe,
  decodeArp,
  encodeArp,
  IFF,
  isArpConflict,
  type Link,
} from "$lib/codec/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { PacketChannel } from "./dhcp_client.ts";
import type { InterfacePlan } from "./interface_plan.ts";

export interface AddressCheckDeps {
  /** Sends and receives the ARP packets of the link. */
  readonly channel: PacketChannel;
  readonly mac: string;
  readonly address: string;
  /** When to repeat the probe in case a packet is lost, in milliseconds after the first one. */
  readonly repeatMs: readonly number[];
  /**
   * This machine's own hardware addresses. Their replies are no conflict, because Linux answers ARP
   * on any link for all its addresses.
   */
  readonly ownMacs?: readonly string[];
  /** Whether this machine already uses the address. Another host's probe is then no conflict. */
  readonly isInUse?: boolean;
  /** Called once, with the hardware address of the other host. */
  readonly onConflict: (mac: string) => void;
}

/** Sends ARP probes for an address and reports a conflict until disposed. */
export class AddressCheck implements Disposable {
  readonly #ended = new AbortController();
  readonly #timers: readonly ReturnType<typeof setTimeout>[];

  constructor(readonly deps: AddressCheckDeps) {
    const probe = encodeArp(arpProbe(deps.mac, deps.address));
    this.#listen().catch(() => {});
    this.#send(probe);
    this.#timers = deps.repeatMs.map((ms) => setTimeout(() => this.#send(probe), ms));
  }

  [Symbol.dispose](): void {
    for (const timer of this.#timers) clearTimeout(timer);
    this.#ended.abort(new DOMException("address check ended", "AbortError"));
  }

  #send(probe: Uint8Array<ArrayBuffer>): void {
    try {
      this.deps.channel.send(probe);
    } catch {
      // The link has disappeared. The owner checks again when it is back.
    }
  }

  async #listen(): Promise<void> {
    using channel = this.deps.channel;
    while (!this.#ended.signal.aborted) {
      const mac = this.#conflictIn(await channel.receive(this.#ended.signal));
      if (mac !== undefined) return this.deps.onConflict(mac);
    }
  }

  /** Returns the hardware address of another host that uses the address, or undefined. */
  #conflictIn(bytes: Uint8Array): string | undefined {
    const { mac, address, ownMacs = [], isInUse } = this.deps;
    try {
      const packet = decodeArp(bytes);
      // Switches send such probes to track which addresses are behind a port.
      if (isInUse && packet.senderIp !== address) return undefined;
      return isArpConflict(packet, mac, address) && !ownMacs.includes(packet.senderMac)
        ? packet.senderMac
        : undefined;
    } catch {
      return undefined;
    }
  }
}

/**
 * When to repeat the ARP probe. The last time is late, because a switch port with spanning tree
 * forwards nothing for the first 30 seconds.
 */
const REPEAT_MS = [1_000, 35_000];
const END_MS = 40_000;

/** Returns the problem that another host uses a static address. */
export function conflictProblem(link: string, address: string, mac?: string): Problem {
  const host = mac === undefined ? "another host" : `the host with MAC address ${mac}`;
  const detail = `${link}: ${host} is also using ${address}`;
  return { code: "network.addressConflict", subject: address, detail };
}

export interface StaticAddressChecksDeps {
  readonly arpPackets: (link: Link) => PacketChannel;
  readonly log: (line: string) => void;
  readonly onProblems: (problems: Problem[]) => void;
}

/**
 * Reports which other hosts use the static IPv4 addresses of this machine. The addresses stay,
 * since the mistake may be on the other host. The kernel itself checks only IPv6 addresses.
 */
export class StaticAddressChecks {
  /**
   * A key for each address that was checked as of the last update. It consists of the link, the
   * address, and the number of times that the link has lost its carrier.
   */
  #started = new Set<string>();
  readonly #running = new Map<AddressCheck, ReturnType<typeof setTimeout>>();
  /** The current conflicts, by the same keys as in `#started`. */
  readonly #conflicts = new Map<string, Problem>();

  constructor(readonly deps: StaticAddressChecksDeps) {}

  /** Checks new addresses, and all addresses of a link that was reconnected. */
  update(interfaces: readonly InterfacePlan[], links: readonly Link[]): void {
    const previous = this.#started;
    this.#started = new Set();
    for (const { link, addresses } of interfaces) {
      if (link.type !== ARPHRD.ETHER || (link.flags & IFF.LOWER_UP) === 0) continue;
      for (const { address } of addresses) {
        const key = `${link.index} ${address} ${link.carrierLosses}`;
        if (address.includes(":") || this.#started.has(key)) continue;
        this.#started.add(key);
        if (!previous.has(key)) this.#start(key, link, address, links.map(({ mac }) => mac));
      }
    }
    for (const key of previous.difference(this.#started)) this.#report(key, undefined);
  }

  #report(key: string, problem: Problem | undefined): void {
    if (problem && this.#started.has(key)) this.#conflicts.set(key, problem);
    else this.#conflicts.delete(key);
    this.deps.onProblems([...this.#conflicts.values()]);
  }

  /** Ends all checks. */
  close(): void {
    for (const [check, timer] of this.#running) {
      clearTimeout(timer);
      check[Symbol.dispose]();
    }
  }

  /**
   * Starts the check of one address. After a conflict, the check is repeated until the other host
   * has given the address up.
   */
  #start(key: string, link: Link, address: string, ownMacs: readonly string[]): void {
    const { arpPackets, log } = this.deps;
    let conflict: Problem | undefined;
    try {
      const check = new AddressCheck({
        channel: arpPackets(link),
        mac: link.mac,
        address,
        repeatMs: REPEAT_MS,
        ownMacs,
        isInUse: true,
        onConflict: (mac) => this.#report(key, conflict = conflictProblem(link.name, address, mac)),
      });
      const end = () => {
        this.#running.delete(check);
        check[Symbol.dispose]();
        if (!conflict) this.#report(key, undefined);
        else if (this.#started.has(key)) this.#start(key, link, address, ownMacs);
      };
      this.#running.set(check, setTimeout(end, END_MS));
    } catch (error) {
      log(`${link.name}: ${messageOf(error)}`);
    }
  }
}

import { IFF, type Link } from "$lib/codec/mod.ts";
import { type Dhcp4Deps, Dhcp4Exchange } from "./dhcp4.ts";
import { type Dhcp6Deps, Dhcp6Exchange } from "./dhcp6.ts";
import { DhcpClient, type Listener } from "./dhcp_client.ts";
import { dhcpFamilies, type InterfacePlan, type IpFamily } from "./interface_plan.ts";
import { addressKey, earlierAddress, hasLinkLocal, type KernelNetwork } from "./reconcile.ts";
import type { Lease, Leases } from "./lease.ts";

export interface DhcpClientsDeps extends Dhcp4Deps, Dhcp6Deps {
  readonly nowMs: () => number;
  readonly log: (line: string) => void;
  /** Returns when networkd added an address, by addressKey(), or undefined if it did not. */
  readonly addedMs: (key: string) => number | undefined;
  /**
   * Called before the first DHCPv6 message on a link, as its routes come from router
   * advertisements.
   */
  readonly onDhcp6: (link: Link) => void;
  /** Called when a lease is new, changed or lost, possibly during `sync`. */
  readonly onLease: () => void;
  /** Called when the first attempts on a link got no response. */
  readonly onUnanswered: () => void;
}

/** The DHCP client for one address family on one link. */
interface ManagedClient {
  readonly client: DhcpClient;
  readonly family: IpFamily;
  lease: Lease | undefined;
  carrier: boolean;
  carrierLosses: number;
  unanswered: boolean;
}

/** The kernel has finished duplicate address detection this long after an address was added. */
const DETECTION_MS = 5_000;

/** Runs a DHCP client for each link and address family that uses DHCP. */
export class DhcpClients {
  /** The clients by link index and address family. */
  readonly #clients = new Map<string, ManagedClient>();
  #hostname: string | undefined;

  constructor(readonly deps: DhcpClientsDeps) {}

  /**
   * Starts and stops clients so that they match the plan.
   *
   * @param hostname what DHCPv4 servers are told; a new one reaches them at once
   */
  sync(interfaces: readonly InterfacePlan[], now: KernelNetwork, hostname?: string): void {
    for (const [key, { client, family, lease }] of this.#clients) {
      const plan = interfaces.find(({ link }) => link.index === client.link.index);
      // With `failOverMac`, a bond changes its hardware address when a member fails. The node must
      // keep its lease then: for the new hardware address, the server would assign another address.
      const isSame = plan?.link.mac === client.link.mac ||
        (plan?.link.kind === "bond" && lease !== undefined);
      // The sockets of a client are bound to the name of its link.
      const hasName = plan?.link.name === client.link.name;
      if (hasName && dhcpFamilies(plan).includes(family) && isSame) continue;
      this.#clients.delete(key);
      // Release the lease if the link is still managed, but not if it is gone, renamed or ignored.
      if (hasName) client.release();
      else client.close();
    }
    this.#announce(hostname);
    for (const plan of interfaces) {
      for (const family of dhcpFamilies(plan)) this.#follow(plan.link, family, now);
    }
  }

  /** Returns all leases, IPv4 first. */
  leases(): Leases {
    const held = [...this.#clients.values()].toSorted((a, b) => a.family - b.family);
    const leases = new Map<number, readonly Lease[]>();
    for (const { client: { link }, lease } of held) {
      if (lease) leases.set(link.index, [...leases.get(link.index) ?? [], lease]);
    }
    return leases;
  }

  /**
   * Returns whether each client has a lease, got no response, or has no carrier.
   *
   * @param awaitsCarrier whether links may still get a carrier
   */
  haveTried(awaitsCarrier: boolean): boolean {
    return [...this.#clients.values()].every(({ lease, carrier, unanswered }) =>
      lease || unanswered || (!carrier && !awaitsCarrier)
    );
  }

  /** Requests all leases again. */
  confirmLeases(): void {
    for (const { client, lease, carrier } of this.#clients.values()) {
      if (lease && carrier) client.start();
    }
  }

  /** Stops all clients without releasing their leases. */
  close(): void {
    for (const { client } of this.#clients.values()) client.close();
  }

  #announce(hostname: string | undefined): void {
    if (hostname === this.#hostname) return;
    this.#hostname = hostname;
    for (const { client, family } of this.#clients.values()) {
      if (family === 4) client.renew();
    }
  }

  /** Starts the client whenever the link gets a carrier. */
  #follow(link: Link, family: IpFamily, now: KernelNetwork): void {
    const key = `${link.index} ${family}`;
    const managed = this.#clients.get(key) ?? this.#newClient(link, family);
    this.#clients.set(key, managed);
    const carrier = (link.flags & IFF.LOWER_UP) !== 0 && (family === 4 || hasLinkLocal(link, now));
    // The kernel reports carrier changes at most once a second. Shorter losses only show in the
    // counter.
    const isNewCarrier = carrier &&
      (!managed.carrier || link.carrierLosses !== managed.carrierLosses);
    Object.assign(managed, { carrier, carrierLosses: link.carrierLosses });
    if (isNewCarrier) managed.client.start(earlierAddress(link, family, now));
    else if (carrier) this.#declineDuplicate(managed, now);
  }

  /** Declines a leased IPv6 address if duplicate address detection failed. */
  #declineDuplicate({ family, client, lease }: ManagedClient, { addresses }: KernelNetwork): void {
    if (family === 4 || !lease) return;
    const key = addressKey({ ...lease, index: client.link.index });
    const held = addresses.find((address) => addressKey(address) === key);
    const sinceMs = this.deps.nowMs() - (this.deps.addedMs(key) ?? -Infinity);
    // The kernel removes a duplicate address with a finite lifetime instead of flagging it.
    if (held ? held.duplicate : sinceMs < DETECTION_MS) client.conflict(lease.address);
  }

  #newClient(link: Link, family: IpFamily): ManagedClient {
    const { nowMs, log } = this.deps;
    if (family === 6) this.deps.onDhcp6(link);
    const exchange = (listener: Listener) =>
      family === 4
        ? new Dhcp4Exchange(link, { ...this.deps, hostname: () => this.#hostname }, listener)
        : new Dhcp6Exchange(link, this.deps, listener);
    const onLease = (lease: Lease | undefined) => {
      managed.lease = lease;
      this.deps.onLease();
    };
    const onUnanswered = () => {
      managed.unanswered = true;
      this.deps.onUnanswered();
    };
    const client = new DhcpClient(link, { exchange, nowMs, log, onLease, onUnanswered });
    const managed: ManagedClient = {
      client,
      family,
      lease: undefined,
      carrier: false,
      carrierLosses: 0,
      unanswered: false,
    };
    return managed;
  }
}

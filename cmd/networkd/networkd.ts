import { type Address, ARPHRD, RTPROT } from "$lib/codec/mod.ts";
import { isNumberedName } from "$lib/config/device_selector.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { conflictProblem, StaticAddressChecks } from "./address_check.ts";
import { DhcpClients } from "./dhcp_clients.ts";
import { GatewayChecks, usedGateways } from "./gateway_check.ts";
import {
  type InterfacePlan,
  type InterfacePlans,
  interfacePlans,
  isConnected,
  unusedPlans,
} from "./interface_plan.ts";
import { linkNamesRecord, renames } from "./link_names.ts";
import { announcedName } from "./names.ts";
import { NameserverChecks } from "./nameserver_checks.ts";
import { EndpointNames, tunnelChanges } from "./wireguard.ts";
import { OriginalMtus } from "./mtus.ts";
import { networkPlan } from "./network_plan.ts";
import { ignoredProblems, type Origins } from "./origins.ts";
import {
  currentOrigins,
  dhcpProblems,
  linkProblems,
  NetworkProblems,
  NO_HOSTNAME,
  routeProblems,
  summarized,
} from "./problems.ts";
import { networkStatus } from "./network_api.ts";
import {
  addressKey,
  type AddressOrigin,
  type Change,
  changesTo,
  type KernelNetwork,
} from "./reconcile.ts";
import { describe } from "./kernel.ts";
import type { Settings } from "./settings.ts";
import type { NetworkdDeps } from "./system.ts";
import { fallbackOf, interruptedLinks, virtualChanges } from "./virtual_plan.ts";
import { NodeNames } from "./node_names.ts";

const COALESCE_MS = 50;
/** How old the list of the links of pods can be. Each new list is work for machined, too. */
const STATUS_DELAY_MS = 30_000;
const RETRY_MS = 5_000;
/**
 * Retry interval until networkd is ready, as the modules for virtual links may still be loading.
 */
const EARLY_RETRY_MS = 1_000;
const DUPLICATE_RETRY_MS = 60_000;
/** When to announce a virtual IP after adding it, in milliseconds. */
const ANNOUNCE_MS = [0, 1_000, 3_000];
/** How long networkd waits at boot for a link to get a carrier. */
const CARRIER_WAIT_MS = 4_000;
const READY_WAIT_MS = 10_000;
/**
 * The smallest jump of the wall clock that counts as a suspension. Smaller jumps can be corrections
 * by NTP, and no lease is that short.
 */
const CLOCK_JUMP_MS = 60_000;
/**
 * Maximum number of rounds in one pass. Several are needed, because some changes depend on others:
 * a bond is created, then its members join, and then its VLAN is created.
 */
const MAX_ROUNDS = 6;

/** Configures the network of the kernel according to settings and leases. */
export class Networkd {
  #settings: Settings | undefined;
  readonly #clients: DhcpClients;
  /** Indexes of the links that were managed before. */
  readonly #seen = new Set<number>();
  readonly #mtus = new OriginalMtus();
  readonly #owned = new Map<string, AddressOrigin>();
  /** Time at which each address was added, by addressKey(). */
  readonly #addedMs = new Map<string, number>();
  /** Last options of virtual links as JSON, by name. */
  readonly #linkOptions = new Map<string, string>();
  /** Last settings of WireGuard interfaces as JSON, by name. */
  readonly #tunnels = new Map<string, string>();
  readonly #endpoints: EndpointNames;
  readonly #addressChecks: StaticAddressChecks;
  readonly #nameserverChecks: NameserverChecks;
  readonly #gatewayChecks: GatewayChecks;
  readonly #problems: NetworkProblems;
  #origins: Origins = new Map();
  /**
   * The last attempted renames as JSON. They are not tried again, because the links would go down
   * in every pass if the kernel refuses them.
   */
  #renames = "";
  readonly #logged = new Set<string>();
  /** The last error in #try(). */
  #lastError = "";
  readonly #timers = new Map<string, ReturnType<typeof setTimeout>>();
  readonly #names: NodeNames;
  #awaitsCarrier = true;
  #ignoresRoutesWithLinkdown: boolean | undefined;
  #ready = false;
  #closed = false;
  /** Difference between the wall clock and the monotonic clock at the last check. */
  #clockOffsetMs: number;

  constructor(readonly deps: NetworkdDeps) {
    this.#clients = new DhcpClients({
      ...deps,
      addedMs: (key) => this.#addedMs.get(key),
      onDhcp6: (link) => this.#try(() => deps.acceptRouterAdvertisements(link, true)),
      // The pass is deferred, because this callback can run in the middle of another pass.
      onLease: () => this.#after("lease", 0, () => this.pass()),
      onUnanswered: () => this.wake(),
    });
    this.#endpoints = new EndpointNames({ ...deps, onChange: () => this.wake() });
    this.#names = new NodeNames({
      ...deps,
      attempt: (run) => void this.#try(run),
      logOnce: (line) => this.#logOnce([line]),
      after: (name, ms, run) => this.#after(name, ms, run),
      onWaitOver: () => this.pass(),
    });
    this.#problems = new NetworkProblems(
      deps.onProblems,
      ({ code, subject }) =>
        this.#origins.get(code === "dns.noAnswer" ? this.#names.nameservers[0] ?? "" : subject),
    );
    const reporting = (part: string) => ({ ...deps, onProblems: this.#problems.of(part) });
    this.#addressChecks = new StaticAddressChecks(reporting("addresses"));
    this.#gatewayChecks = new GatewayChecks(reporting("gateways"));
    this.#nameserverChecks = new NameserverChecks(reporting("name servers"));
    this.#clockOffsetMs = Date.now() - deps.nowMs();
  }

  /** Applies new settings. */
  configure(given: Settings): void {
    let settings = given;
    this.#try(() => settings = given.select(this.deps.kernel.read().links));
    if (!this.#settings) {
      this.#after("carrier", CARRIER_WAIT_MS, () => {
        this.#awaitsCarrier = false;
        this.pass();
      });
      this.#after("ready", READY_WAIT_MS, () => this.#becomeReady());
    }
    this.#names.configure(settings, this.#settings);
    this.#settings = settings;
    this.#logged.clear();
    this.pass();
  }

  /** Schedules a pass soon after a change in the kernel. Combines several changes. */
  wake(): void {
    if (!this.#timers.has("wake")) this.#after("wake", COALESCE_MS, () => this.pass());
  }

  /** Schedules a later pass, for a change that only has to appear in the status. */
  wakeLater(): void {
    if (!this.#timers.has("later")) this.#after("later", STATUS_DELAY_MS, () => this.pass());
  }

  /**
   * Requests all leases again if the wall clock has jumped ahead since the last call. Then the
   * machine was probably suspended, and the server may have given its address to another one.
   */
  checkClock(): void {
    const beforeMs = this.#clockOffsetMs;
    this.#clockOffsetMs = Date.now() - this.deps.nowMs();
    if (this.#clockOffsetMs - beforeMs < CLOCK_JUMP_MS) return;
    this.#clients.confirmLeases();
  }

  /** Stops. Addresses, routes and leases stay. */
  async close(): Promise<void> {
    this.#closed = true;
    for (const timer of this.#timers.values()) clearTimeout(timer);
    this.#clients.close();
    this.#endpoints.close();
    this.#addressChecks.close();
    this.#nameserverChecks.close();
    this.#gatewayChecks.close();
    await this.#names.written;
  }

  /**
   * Compares the current with the desired state and changes the kernel. Logs errors and retries.
   */
  pass(): void {
    if (!this.#settings || this.#closed) return;
    try {
      this.#pass(this.#settings);
    } catch (error) {
      this.#logOnce([messageOf(error)]);
      this.#after("retry", RETRY_MS, () => this.pass());
    }
  }

  /** Gives the adapters their names. Returns the network after that. */
  #rename(settings: Settings): KernelNetwork {
    const now = this.deps.kernel.read();
    const changes = renames(settings, now.links);
    if (changes.length === 0 || JSON.stringify(changes) === this.#renames) return now;
    this.#renames = JSON.stringify(changes);
    this.#apply(changes, new Map());
    const after = this.deps.kernel.read();
    for (const { index, name, mac } of after.links) {
      const former = now.links.find((link) => link.index === index)?.name ?? name;
      if (former !== name) {
        const reason = isNumberedName(name)
          ? "the machine's NICs have changed"
          : "net.ifnames is 1";
        this.deps.log(`${former} (${mac}) is now ${name}: ${reason}`);
      }
    }
    return after;
  }

  #pass(given: Settings): void {
    let now = this.#rename(given);
    const settings = this.#settings = given.select(now.links);
    let { interfaces, connected, changes, faults } = this.#decide(settings, now);
    const refused = new Map<string, string>();
    for (let round = 0; round < MAX_ROUNDS && changes.length > 0; round++) {
      this.#apply(changes, refused);
      now = this.deps.kernel.read();
      ({ interfaces, connected, changes, faults } = this.#decide(settings, now));
      changes = changes.filter((change) => !refused.has(describe(change)));
    }
    if (refused.size > 0) {
      this.#after("retry", this.#ready ? RETRY_MS : EARLY_RETRY_MS, () => this.pass());
    }
    for (const { link } of unusedPlans(settings, now.links)) this.#seen.delete(link.index);
    this.#ignoreDeadLinks(connected);
    const leases = this.#clients.leases();
    this.#origins = currentOrigins(settings, leases, now);
    this.#addressChecks.update(interfaces, now.links);
    this.#gatewayChecks.update(usedGateways(now));
    const hasTriedDhcp = this.#clients.haveTried(this.#awaitsCarrier);
    const { names, hostEntry } = this.#names.decide(settings, connected, leases, now.addresses, {
      awaitsCarrier: this.#awaitsCarrier,
      hasTriedDhcp,
    });
    const ignored = [...settings.faults, ...faults, ...names.faults];
    this.#logOnce([...ignored, ...settings.notes, ...names.notes]);
    this.#problems.of("pass")([
      ...linkProblems(settings, now.links),
      ...this.#recheckDuplicates(now),
      ...summarized("network.changeRefused", refused.values()),
      ...dhcpProblems(settings, interfaces, leases, now),
      ...routeProblems(now, settings.serviceSubnet),
      ...names.isProvisional && !this.#names.isWaiting ? [NO_HOSTNAME] : [],
      ...ignoredProblems(ignored, this.#origins),
    ]);
    this.#nameserverChecks.update(names.nameservers);
    this.#names.publish(names, settings);
    const isFinal = settings.configured && !this.#names.isWaiting;
    const record = settings.configured ? { linkNames: linkNamesRecord(settings, now.links) } : {};
    this.deps.onStatus({ ...networkStatus(now, names, isFinal ? hostEntry : ""), ...record });
    if (refused.size === 0 && hasTriedDhcp) this.#becomeReady();
  }

  /**
   * Returns static IPv6 addresses that another host uses, and adds them again later. The kernel
   * checks an address only once, and never uses it if that fails.
   */
  #recheckDuplicates({ addresses, links }: KernelNetwork): Problem[] {
    const duplicates = addresses.filter((address) =>
      address.duplicate && (this.#owned.get(addressKey(address)) ?? "temporary") !== "temporary"
    );
    const problems = duplicates.map(({ index, address }) =>
      conflictProblem(links.find((link) => link.index === index)?.name ?? "", address)
    );
    if (duplicates.length === 0 || this.#timers.has("duplicates")) return problems;
    this.#after("duplicates", DUPLICATE_RETRY_MS, () => {
      for (const address of duplicates) {
        this.#try(() => this.deps.kernel.change({ type: "removeAddress", address }));
      }
      this.pass();
    });
    return problems;
  }

  #ignoreDeadLinks(interfaces: readonly InterfacePlan[]): void {
    const ignore = isConnected(interfaces);
    if (ignore !== this.#ignoresRoutesWithLinkdown) {
      this.#try(() => this.deps.ignoreRoutesWithLinkdown(ignore));
    }
    this.#ignoresRoutesWithLinkdown = ignore;
  }

  /** Returns the changes that are needed now. */
  #decide(settings: Settings, now: KernelNetwork): InterfacePlans & {
    readonly changes: readonly Change[];
  } {
    const virtual = virtualChanges(settings, now.links, this.#linkOptions);
    const tunnels = tunnelChanges(
      settings,
      now.tunnels,
      this.#tunnels,
      (host) => this.#endpoints.find(host),
    );
    const { interfaces, connected, faults } = interfacePlans(settings, now.links);
    this.#keepAdvertisements(interfaces);
    // networkd may have configured an interface before the settings said to ignore it.
    const early = now.links.filter(({ index }) => this.#seen.has(index));
    const managed = this.#mtus.plan([...interfaces, ...unusedPlans(settings, early)]);
    this.#clients.sync(managed, now, announcedName(settings));
    const loopback = now.links.find(({ type }) => type === ARPHRD.LOOPBACK)?.index;
    const interrupted = interruptedLinks(virtual.changes, now.links);
    const plan = networkPlan(
      loopback,
      managed.filter(({ link }) => !interrupted.has(link.index)),
      this.#clients.leases(),
      this.deps.nowMs(),
    );
    const changes = [
      ...virtual.changes,
      ...tunnels.changes,
      ...changesTo(plan, now, this.#owned),
    ];
    const all = [...virtual.faults, ...tunnels.faults, ...faults, ...plan.faults];
    return { interfaces, connected, changes, faults: all };
  }

  /** Makes the changes. Logs those that the kernel refuses and adds their errors to `refused`. */
  #apply(changes: readonly Change[], refused: Map<string, string>): void {
    for (const change of changes) {
      const fallback = fallbackOf(change);
      if (this.#try(() => this.deps.kernel.change(change))) this.#remember(change);
      else if (fallback && this.#try(() => this.deps.kernel.change(fallback))) {
        this.#logOnce([
          `${fallback.link.name}: created the bond without any options except its mode`,
        ]);
        // Record the bond with all its options, so that later passes do not replace it.
        this.#remember(change);
      } else refused.set(describe(change), this.#lastError);
    }
  }

  #remember(change: Change): void {
    switch (change.type) {
      case "putAddress":
        this.#announce(change.address);
        this.#addedMs.set(addressKey(change.address), this.deps.nowMs());
        return void this.#owned.set(addressKey(change.address), this.#originOf(change.address));
      case "removeAddress":
        this.#addedMs.delete(addressKey(change.address));
        return void this.#owned.delete(addressKey(change.address));
      case "addLink":
        return void this.#linkOptions.set(change.link.name, JSON.stringify(change.link));
      case "removeLink":
        this.#tunnels.delete(change.link.name);
        return void this.#linkOptions.delete(change.link.name);
      case "tunnel":
        return void this.#tunnels.set(change.wanted.name, JSON.stringify(change.wanted));
    }
  }

  #originOf({ address, protocol }: Address): AddressOrigin {
    const isTemporary = protocol === RTPROT.DHCP || this.#settings?.shared.includes(address);
    return isTemporary ? "temporary" : this.#settings?.configured ? "configured" : "boot";
  }

  /**
   * Announces a virtual IP several times, as neighbors still have the previous node in their ARP
   * cache.
   */
  #announce({ index, address }: Address): void {
    if (!this.#settings?.shared.includes(address)) return;
    for (const [times, ms] of ANNOUNCE_MS.entries()) {
      this.#after(`announce ${address} ${times}`, ms, () => {
        if (this.#settings?.shared.includes(address)) {
          this.#try(() => this.deps.announce(index, address));
        }
      });
    }
  }

  /**
   * Keeps accepting router advertisements, or the node loses its default route when IPv6 forwarding
   * is turned on.
   */
  #keepAdvertisements(interfaces: readonly InterfacePlan[]): void {
    for (const { link } of interfaces) {
      if (this.#seen.has(link.index)) continue;
      this.#seen.add(link.index);
      this.#try(() => this.deps.acceptRouterAdvertisements(link, false));
    }
  }

  #becomeReady(): void {
    if (this.#ready || this.#closed) return;
    this.#ready = true;
    // Report readiness only after the pending writes to /etc.
    void this.#names.written.then(() => this.deps.onReady());
  }

  /** Returns whether `run` succeeds. Logs its error otherwise. */
  #try(run: () => void): boolean {
    try {
      run();
      return true;
    } catch (error) {
      this.#logOnce([this.#lastError = messageOf(error)]);
      return false;
    }
  }

  /** Logs each line only once until the settings change, as passes repeat. */
  #logOnce(lines: readonly string[]): void {
    for (const line of lines) {
      if (this.#logged.has(line)) continue;
      this.#logged.add(line);
      this.deps.log(line);
    }
  }

  #after(name: string, ms: number, run: () => void): void {
    if (this.#closed) return;
    clearTimeout(this.#timers.get(name));
    const timer = setTimeout(() => {
      this.#timers.delete(name);
      run();
    }, ms);
    this.#timers.set(name, timer);
  }
}

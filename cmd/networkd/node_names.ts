/**
 * Maintains the host name, /etc/hosts and /etc/resolv.conf, and decides how long to wait for DHCP
 * to provide a name.
 */
import { isDeepStrictEqual } from "node:util";
import type { Address } from "$lib/codec/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { InterfacePlan } from "./interface_plan.ts";
import type { Leases } from "./lease.ts";
import { decideNames, type FormerName, type Names, nextHostEntry } from "./names.ts";
import type { Settings } from "./settings.ts";
import type { NetworkdDeps } from "./system.ts";

const WRITE_RETRY_MS = 1_000;
/**
 * How long DHCP may provide the host name before it is derived from another address. A switch port
 * with spanning tree forwards nothing for the first 30 seconds.
 */
const NAME_WAIT_MS = 50_000;
/** The host name of the kernel before one is set. The kubelet and etcd do not start with it. */
const UNNAMED = "(none)";

export interface NodeNamesDeps
  extends Pick<NetworkdDeps, "log" | "setDomainName" | "setHostname" | "writeFile"> {
  /** Logs the error of `run` instead of throwing it. */
  readonly attempt: (run: () => void) => void;
  readonly logOnce: (line: string) => void;
  /** Starts a timer, which replaces the one with the same name. */
  readonly after: (name: string, ms: number, run: () => void) => void;
  readonly onWaitOver: () => void;
}

/** Keeps the state of the node's names from one pass of networkd to the next. */
export class NodeNames {
  #names: Partial<Names> = {};
  #former: FormerName = {};
  /** Whether the names are still those from before the configuration. */
  #isFirstConfig = false;
  #awaitsName = true;
  /** Whether the node has had a name since it read its configuration. */
  #wasNamed = false;
  /** Whether the last pass had a name and an address for the node. */
  #hadEntry = false;
  #writing: Promise<void> = Promise.resolve();

  constructor(readonly deps: NodeNamesDeps) {}

  /** Whether DHCP may still provide the host name. */
  get isWaiting(): boolean {
    return this.#awaitsName;
  }

  /** The name servers that were last written to /etc/resolv.conf. */
  get nameservers(): readonly string[] {
    return this.#names.nameservers ?? [];
  }

  /** Resolves when the pending writes to /etc have ended. */
  get written(): Promise<void> {
    return this.#writing;
  }

  /** Waits for a name again if the new settings can change it. */
  configure(settings: Settings, previous: Settings | undefined): void {
    const isFirstConfig = settings.configured && previous?.configured === false;
    const naming = (
      { network: one }: Partial<Settings> = {},
    ) => [one?.hostname, one?.platformHostname, one?.stableName, one?.interfaces];
    if (isFirstConfig || !isDeepStrictEqual(naming(settings), naming(previous))) {
      // The previous name may come from the previous settings.
      this.#former = {};
      this.#awaitName();
    }
    this.#isFirstConfig = isFirstConfig;
  }

  #awaitName(): void {
    this.#awaitsName = true;
    this.deps.after("name", NAME_WAIT_MS, () => {
      this.#awaitsName = false;
      this.deps.onWaitOver();
    });
  }

  /** Returns the names for this state of the network, and the entry of the node in /etc/hosts. */
  decide(
    settings: Settings,
    connected: readonly InterfacePlan[],
    leases: Leases,
    addresses: readonly Address[],
    { awaitsCarrier, hasTriedDhcp }: { awaitsCarrier: boolean; hasTriedDhcp: boolean },
  ): { names: Names; hostEntry: string } {
    const hostEntry = nextHostEntry(settings, connected, leases, addresses);
    const { previousHostEntry } = settings;
    const isKnown = hostEntry !== "" && hostEntry === previousHostEntry;
    // After a power failure, the switch or the DHCP server can start later than the node. The node
    // may then be named after another address than its first one, so the wait for the name restarts
    // with the first address.
    const isFirst = hostEntry !== "" && !this.#hadEntry && this.#former.hostname === undefined;
    this.#hadEntry = hostEntry !== "";
    if (isFirst) this.#awaitName();
    // The entry is the same as at the last start, so DHCP servers that have not responded would not
    // change the name.
    if (isKnown && hasTriedDhcp) this.#awaitsName = false;
    // A changed entry is unexpected only until the node has a name. Later changes come from new
    // settings.
    const isUnexpected = !this.#wasNamed && this.#awaitsName && previousHostEntry !== "" &&
      !isKnown;
    const names = decideNames(settings, connected, leases, this.#former, {
      awaitsCarrier,
      formerEntry: isUnexpected ? previousHostEntry : undefined,
      present: this.#awaitsName ? undefined : addresses,
    });
    return { names, hostEntry };
  }

  /** Sets the names in the kernel and in /etc, as far as they have changed. */
  publish(names: Names, { configured }: Settings): void {
    if (names.isProvisional) {
      // Take back the name from before the configuration, and set no provisional one. Other
      // machines without an address would get the same name, and a node cannot be renamed.
      if (this.#isFirstConfig && this.#names.hostname) {
        this.deps.attempt(() => this.deps.setHostname(UNNAMED));
        this.#names = { ...this.#names, hostname: "" };
      }
    } else {
      if (names.hostname !== this.#names.hostname) {
        this.deps.attempt(() => this.deps.setHostname(names.hostname));
        this.deps.log(`hostname: ${names.hostname}`);
      }
      this.#former = {
        hostname: names.hostname,
        ...(names.namedBy === undefined ? {} : { namedBy: names.namedBy }),
        ...(names.domain === undefined ? {} : { domain: names.domain }),
      };
    }
    this.#isFirstConfig = false;
    if (names.domain !== this.#names.domain) {
      this.deps.attempt(() => this.deps.setDomainName(names.domain ?? ""));
    }
    if (names.hosts !== this.#names.hosts) this.#write("hosts", names.hosts);
    if (names.resolvConf !== this.#names.resolvConf) this.#write("resolv.conf", names.resolvConf);
    // A provisional name was not set, so keep the previous one for the next comparison.
    this.#names = names.isProvisional ? { ...names, hostname: this.#names.hostname ?? "" } : names;
    this.#wasNamed ||= configured && !names.isProvisional;
  }

  /**
   * Serializes writes, so that the last content wins. Retries a failed write unless the content has
   * changed.
   */
  #write(name: "hosts" | "resolv.conf", text: string): void {
    this.#writing = this.#writing.then(() => this.deps.writeFile(name, text))
      .catch((error: unknown) => {
        this.deps.logOnce(messageOf(error));
        this.deps.after(`write ${name}`, WRITE_RETRY_MS, () => {
          const { hosts, resolvConf } = this.#names;
          if (text === (name === "hosts" ? hosts : resolvConf)) this.#write(name, text);
        });
      });
  }
}

import type { Clock } from "$lib/clock/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { sharedAddressesOf } from "../config/cluster_network.ts";
import type { Setting } from "../settings/setting.ts";

export interface SharedAddressesDeps {
  /**
   * Runs `work` while this machine holds the lock `name`. The signal for `work` is aborted when the
   * lock is lost.
   */
  readonly lock: (
    name: string,
    work: (lost: AbortSignal) => Promise<void>,
    signal: AbortSignal,
  ) => Promise<void>;
  /** Whether other machines can reach the address on this one. See isReachable(). */
  readonly isPresent: (address: string) => boolean;
  /** Returns the host of a ready API server while that of this machine is not. Never rejects. */
  readonly findBetter: (signal: AbortSignal) => Promise<string | undefined>;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/** Delay after a failed attempt or a lost lock. */
const RETRY_MS = 3_000;
/** How often to check that other machines can reach the address, and the API server. */
const CHECK_MS = 10_000;
/** Number of failed checks in a row after which this machine releases the address. */
const MAX_FAILED_CHECKS = 2;
/** Delay until this machine tries to get the address again after that. */
const ABSENT_RETRY_MS = 60_000;
const ABSENT = "it is not configured on any connected interface of this node";

/**
 * Name of the lock whose holder has the address. Talos 0.9 uses the same name.
 *
 * @throws {SyntaxError} if it is not an address
 */
export function electionOf(address: string): string {
  return `talos:v1:vip:election:${canonicalIp(address)}`;
}

/** Returns whether an interface with a carrier has the address. */
export function isReachable(
  { addresses, links }: Pick<NetworkStatus, "addresses" | "links">,
  address: string,
): boolean {
  const wanted = canonicalIp(address);
  return Object.values(addresses).some((held) =>
    held.address.replace(/\/.*$/, "") === wanted && links[held.linkName]?.linkState === true
  );
}

/** The virtual IPs in `machine.network.interfaces`. */
export function sharedAddressesSetting(
  addresses: Pick<SharedAddresses, "want">,
): Setting<readonly string[]> {
  return { name: "sharedAddresses", plan: sharedAddressesOf, apply: (all) => addresses.want(all) };
}

/** Tries to get each shared address (`vip`). Only one machine of the cluster has it at a time. */
export class SharedAddresses {
  /** The addresses that this machine has now. */
  readonly held = new Latest<readonly string[]>([]);

  readonly #released = new AbortController();
  readonly #campaigns = new Map<string, AbortController>();

  constructor(readonly deps: SharedAddressesDeps) {}

  /** Tries to get these addresses, and releases all others. */
  want(addresses: readonly string[]): void {
    for (const [address, campaign] of this.#campaigns) {
      if (addresses.includes(address)) continue;
      campaign.abort();
      this.#campaigns.delete(address);
    }
    for (const address of addresses) {
      if (this.#campaigns.has(address)) continue;
      const campaign = new AbortController();
      this.#campaigns.set(address, campaign);
      void this.#campaign(address, AbortSignal.any([this.#released.signal, campaign.signal]));
    }
  }

  /**
   * Releases all addresses for the rest of this boot. Call it before the API server stops, so that
   * its clients reach another one, and before networkd stops, which removes the address.
   */
  release(): void {
    this.#released.abort();
  }

  async #campaign(address: string, signal: AbortSignal): Promise<void> {
    const { lock, clock, log } = this.deps;
    // etcd may be unavailable for hours.
    const logFault = logChanges(log);
    while (!signal.aborted) {
      let retryMs = RETRY_MS;
      try {
        await lock(electionOf(address), async (lost) => {
          const fault = await this.#apiFault(lost) ?? await this.#hold(address, lost);
          if (lost.aborted) return;
          retryMs = fault === ABSENT ? ABSENT_RETRY_MS : CHECK_MS;
          throw new Error(`released because ${fault}`);
        }, signal);
        logFault("");
      } catch (error) {
        if (!signal.aborted) logFault(`virtual IP ${address}: ${messageOf(error)}`);
      }
      await clock.sleep(retryMs, signal);
    }
  }

  /** Keeps the address until the lock is lost, or until the checks fail. Returns why they did. */
  async #hold(address: string, lost: AbortSignal): Promise<string | undefined> {
    if (lost.aborted) return undefined;
    this.deps.log(`virtual IP ${address} was added to this node`);
    this.held.set([...this.held.value ?? [], address]);
    const { clock, isPresent } = this.deps;
    let fault: string | undefined;
    for (let failed = 0; failed < MAX_FAILED_CHECKS && !lost.aborted;) {
      await clock.sleep(CHECK_MS, lost);
      if (lost.aborted) break;
      fault = isPresent(address) ? await this.#apiFault(lost) : ABSENT;
      failed = fault === undefined ? 0 : failed + 1;
    }
    this.held.set((this.held.value ?? []).filter((held) => held !== address));
    this.deps.log(`virtual IP ${address} was removed from this node`);
    return fault;
  }

  /**
   * Returns why this machine should give up the virtual IP. It keeps the address if no API server
   * is ready, because machines also find etcd and trustd there.
   */
  async #apiFault(signal: AbortSignal): Promise<string | undefined> {
    const host = await this.deps.findBetter(signal);
    return host && `this node's API server is not ready, but the one at ${host} is`;
  }
}

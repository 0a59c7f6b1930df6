import { cancellableTimeout, type Clock, pollUntil, unlessAborted } from "$lib/clock/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import { readLocalKeys, withMutex } from "$lib/etcd/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { sharedAddressesOf } from "../config/cluster_network.ts";
import type { Setting } from "../settings/setting.ts";
import type { EtcdAccess } from "./access.ts";

export interface SharedAddressesDeps {
  /**
   * Runs `work` while this machine holds the lock `name`. The signal for `work` is aborted when the
   * lock is lost.
   */
  readonly lock: <T>(
    name: string,
    work: (lost: AbortSignal) => Promise<T>,
    signal: AbortSignal,
  ) => Promise<T>;
  /** Returns how many machines hold the lock `name` or wait for it. */
  readonly countCandidates: (name: string, signal: AbortSignal) => Promise<number>;
  /** Whether the kernel has the address on any interface. */
  readonly isAssigned: (address: string) => boolean;
  /** Whether other machines can reach the address on this one. See isReachable(). */
  readonly isPresent: (address: string) => boolean;
  /** Returns the host of a ready API server while that of this machine is not. Never rejects. */
  readonly findBetter: (signal: AbortSignal) => Promise<string | undefined>;
  /** Returns the host of a ready API server on another machine. Never rejects. */
  readonly findOther: (signal: AbortSignal) => Promise<string | undefined>;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/**
 * Lease of a shared address. It moves to another node if its holder does not renew the lease in
 * this time.
 */
const ELECTION_SECONDS = 10;
/** How long a candidate waits for the lock. It's long, because it then leaves the queue briefly. */
const CANDIDACY_MS = 3_600_000;
/** How long a step of a handover may delay a change. */
export const HANDOVER_MS = 3_000;
/** Delay after a failed attempt or a lost lock. */
const RETRY_MS = 3_000;
/** Waits 4 seconds for another candidate, which is longer than that node's `RETRY_MS`. */
const RIVAL_WAIT = { pauseMs: 500, times: 9 } as const;
/** How often to check that other machines can reach the address, and the API server. */
const CHECK_MS = 10_000;
/** Number of failed checks in a row after which this machine releases the address. */
const MAX_FAILED_CHECKS = 2;
/** Delay until this machine tries to get the address again after that. */
const ABSENT_RETRY_MS = 60_000;
const UNREADY = "released because this node's API server is not ready, but another one is";
const ABSENT = "released because it is not configured on any connected interface of this node";

/**
 * Name of the lock whose holder has the address. Talos 0.9 uses the same name.
 *
 * @throws {SyntaxError} if it is not an address
 */
export function electionOf(address: string): string {
  return `talos:v1:vip:election:${canonicalIp(address)}`;
}

/** Returns the elections in etcd, through the member of this machine. */
export function etcdElections(
  access: Pick<EtcdAccess, "local">,
): Pick<SharedAddressesDeps, "lock" | "countCandidates"> {
  return {
    async lock(name, work, signal) {
      using member = await access.local();
      const options = { name, ttlSeconds: ELECTION_SECONDS, waitMs: CANDIDACY_MS, signal };
      return await withMutex(member, options, work);
    },
    async countCandidates(name, signal) {
      using member = await access.local();
      return (await readLocalKeys(member, `${name}/`, { signal })).values.size;
    },
  };
}

/** Asks the kernel, because the last report of networkd can be out of date. */
export function isAssigned(address: string): boolean {
  return Deno.networkInterfaces().some((own) => own.address === canonicalIp(address));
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

/** One turn in the election for an address: waiting for its lock, and then holding it. */
interface Candidacy {
  readonly end: AbortController;
  /** Settles once the address is removed and the lock is released. */
  readonly ended: Promise<unknown>;
}

/**
 * Competes for each shared address (`vip`). Only one machine of the cluster has it at a time, and
 * that machine removes it from its interface before it releases the lock.
 */
export class SharedAddresses {
  /** The addresses that this machine has now. */
  readonly held = new Latest<readonly string[]>([]);

  readonly #released = new AbortController();
  readonly #campaigns = new Map<string, AbortController>();
  readonly #candidacies = new Map<string, Candidacy>();
  /** The number of results of `stepAside()` that are not disposed of yet. */
  #absences = 0;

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
   * Hands over each address that another node can take, and stays out of the elections until the
   * result is disposed of. Call it before the API server stops. It never fails, and waits only for
   * a few seconds.
   */
  async stepAside(): Promise<Disposable> {
    this.#absences++;
    await this.#endCandidacies(async (address, signal) => {
      const isHeld = this.held.value?.includes(address) ?? false;
      return !isHeld || await this.#hasSuccessor(address, signal);
    });
    return { [Symbol.dispose]: () => void this.#absences-- };
  }

  /**
   * Releases all addresses for the rest of this boot, even if no other node can take them. Call it
   * while etcd and networkd still run. It never fails, and waits only for a few seconds.
   */
  async release(): Promise<void> {
    this.#released.abort();
    await this.#endCandidacies(async () => true);
  }

  async #endCandidacies(
    shouldEnd: (address: string, signal: AbortSignal) => Promise<boolean>,
  ): Promise<void> {
    using limit = cancellableTimeout(HANDOVER_MS);
    await Promise.all([...this.#candidacies].map(async ([address, { end, ended }]) => {
      try {
        if (!await unlessAborted(shouldEnd(address, limit.signal), limit.signal)) return;
        end.abort();
        await unlessAborted(ended, limit.signal);
      } catch (error) {
        this.deps.log(`Cannot hand over virtual IP ${address}: ${messageOf(error)}`);
      }
    }));
  }

  async #hasSuccessor(address: string, signal: AbortSignal): Promise<boolean> {
    const [candidates, host] = await Promise.all([
      this.deps.countCandidates(electionOf(address), signal),
      this.deps.findOther(signal),
    ]);
    return candidates > 1 && host !== undefined;
  }

  async #campaign(address: string, signal: AbortSignal): Promise<void> {
    const { clock, log } = this.deps;
    // etcd may be unavailable for hours.
    const logFault = logChanges(log);
    while (!signal.aborted) {
      const fault = this.#absences > 0 ? undefined : await this.#runCandidacy(address, signal);
      logFault(fault === undefined ? "" : `virtual IP ${address}: ${fault}`);
      await clock.sleep(fault === ABSENT ? ABSENT_RETRY_MS : RETRY_MS, signal);
    }
  }

  /** Returns why this machine doesn't have the address, unless it was asked to give it up. */
  async #runCandidacy(address: string, campaign: AbortSignal): Promise<string | undefined> {
    const end = new AbortController();
    const signal = AbortSignal.any([campaign, end.signal]);
    const ended = this.#compete(address, signal).catch(messageOf);
    const candidacy = { end, ended };
    this.#candidacies.set(address, candidacy);
    const fault = await ended;
    // The address may have left the configuration and returned in the meantime.
    if (this.#candidacies.get(address) === candidacy) this.#candidacies.delete(address);
    return signal.aborted ? undefined : fault;
  }

  async #compete(address: string, signal: AbortSignal): Promise<string | undefined> {
    // A candidate that isn't ready would delay each handover while it passes the lock on.
    const unready = await this.#apiFault(address, { isCandidate: false }, signal);
    if (unready !== undefined) return unready;
    return await this.deps.lock(
      electionOf(address),
      async (lost) =>
        await this.#apiFault(address, { isCandidate: true }, lost) ??
          await this.#hold(address, lost),
      signal,
    );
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
      fault = isPresent(address)
        ? await this.#apiFault(address, { isCandidate: true }, lost)
        : ABSENT;
      failed = fault === undefined ? 0 : failed + 1;
    }
    this.held.set((this.held.value ?? []).filter((held) => held !== address));
    // Otherwise two machines would answer for the address. networkd usually needs a few ms.
    const pauseMs = (failures: number) => Math.min(20 * failures, CHECK_MS);
    await pollUntil(() => !this.deps.isAssigned(address), { pauseMs, clock });
    this.deps.log(`virtual IP ${address} was removed from this node`);
    return lost.aborted ? undefined : fault;
  }

  /**
   * Returns why this machine should give up the virtual IP. It keeps the address if no API server
   * is ready or no other node competes, because machines also find etcd and trustd there.
   */
  async #apiFault(
    address: string,
    { isCandidate }: { readonly isCandidate: boolean },
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const { findBetter, countCandidates, clock } = this.deps;
    if (await findBetter(signal) === undefined) return undefined;
    const own = isCandidate ? 1 : 0;
    const hasRival = async () => await countCandidates(electionOf(address), signal) > own;
    // If etcd doesn't respond, assume that the node with the ready API server competes.
    const isWanted = await pollUntil(hasRival, { ...RIVAL_WAIT, clock, signal }).catch(() => true);
    return isWanted ? UNREADY : undefined;
  }
}

import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { KubeClient } from "./client.ts";
import { hasReason, type ResourceType, TYPES } from "./objects.ts";
import type { Lease } from "./types.ts";

export interface ElectionOptions {
  readonly kube: Pick<KubeClient, "find" | "create" | "patch">;
  readonly namespace: string;
  readonly name: string;
  /** Identity of the candidate, different for each process. */
  readonly identity: string;
  readonly log: (line: string) => void;
  /** Time in milliseconds after which a lease expires unless it is renewed. */
  readonly durationMs?: number;
  /** Interval for renewing or checking the lease in milliseconds. */
  readonly periodMs?: number;
  readonly clock?: Clock;
}

/** The duration of the lease is long enough for a control plane that is busy or being upgraded. */
const DURATION_MS = 60_000;
const PERIOD_MS = 5_000;

/**
 * Elects one holder by a Lease of coordination.k8s.io. Ignores the clocks of other candidates: a
 * lease has expired when it did not change for its duration by the local clock.
 */
export class Election {
  #seen = { version: "", atMs: 0 };
  readonly #logFault = logChanges((line) => this.options.log(line));

  constructor(readonly options: ElectionOptions) {}

  /**
   * Runs `work` whenever the lease is held, until `signal` is aborted. Aborts the signal of
   * `work` before another candidate can take the lease. Rejects with errors of `work`.
   */
  async hold(signal: AbortSignal, work: (held: AbortSignal) => Promise<void>): Promise<void> {
    const { clock = systemClock, periodMs = PERIOD_MS } = this.options;
    while (!signal.aborted) {
      if (await this.#attempt(signal)) await this.#runWhileHeld(signal, work);
      else await clock.sleep(periodMs, signal);
    }
  }

  async #runWhileHeld(
    signal: AbortSignal,
    work: (held: AbortSignal) => Promise<void>,
  ): Promise<void> {
    const { log, name } = this.options;
    log(`acquired lease "${name}"`);
    const lost = new AbortController();
    const over = new AbortController();
    const renewing = this.#renew(AbortSignal.any([signal, over.signal]), lost);
    try {
      await work(AbortSignal.any([signal, lost.signal]));
    } finally {
      over.abort();
      await renewing;
      if (!lost.signal.aborted) await this.#release();
    }
  }

  async #renew(signal: AbortSignal, lost: AbortController): Promise<void> {
    const { clock = systemClock, periodMs = PERIOD_MS, durationMs = DURATION_MS, log, name } =
      this.options;
    let renewedMs = clock.monotonic();
    const leftMs = () => renewedMs + durationMs * 2 / 3 - clock.monotonic();
    while (!signal.aborted) {
      await clock.sleep(Math.min(periodMs, Math.max(0, leftMs())), signal);
      if (signal.aborted) return;
      const askedMs = clock.monotonic();
      // An attempt makes up to two calls. Each gets half of the remaining time, so both end before
      // the expiry.
      if (await this.#attempt(signal, Math.max(1, leftMs() / 2))) renewedMs = askedMs;
      else if (leftMs() <= 0) {
        log(`lost lease "${name}": it was not renewed in time`);
        return lost.abort();
      }
    }
  }

  /**
   * Acquires or renews the lease. Returns false when another candidate holds it or the API server
   * does not respond.
   */
  async #attempt(signal: AbortSignal, callMs = Infinity): Promise<boolean> {
    try {
      const fault = await this.#claim(signal, callMs);
      this.#logFault(fault ?? "");
      return fault === undefined;
    } catch (error) {
      if (!signal.aborted) this.#logFault(messageOf(error));
      return false;
    }
  }

  async #claim(signal: AbortSignal, callMs: number): Promise<string | undefined> {
    const { kube, namespace, name, identity, durationMs = DURATION_MS } = this.options;
    const { clock = systemClock } = this.options;
    const call = { signal, timeoutMs: Math.min(10_000, durationMs / 4, callMs) };
    const now = microTime(clock.now());
    const spec = {
      holderIdentity: identity,
      leaseDurationSeconds: Math.ceil(durationMs / 1000),
      renewTime: now,
    };
    const lease = await kube.find<Lease>(LEASES, { namespace, name }, call);
    try {
      if (!lease) {
        const made = { ...spec, acquireTime: now, leaseTransitions: 0 };
        await kube.create(LEASES, { namespace }, leaseOf(name, made), call);
        return undefined;
      }
      const holder = lease.spec?.holderIdentity ?? "";
      if (holder !== "" && holder !== identity && !this.#isExpired(lease)) {
        return `waiting for lease "${name}", held by ${holder}`;
      }
      const taken = { acquireTime: now, leaseTransitions: (lease.spec?.leaseTransitions ?? 0) + 1 };
      await kube.patch(LEASES, { namespace, name }, {
        metadata: { resourceVersion: lease.metadata.resourceVersion },
        spec: { ...spec, ...(holder === identity ? {} : taken) },
      }, call);
      return undefined;
    } catch (error) {
      if (hasReason(error, "Conflict") || hasReason(error, "AlreadyExists")) {
        return `waiting for lease "${name}", which another candidate has just acquired`;
      }
      throw error;
    }
  }

  #isExpired({ metadata, spec }: Lease): boolean {
    const { clock = systemClock } = this.options;
    const now = clock.monotonic();
    if (metadata.resourceVersion !== this.#seen.version) {
      this.#seen = { version: metadata.resourceVersion, atMs: now };
    }
    return now - this.#seen.atMs > (spec?.leaseDurationSeconds ?? 0) * 1000;
  }

  /** Releases the lease, so that another candidate can acquire it immediately. */
  async #release(): Promise<void> {
    const { kube, namespace, name, identity, log } = this.options;
    const call = { timeoutMs: 3_000 };
    try {
      const lease = await kube.find<Lease>(LEASES, { namespace, name }, call);
      if (lease?.spec?.holderIdentity !== identity) return;
      const { resourceVersion } = lease.metadata;
      const patch = { metadata: { resourceVersion }, spec: { holderIdentity: "" } };
      await kube.patch(LEASES, { namespace, name }, patch, call);
    } catch (error) {
      log(`Cannot release lease "${name}": ${messageOf(error)}`);
    }
  }
}

const LEASES: ResourceType = TYPES.leases;

function leaseOf(name: string, spec: object): object {
  return { apiVersion: LEASES.apiVersion, kind: "Lease", metadata: { name }, spec };
}

/** Formats a time with microseconds, as in leases. */
function microTime(ms: number): string {
  return new Date(ms).toISOString().replace("Z", "000Z");
}

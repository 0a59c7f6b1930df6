/** Keeps the system clock synchronized with time servers. */
import { systemClock } from "$lib/clock/mod.ts";
import type { TimedSettings } from "$lib/daemon/mod.ts";
import { type Problem, ProblemError, problemIn, problemText } from "$lib/problems/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import { agree, type Agreement, ClockFilter } from "./selection.ts";
import { type Measurement, POOL, Sources, type SourcesDeps } from "./sntp.ts";
import {
  type ClockTimes,
  correctionOf,
  jumpRetryMs,
  missedNs,
  pollDelayMs,
  type Readings,
  retryDelayMs,
  type SuspectedJump,
  suspectedJump,
  SUSPENSION_CHECK_MS,
} from "./correction.ts";

/** Queried once at start, and used if no server is configured. */
export const DEFAULT_SERVER = POOL;

/** The clocks that timed sets. */
export interface Clock {
  step(offsetNs: bigint): void;
  /** Adjusts the clock gradually. Replaces what is left of the previous slew. */
  slew(offsetNs: bigint): void;
  /** Returns the remaining offset of the last slew. */
  slewLeftNs(): bigint;
  /**
   * Whether the kernel considers the clock synchronized. After the last correction, it does so for
   * some hours.
   */
  isSynchronized(): boolean;
  /** Tells the kernel that the clock is synchronized, and its maximum error. */
  markSynchronized(maxErrorUs: number): void;
  /** Sets the hardware clock to the system time. */
  writeHardwareClock(): void;
  /** Time of the hardware clock in whole seconds, as nanoseconds; undefined if there is none. */
  hardwareNs(): bigint | undefined;
}

export interface TimedDeps extends SourcesDeps {
  readonly clock: Clock;
  /** System time in nanoseconds since 1970. */
  readonly nowNs: () => bigint;
  /** Queried once at start, whatever is configured. */
  readonly startServer: string;
  readonly random: () => number;
  readonly log: (line: string) => void;
  /** Called after the first attempt with the configured servers, even if it failed. */
  readonly onReady: () => void;
  /** Called with the reason why the configured servers give no time, or with none. */
  readonly onProblems?: (problems: readonly Problem[]) => void;
}

/** Keeps the clock at the time that a majority of the configured servers agrees on. */
export class Timed {
  #settings: TimedSettings | undefined;
  #polling: AbortController | undefined;
  /** Ends the pause before the next query. */
  #pause = new AbortController();
  #running: Promise<unknown> = Promise.resolve();
  /** Whether all configured servers were queried once. */
  #tried = false;
  /** The last correction by configured servers. */
  #last: ClockTimes | undefined;
  #suspected: SuspectedJump | undefined;
  readonly #filter = new ClockFilter();
  /** Number of clock steps. */
  #steps = 0;
  /** Sum of all slews, including what is left of the last one. */
  #slewedNs = 0n;

  constructor(readonly deps: TimedDeps) {}

  /** The first of the servers in use. */
  get server(): string {
    return this.#servers[0] ?? DEFAULT_SERVER;
  }

  get #servers(): readonly string[] {
    return this.#settings?.servers ?? [DEFAULT_SERVER];
  }

  configure(settings: TimedSettings): void {
    const former = this.#settings;
    this.#settings = settings;
    if (settings.disabled) {
      this.#end();
      if (!former?.disabled) this.deps.log("time synchronization is off");
      return this.deps.onReady();
    }
    this.#advance();
    if (former && !former.disabled && former.servers.join() === settings.servers.join()) {
      return this.#reportReady();
    }
    // The start server may not have answered before the configuration came.
    const isClockSet = former?.configured || this.#last !== undefined;
    this.#end();
    this.#tried = false;
    this.#filter.clear();
    // Results of the old servers do not apply to the new ones.
    this.#last = this.#suspected = undefined;
    this.#polling = new AbortController();
    this.#running = Promise.all([
      this.#watchSuspension(this.#polling.signal),
      this.#poll(new Sources(settings.servers, this.deps), this.#polling.signal),
      isClockSet ? undefined : this.#queryStartServer(this.#polling.signal),
    ]);
  }

  get #notBeforeNs(): bigint {
    return BigInt(this.#settings?.notBeforeMs ?? 0) * 1_000_000n;
  }

  /**
   * Steps the clock forward to `notBeforeMs` if it is earlier. An unsynchronized clock is also
   * stepped to the time at which the CAs of the configuration became valid, because the API needs
   * them. A time server may undo that step, as the CAs can be from a computer whose clock was
   * ahead.
   */
  #advance(): void {
    const casValidFromNs = BigInt(this.#settings?.casValidFromMs ?? 0) * 1_000_000n;
    const isFromCas = casValidFromNs > this.#notBeforeNs && !this.deps.clock.isSynchronized();
    const earliestNs = isFromCas ? casValidFromNs : this.#notBeforeNs;
    const behindNs = earliestNs - this.deps.nowNs();
    if (behindNs <= 0n) return;
    try {
      this.#step(behindNs);
      this.#last = this.#suspected = undefined;
      this.deps.log(
        `set the clock to ${dateOf(earliestNs)}, ` +
          (isFromCas ? "when the configured CAs became valid" : "the earliest possible time"),
      );
      // Otherwise, the clock would go back to this time with each reboot until a time server
      // responds.
      this.deps.clock.writeHardwareClock();
    } catch (error) {
      this.deps.log(messageOf(error));
    }
  }

  /**
   * Returns why the time of the servers cannot be used. Responses of NTP are not authenticated, and
   * a clock that goes back would make expired certificates valid.
   */
  #refusal({ offsetNs, survivors }: Agreement): Error | undefined {
    const claimNs = this.deps.nowNs() + offsetNs;
    if (claimNs >= this.#notBeforeNs) return undefined;
    const earliest = dateOf(this.#notBeforeNs);
    const detail = `Cannot use time ${dateOf(claimNs)} from ${names(survivors)}: it is before ` +
      `${earliest}, the last known good time`;
    return new ProblemError({ code: "time.refused", subject: "", detail });
  }

  #reportReady(): void {
    if (this.#tried && this.#settings?.configured) this.deps.onReady();
  }

  /** Stops. The clock keeps its time. */
  async close(): Promise<void> {
    this.#end();
    await this.#running;
  }

  #end(): void {
    this.#polling?.abort();
    this.#polling = undefined;
    this.deps.onProblems?.([]);
  }

  /**
   * Queries the start server once, in addition to the configured ones, since TLS needs a roughly
   * right clock. Its response is ignored once a configured server has answered.
   */
  async #queryStartServer(signal: AbortSignal): Promise<void> {
    const { startServer } = this.deps;
    if (this.#servers.includes(startServer)) return;
    const steps = this.#steps;
    const { measurements, errors } = await new Sources([startServer], this.deps).query(signal);
    if (signal.aborted || this.#last || steps !== this.#steps) return;
    const agreement = agree(measurements);
    const fault = agreement ? this.#refusal(agreement) : errors[0] ?? disagreement(measurements);
    if (agreement && !fault) this.#correct(agreement);
    else this.deps.log(messageOf(fault));
  }

  /**
   * Corrects the clock after a virtual machine was suspended. Only the hardware clock shows the
   * duration, but it also jumps when the clock of the host is corrected. Therefore, also queries
   * the time servers at once: the next regular query can be 17 minutes away, and with a wrong clock
   * all certificates can count as expired.
   */
  async #watchSuspension(signal: AbortSignal): Promise<void> {
    let before = this.#readings();
    while (!signal.aborted) {
      await systemClock.sleep(SUSPENSION_CHECK_MS, signal);
      if (signal.aborted) return;
      const now = this.#readings();
      // The driver can be loaded later, and a busy hardware clock cannot be read for a moment.
      if (!now) continue;
      const missed = before ? missedNs(before, now) : 0n;
      if (missed > 0n) {
        try {
          this.#step(missed);
          this.deps.log(`the machine was suspended; advanced the clock by ${duration(missed)}`);
          // The next response of the servers will not fit the earlier ones.
          this.#last = this.#suspected = undefined;
          this.#pause.abort();
        } catch (error) {
          this.deps.log(messageOf(error));
        }
      }
      before = this.#readings() ?? before;
    }
  }

  #readings(): Readings | undefined {
    const hardwareNs = this.deps.clock.hardwareNs();
    if (hardwareNs === undefined) return undefined;
    return { hardwareNs, localNs: this.deps.nowNs(), monotonicNs: this.deps.monotonicNs() };
  }

  #step(offsetNs: bigint): void {
    this.deps.clock.step(offsetNs);
    this.#steps++;
    this.#filter.clear();
  }

  async #poll(sources: Sources, signal: AbortSignal): Promise<void> {
    let failures = 0;
    while (!signal.aborted) {
      const steps = this.#steps;
      const { measurements, errors } = await sources.query(signal);
      if (signal.aborted) return;
      // Measured before a clock step, so useless.
      if (steps !== this.#steps) continue;
      const now = {
        monotonicNs: this.deps.monotonicNs(),
        correctedNs: this.#slewedNs - this.deps.clock.slewLeftNs(),
      };
      const best = measurements.map((measurement) => this.#filter.best(measurement, now));
      const agreement = agree(best);
      const refusal = agreement && this.#refusal(agreement);
      failures = agreement && !refusal ? 0 : failures + 1;
      if (failures === 0) this.deps.onProblems?.([]);
      const waitMs = agreement && !refusal
        ? this.#follow(agreement)
        : this.#fail(refusal ?? (best.length > 0 ? disagreement(best) : errors[0]), failures);
      this.#tried = true;
      this.#reportReady();
      this.#pause = new AbortController();
      await systemClock.sleep(waitMs, AbortSignal.any([signal, this.#pause.signal]));
    }
  }

  /**
   * Corrects the clock, unless the new time is suspicious. Returns the delay until the next query.
   */
  #follow(agreement: Agreement): number {
    const now = { localNs: this.deps.nowNs(), monotonicNs: this.deps.monotonicNs() };
    const claimNs = now.localNs + agreement.offsetNs;
    this.#suspected = suspectedJump(claimNs, now, this.#last, this.#suspected);
    if (this.#suspected) {
      const { jumpNs } = this.#suspected;
      this.deps.log(
        `${names(agreement.survivors)}: time jumped by ${duration(jumpNs)}, rechecking`,
      );
      return jumpRetryMs(this.#suspected);
    }
    for (const { server, address, offsetNs } of agreement.rejected) {
      this.deps.log(`ignoring ${server} (${address}): its time is off by ${duration(offsetNs)}`);
    }
    const first = this.#last === undefined;
    if (this.#correct(agreement, first)) {
      this.#last = { localNs: claimNs, monotonicNs: now.monotonicNs };
    }
    return pollDelayMs(this.deps.random);
  }

  /**
   * Logs the first of several failures in a row and then every tenth, as the network may be down
   * for days. Returns the delay until the next query.
   */
  #fail(error: unknown, failures: number): number {
    const detail = messageOf(error);
    const problem = problemIn(error) ?? { code: "time.noAnswer", subject: "", detail };
    this.deps.onProblems?.([problem]);
    if (failures === 1 || failures % 10 === 0) this.deps.log(problemText(problem));
    return retryDelayMs(failures, this.deps.random);
  }

  /**
   * Returns whether the clock was corrected. Without `always`, small corrections are neither logged
   * nor written to the hardware clock.
   */
  #correct({ offsetNs, errorNs, survivors }: Agreement, always = true): boolean {
    const { clock, log } = this.deps;
    const correction = correctionOf(offsetNs);
    try {
      if (correction === "step") {
        this.#step(offsetNs);
      } else {
        const leftNs = clock.slewLeftNs();
        clock.slew(offsetNs);
        this.#slewedNs += offsetNs - leftNs;
      }
      // At an error of 16 s, the kernel marks the clock as not synchronized.
      clock.markSynchronized(Math.min(Number(errorNs / 1_000n) + 1, 15_000_000));
    } catch (error) {
      log(messageOf(error));
      const detail = `the clock is off by ${duration(offsetNs)} according to ` +
        `${names(survivors)}: ${messageOf(error)}`;
      this.deps.onProblems?.([{ code: "time.notSet", subject: "", detail }]);
      return false;
    }
    if (correction === "slew" && !always) return true;
    log(`${correction} by ${milliseconds(offsetNs)} ms, source: ${names(survivors)}`);
    try {
      clock.writeHardwareClock();
    } catch (error) {
      log(messageOf(error));
    }
    return true;
  }
}

function names(measurements: readonly Measurement[]): string {
  return measurements.map(({ server, address }) => `${server} (${address})`).join(", ");
}

function disagreement(measurements: readonly Measurement[]): Error {
  const offsets = measurements.map(({ server, address, offsetNs }) =>
    `${server} (${address}) has offset ${duration(offsetNs)}`
  );
  const detail = offsets.length > 0
    ? `Cannot determine the time because the NTP servers disagree: ${offsets.join(", ")}`
    : "Cannot determine the time: no NTP server is available";
  return new ProblemError({ code: "time.noMajority", subject: "", detail });
}

function dateOf(ns: bigint): string {
  return new Date(Number(ns / 1_000_000n)).toISOString();
}

function duration(ns: bigint): string {
  return formatDuration(Number(ns / 1_000_000n));
}

function milliseconds(ns: bigint): string {
  return (Number(ns / 1_000n) / 1_000).toFixed(3);
}

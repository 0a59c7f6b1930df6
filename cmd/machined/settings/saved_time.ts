/**
 * The last time at which the clock was right. It is saved on STATE, and the clock never goes back
 * before it.
 */
import { type Clock, pollPause } from "$lib/clock/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";

export interface SavedTimeDeps {
  readonly volume: StateVolume;
  /** Whether the clock was set by time servers. */
  readonly isClockRight: () => boolean;
  /** Build time of the release, RFC 3339. */
  readonly built: string;
  /** Ignores the saved time, which may be wrong. */
  readonly reset: boolean;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/**
 * How often to save the time. It is longer than the 20 minutes that timed needs to correct a wrong
 * first response of a time server.
 */
const SAVE_PERIOD_MS = 30 * 60_000;
/** Period of the checks until STATE is mounted and the clock is right. */
const EARLY_PERIOD_MS = 5_000;

/** Saves the time regularly. */
export class SavedTime {
  /** The earliest possible time, in milliseconds since 1970. */
  readonly notBeforeMs: Latest<number>;
  readonly #deps: SavedTimeDeps;
  /** Undefined until the file was read. */
  #savedMs: number | undefined;
  /**
   * Difference between the wall clock and the monotonic clock at the last check with a correct
   * clock.
   */
  #offsetMs: number | undefined;

  constructor(deps: SavedTimeDeps) {
    this.#deps = deps;
    this.notBeforeMs = new Latest(Date.parse(deps.built) || 0);
  }

  /** Saves the time until `signal` is aborted. An error is logged once. */
  async keep(signal: AbortSignal): Promise<void> {
    const { clock, log } = this.#deps;
    const logFault = logChanges(log);
    while (!signal.aborted) {
      let periodMs = SAVE_PERIOD_MS;
      try {
        if (!await this.update()) periodMs = EARLY_PERIOD_MS;
      } catch (error) {
        logFault(`Cannot save the time: ${messageOf(error)}`);
      }
      await pollPause(clock, periodMs, signal);
    }
  }

  /**
   * Reads the saved time once, then saves the present one. If the clock was stepped since the last
   * check, saves the time with or without that step, whichever is earlier: one wrong response of a
   * time server must not become the earliest possible time. Returns whether the clock is right.
   */
  async update(): Promise<boolean> {
    const { volume, isClockRight, clock, reset } = this.#deps;
    if (!volume.available) return false;
    const file = volume.file("time");
    if (this.#savedMs === undefined) {
      // The machine may reboot before the next save, and must not read the wrong time again.
      if (reset) await file.remove();
      this.#use(await readTime(file));
    }
    const nowMs = clock.now();
    if (!isClockRight() || nowMs < this.notBeforeMs.value!) {
      this.#offsetMs = undefined;
      return false;
    }
    const monotonicMs = clock.monotonic();
    const previousOffsetMs = this.#offsetMs;
    this.#offsetMs = nowMs - monotonicMs;
    if (previousOffsetMs === undefined) return true;
    const savedMs = Math.floor(Math.min(previousOffsetMs, this.#offsetMs) + monotonicMs);
    if (savedMs <= this.notBeforeMs.value!) return true;
    await file.write(`${new Date(savedMs).toISOString()}\n`);
    this.#use(savedMs);
    return true;
  }

  #use(savedMs: number): void {
    this.#savedMs = savedMs;
    if (savedMs > this.notBeforeMs.value!) this.notBeforeMs.set(savedMs);
  }
}

/** Reads the saved time. A missing or damaged file sets no limit. */
async function readTime(file: StateFile): Promise<number> {
  const text = await file.read().catch(() => "") ?? "";
  return Date.parse(text.trim()) || 0;
}

import type { Measurement } from "./sntp.ts";

/** The time that a majority of servers agrees on. */
export interface Agreement {
  /** Offset of the local clock, positive if it is behind. */
  readonly offsetNs: bigint;
  /** Maximum error of the offset. */
  readonly errorNs: bigint;
  /** Measurements that agree, best first. */
  readonly survivors: readonly Measurement[];
  /** Measurements that contradict the majority (falsetickers). */
  readonly rejected: readonly Measurement[];
}

/** Minimum distance, however exact a server claims to be (MINDISP of RFC 5905). */
const MIN_DISTANCE_NS = 5_000_000n;

/**
 * Maximum distance of the true offset from the measured one: half of the round trip plus the error
 * of the server.
 */
function distanceNs({ roundTripNs, rootDistanceNs }: Measurement): bigint {
  const distance = roundTripNs / 2n + rootDistanceNs;
  return distance > MIN_DISTANCE_NS ? distance : MIN_DISTANCE_NS;
}

/** Servers that claim a larger error, as those of Windows do, are only a last resort. */
const GOOD_ROOT_DISTANCE_NS = 3_000_000_000n;

/**
 * Returns the time that more than half of the servers agree on, or undefined. Inexact servers count
 * only if no other one has answered: they agree with nearly any time.
 */
export function agree(measurements: readonly Measurement[]): Agreement | undefined {
  const good = measurements.filter(({ rootDistanceNs }) => rootDistanceNs <= GOOD_ROOT_DISTANCE_NS);
  return vote(good.length > 0 ? good : measurements);
}

/**
 * A name with several addresses has one vote, so that it cannot outvote the other servers. If no
 * majority results, each address gets a vote.
 */
function vote(measurements: readonly Measurement[]): Agreement | undefined {
  const servers = [...Map.groupBy(measurements, ({ server }) => server).values()];
  if (servers.length > 1) {
    const votes = servers.flatMap((addresses) => majority(addresses)?.survivors[0] ?? []);
    const agreement = majority(votes);
    if (agreement && 2 * agreement.survivors.length > servers.length) return agreement;
  }
  return majority(measurements);
}

/**
 * Returns the time that more than half of the measurements agree on, or undefined (RFC 5905,
 * 11.2.1). Each measurement is an interval that contains the true offset. The interval shared by
 * most of them wins. Unlike in the RFC, midpoints may lie outside of it, as a distant server would
 * otherwise contradict a near one.
 */
function majority(measurements: readonly Measurement[]): Agreement | undefined {
  const shared = sharedInterval(measurements);
  if (!shared) return undefined;
  const shares = (measurement: Measurement) => {
    const { low, high } = intervalOf(measurement);
    return low <= shared.low && high >= shared.high;
  };
  const survivors = measurements.filter(shares)
    .toSorted((a, b) => Number(distanceNs(a) - distanceNs(b)));
  const [best] = survivors;
  if (!best || 2 * survivors.length <= measurements.length) return undefined;
  return {
    offsetNs: clamp(weightedOffset(survivors), shared),
    errorNs: distanceNs(best),
    survivors,
    rejected: measurements.filter((measurement) => !shares(measurement)),
  };
}

interface Interval {
  readonly low: bigint;
  readonly high: bigint;
}

function intervalOf(measurement: Measurement): Interval {
  const distance = distanceNs(measurement);
  return { low: measurement.offsetNs - distance, high: measurement.offsetNs + distance };
}

function sharedInterval(measurements: readonly Measurement[]): Interval | undefined {
  const intervals = measurements.map(intervalOf);
  for (let falsetickers = 0; 2 * falsetickers < measurements.length; falsetickers++) {
    const needed = measurements.length - falsetickers;
    const isShared = (at: bigint) =>
      intervals.filter(({ low, high }) => low <= at && high >= at).length >= needed;
    const lows = intervals.map(({ low }) => low).filter(isShared);
    const highs = intervals.map(({ high }) => high).filter(isShared);
    if (lows.length > 0 && highs.length > 0) {
      return { low: lows.reduce(lesser), high: highs.reduce(greater) };
    }
  }
  return undefined;
}

function lesser(a: bigint, b: bigint): bigint {
  return a < b ? a : b;
}

function greater(a: bigint, b: bigint): bigint {
  return a > b ? a : b;
}

function clamp(value: bigint, { low, high }: Interval): bigint {
  return greater(low, lesser(high, value));
}

/** Returns the mean offset, weighted by the inverse of each measurement's distance. */
function weightedOffset(measurements: readonly Measurement[]): bigint {
  const scale = 1_000_000_000_000_000n;
  let sum = 0n;
  let weights = 0n;
  for (const measurement of measurements) {
    const weight = scale / distanceNs(measurement);
    sum += measurement.offsetNs * weight;
    weights += weight;
  }
  return weights > 0n ? sum / weights : 0n;
}

/** A measurement and its time. `correctedNs` is the sum of all slews up to that time. */
interface Sample {
  readonly measurement: Measurement;
  readonly monotonicNs: bigint;
  readonly correctedNs: bigint;
}

const SAMPLES = 8;
/** Number of addresses whose measurements are kept. Twice as many as are in use. */
const ADDRESSES = 64;
/** PHI of RFC 5905: how fast the error of a measurement grows. */
const AGEING_PER_MILLION = 15n;

/**
 * Keeps the last eight measurements of each address (RFC 5905, 10). An old one with a short round
 * trip may be better than a new one with a long round trip, so that a burst of traffic does not
 * move the clock.
 */
export class ClockFilter {
  readonly #samples = new Map<string, readonly Sample[]>();

  /**
   * Adds a measurement and returns the best one of that address, converted to the current time.
   * `correctedNs` is the sum of all slews so far; older offsets are reduced by what was slewed
   * since.
   */
  best(
    measurement: Measurement,
    { monotonicNs, correctedNs }: Omit<Sample, "measurement">,
  ): Measurement {
    const { address } = measurement;
    const sample = { measurement, monotonicNs, correctedNs };
    const samples = [...this.#samples.get(address) ?? [], sample].slice(-SAMPLES);
    // Reinserting the address keeps the map in order of last use.
    this.#samples.delete(address);
    this.#samples.set(address, samples);
    const [oldest] = this.#samples.keys();
    if (this.#samples.size > ADDRESSES) this.#samples.delete(oldest!);
    // On a tie, the newest sample wins.
    return samples.map((one) => aged(one, sample))
      .reduce((best, one) => distanceNs(one) <= distanceNs(best) ? one : best);
  }

  /** Drops all measurements. Call it after a clock step, and when the servers change. */
  clear(): void {
    this.#samples.clear();
  }
}

/** Converts a sample to the time of `now`. */
function aged({ measurement, monotonicNs, correctedNs }: Sample, now: Sample): Measurement {
  const ageing = (now.monotonicNs - monotonicNs) * AGEING_PER_MILLION / 1_000_000n;
  return {
    ...measurement,
    offsetNs: measurement.offsetNs - (now.correctedNs - correctedNs),
    rootDistanceNs: measurement.rootDistanceNs + ageing,
  };
}

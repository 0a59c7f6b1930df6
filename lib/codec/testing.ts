import assert from "node:assert/strict";

/** Decodes a string of hexadecimal digits. */
export function hexBytes(hex: string): Uint8Array {
  return Uint8Array.from(hex.match(/../g) ?? [], (byte) => parseInt(byte, 16));
}

/** Returns a seeded generator of integers from 0 up to but not including `below`. */
export function seededRandom(seed: number): (below: number) => number {
  let state = seed >>> 0;
  return (below) => {
    // mulberry32
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return Math.floor(((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32 * below);
  };
}

/**
 * Yields `count` damaged copies of the samples: with flipped bits, changed bytes, truncated or
 * with repeated parts.
 */
export function* mutants(
  samples: readonly Uint8Array[],
  count: number,
  seed: number,
): Generator<Uint8Array> {
  const random = seededRandom(seed);
  for (let round = 0; round < count; round++) {
    let bytes = (samples[random(samples.length)] ?? new Uint8Array()).slice();
    for (let times = 1 + random(4); times > 0 && bytes.length > 0; times--) {
      const at = random(bytes.length);
      const kind = random(5);
      if (kind === 0) bytes[at] = (bytes[at] ?? 0) ^ (1 << random(8));
      else if (kind === 1) bytes[at] = [0, 1, 4, 0x7f, 0x80, 0xff][random(6)] ?? 0;
      else if (kind === 2) bytes = bytes.slice(0, at);
      else if (kind === 3) bytes = Uint8Array.of(...bytes, ...bytes.subarray(at, at + random(32)));
      else bytes.copyWithin(at, random(bytes.length), random(bytes.length));
    }
    yield bytes;
  }
}

/** Whether decoders may throw this error. */
function isDecoderError(error: unknown): boolean {
  return (error instanceof RangeError || error instanceof SyntaxError) &&
    error.message.startsWith("Cannot read ");
}

/**
 * Returns how many of `inputs` the decoder rejects. Fails on any error that decoders may not
 * throw.
 */
export function countRejected(
  decode: (bytes: Uint8Array) => unknown,
  inputs: Iterable<Uint8Array>,
): number {
  let count = 0;
  for (const bytes of inputs) {
    try {
      decode(bytes);
    } catch (error) {
      assert.ok(isDecoderError(error), String(error));
      count++;
    }
  }
  return count;
}

/** Converts nanoseconds since 1970 to an NTP timestamp. */
export function unixNsToNtp(unixNs: bigint): bigint {
  const nsPerSecond = 1_000_000_000n;
  const since1900 = unixNs + 2_208_988_800n * nsPerSecond;
  const seconds = since1900 / nsPerSecond;
  // Round up, so that the reverse conversion returns the same nanosecond.
  const fraction = ((since1900 % nsPerSecond << 32n) + nsPerSecond - 1n) / nsPerSecond;
  return BigInt.asUintN(64, (seconds << 32n) + fraction);
}

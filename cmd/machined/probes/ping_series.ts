/** Measures the loss and the delay of packets from this node to an address. */
import { Echo } from "$ffi/icmp.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { isUnreachable } from "./packets.ts";

/** The result of a series of pings. */
export interface PathQuality {
  readonly sent: number;
  readonly lost: number;
  /** The median time for a reply in milliseconds, or 0 without any. */
  readonly delayMs: number;
}

const SERIES_LENGTH = 20;
/** The pause between two pings, and between two reads of the replies. */
const STEP_MS = 10;
/** Until the first reply, a ping is sent only after this many steps. */
const STEPS_PER_GREETING = 5;
/** A reply that takes longer counts as lost. */
const REPLY_MS = 1_000;

/**
 * Sends 20 pings, which takes 0.2 seconds if all are answered at once. Returns undefined if the
 * address does not answer at all.
 */
export async function measurePath(
  address: string,
  signal: AbortSignal,
): Promise<PathQuality | undefined> {
  using echo = await openEcho(address, signal);
  if (!echo || !await untilFirstReply(echo, signal)) return undefined;
  const delays = await sendSeries(echo, signal);
  const median = delays.toSorted((a, b) => a - b)[Math.floor(delays.length / 2)] ?? 0;
  return { sent: SERIES_LENGTH, lost: SERIES_LENGTH - delays.length, delayMs: Math.round(median) };
}

/** Returns undefined if the kernel refuses several pings in turn, as it does without a route. */
async function openEcho(address: string, signal: AbortSignal): Promise<Echo | undefined> {
  for (let attempt = 0; attempt < STEPS_PER_GREETING; attempt++) {
    try {
      return new Echo(address);
    } catch (error) {
      if (!isUnreachable(error)) throw error;
      await step(signal);
    }
  }
  return undefined;
}

/**
 * Losses before the first reply do not count. The firewall of a node limits the rate of pings, but
 * not once they belong to a known connection.
 */
async function untilFirstReply(echo: Echo, signal: AbortSignal): Promise<boolean> {
  const endMs = systemClock.monotonic() + REPLY_MS;
  for (let steps = 1; systemClock.monotonic() < endMs; steps++) {
    await step(signal);
    if (echo.isAnswered()) return true;
    if (steps % STEPS_PER_GREETING === 0) trySend(echo);
  }
  return false;
}

/** Returns the delay of each reply in milliseconds. */
async function sendSeries(echo: Echo, signal: AbortSignal): Promise<number[]> {
  /** When each unanswered ping was sent, by its sequence number. */
  const awaited = new Map<number, number>();
  const delays: number[] = [];
  let endMs = Infinity;
  for (let steps = 0; delays.length < SERIES_LENGTH; steps++) {
    // A delay ends with the last read that did not have the reply. So the time that this process
    // waits for a CPU is not blamed on the network.
    const lastReadMs = systemClock.monotonic();
    if (lastReadMs >= endMs) break;
    if (steps < SERIES_LENGTH) {
      const sequence = trySend(echo);
      if (sequence !== undefined) awaited.set(sequence, lastReadMs);
    }
    if (steps === SERIES_LENGTH - 1) endMs = lastReadMs + REPLY_MS;
    await step(signal);
    for (const sequence of echo.readReplies()) {
      const sentMs = awaited.get(sequence);
      awaited.delete(sequence);
      if (sentMs !== undefined) delays.push(lastReadMs - sentMs);
    }
  }
  return delays;
}

/** Returns undefined if the packet is lost on this node already, such as in its packet filter. */
function trySend(echo: Echo): number | undefined {
  try {
    return echo.send();
  } catch (error) {
    if (!isUnreachable(error)) throw error;
    return undefined;
  }
}

async function step(signal: AbortSignal): Promise<void> {
  await systemClock.sleep(STEP_MS, signal);
  signal.throwIfAborted();
}

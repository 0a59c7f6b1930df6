/**
 * Checks for tests whether the operations of several clients on one key are linearizable: each
 * could have happened at one moment between its call and its response. Every value is written only
 * once, which makes the check fast (Gibbons and Korach, "Testing shared memories", 1997).
 */

/** An operation on the key. All times are milliseconds of the same clock. */
export interface Operation {
  readonly kind: "write" | "read";
  /** The value that was written or read; empty if the key did not exist. */
  readonly value: string;
  readonly fromMs: number;
  /** Time of the response; Infinity for a write without one, which may have happened. */
  readonly toMs: number;
}

/** The time between the first response and the last call of the operations on one value. */
interface Zone {
  readonly value: string;
  readonly low: number;
  readonly high: number;
  /**
   * Whether the first response came before the last call: the key had this value from `low` to
   * `high`. Otherwise it had the value at some moment between them.
   */
  readonly forward: boolean;
}

/** Explains why a history is not linearizable; undefined if it is. */
export function linearizableFault(history: readonly Operation[]): string | undefined {
  const writes = new Map(
    history.filter(({ kind }) => kind === "write").map((write) => [write.value, write]),
  );
  writes.set("", { kind: "write", value: "", fromMs: -Infinity, toMs: -Infinity });
  const reads = Map.groupBy(
    history.filter(({ kind }) => kind === "read"),
    ({ value }) => value,
  );
  for (const [value, [first]] of reads) {
    const write = writes.get(value);
    if (!write) return `"${value}" was read at ${first?.toMs} and never written`;
    const early = reads.get(value)?.find(({ toMs }) => toMs < write.fromMs);
    if (early) return `"${value}" was read by ${early.toMs}, before it was written`;
  }
  const zones = [...writes.values()].flatMap((write) => {
    const operations = [write, ...reads.get(write.value) ?? []];
    // A write without a response that no client has read can be ignored.
    if (operations.length === 1 && write.toMs === Infinity) return [];
    return [zoneOf(write.value, operations)];
  });
  return zoneFault(zones);
}

function zoneOf(value: string, operations: readonly Operation[]): Zone {
  const firstEnd = operations.reduce((least, { toMs }) => Math.min(least, toMs), Infinity);
  const lastStart = operations.reduce((most, { fromMs }) => Math.max(most, fromMs), -Infinity);
  return firstEnd < lastStart
    ? { value, low: firstEnd, high: lastStart, forward: true }
    : { value, low: lastStart, high: firstEnd, forward: false };
}

function zoneFault(zones: readonly Zone[]): string | undefined {
  const forward = zones.filter((zone) => zone.forward).sort((a, b) => a.low - b.low);
  for (const [index, zone] of forward.entries()) {
    const next = forward[index + 1];
    if (next && next.low < zone.high) {
      return `"${zone.value}" was seen until ${zone.high}, and "${next.value}" from ${next.low}`;
    }
  }
  let at = -1;
  for (const zone of zones.filter((zone) => !zone.forward).sort((a, b) => a.low - b.low)) {
    while (forward[at + 1] && forward[at + 1]!.low < zone.low) at++;
    const around = forward[at];
    if (around && zone.high < around.high) {
      return `"${zone.value}" was set and replaced by ${zone.high}, while the value was always "${around.value}"`;
    }
  }
  return undefined;
}

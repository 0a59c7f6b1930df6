/** What the options of DHCPv4 and DHCPv6 have in common. */

const POINTER = 0xc0;
const MAX_LABEL = 63;
const MAX_LABELS = 127;
/** Limits the work for a long option that consists of pointers. */
const MAX_NAMES = 64;

/**
 * Reads domain names (RFC 1035): labels with their lengths. A name ends with an empty label, or
 * with a pointer to the rest of an earlier name.
 * @throws {RangeError} naming `what`
 */
export function readDomains(bytes: Uint8Array, what: string): string[] {
  const names: string[] = [];
  for (let start = 0; start < bytes.length && names.length < MAX_NAMES;) {
    const labels: string[] = [];
    let next: number | undefined;
    let at = start;
    // Each pointer must lead further back, so that there is no loop.
    let limit = start;
    for (let size = bytes[at++]; size; size = bytes[at++]) {
      const target = (size - POINTER) * 256 + (bytes[at] ?? Infinity);
      if (size >= POINTER && target < limit) {
        next ??= at + 1;
        at = limit = target;
      } else if (size <= MAX_LABEL && size <= bytes.length - at && labels.length < MAX_LABELS) {
        labels.push(new TextDecoder().decode(bytes.subarray(at, at += size)));
      } else {
        const reason = `a label of ${size} bytes is too long (${bytes.length - at} bytes remain)`;
        throw new RangeError(`Cannot read ${what}: ${reason}`);
      }
    }
    if (labels.length > 0) names.push(labels.join("."));
    start = next ?? at;
  }
  return names;
}

/** Writes names without pointers. */
export function writeDomains(names: readonly string[]): Uint8Array {
  return Uint8Array.from(names.flatMap((name) => [
    ...name.split(".").flatMap((label) => [label.length, ...new TextEncoder().encode(label)]),
    0,
  ]));
}

/** Returns the codes of received options that are not among the known ones, if there are any. */
export function unknownOptions(
  found: Iterable<number>,
  known: Readonly<Record<string, number>>,
): { unknown?: number[] } {
  const unknown = [...found].filter((code) => !Object.values(known).includes(code));
  return unknown.length > 0 ? { unknown } : {};
}

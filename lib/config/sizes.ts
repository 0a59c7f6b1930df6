/** Sizes of disks and volumes that are more than a number of bytes. */
import { parseByteSize } from "./schema/builder.ts";

/** Parses a condition such as `>= 8GB`. Returns a function that tests a number of bytes. */
export function parseSizeCondition(text: string): ((bytes: number) => boolean) | undefined {
  const [, operator = "=", size = ""] = /^\s*([<>]=?|==?)?(.*)$/s.exec(text) ?? [];
  const limit = parseByteSize(size);
  if (limit === undefined) return undefined;
  return (bytes) => operator.includes(bytes < limit ? "<" : bytes > limit ? ">" : "=");
}

/**
 * Parses a `maxSize` such as `50GiB`, `80%` or `-10GiB`. Returns a function from the free bytes to
 * those that the volume may have.
 */
export function parseSizeLimit(text: string): ((freeBytes: number) => number) | undefined {
  const [, minus, size = "", percent] = /^\s*(-)?([^%]*)(%\s*)?$/.exec(text) ?? [];
  const amount = parseByteSize(size);
  if (amount === undefined || percent && (!/^\d+\s*$/.test(size) || amount > 100)) return undefined;
  return (freeBytes) => {
    const bytes = Math.min(freeBytes, percent ? Math.floor(freeBytes / 100 * amount) : amount);
    // As in Talos, 0 is no limit.
    return minus || amount === 0 ? freeBytes - bytes : bytes;
  };
}

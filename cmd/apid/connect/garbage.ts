/** Collects the garbage of Connect calls, which V8 would free too late for apid's memory limit. */

/** The amount of garbage after which it is collected. */
const COLLECT_BYTES = 4 << 20;
let garbageBytes = 0;

/** Records temporary buffers or objects of about this size, and collects garbage if it's due. */
export function countGarbage(bytes: number): void {
  garbageBytes += bytes;
  if (garbageBytes < COLLECT_BYTES) return;
  garbageBytes = 0;
  (globalThis as { gc?: () => void }).gc?.();
}

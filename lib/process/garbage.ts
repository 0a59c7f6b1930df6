/** Collects garbage earlier than V8 would, so that a process stays within its memory limit. */

/**
 * Returns a function that takes the size of a temporary buffer or object, and collects garbage each
 * time the sizes add up to `limitBytes`. It has no effect without the V8 flag `--expose-gc`.
 */
export function garbageCounter(limitBytes: number): (bytes: number) => void {
  let garbageBytes = 0;
  return (bytes) => {
    garbageBytes += bytes;
    if (garbageBytes < limitBytes) return;
    garbageBytes = 0;
    (globalThis as { gc?: () => void }).gc?.();
  };
}

/**
 * Returns the unused memory of this process to the kernel. V8 would keep it for later use. This
 * blocks the event loop for a moment, so call it only after work that has left many megabytes.
 */
export function collectGarbage(): void {
  const { gc } = globalThis as { gc?: (options: object) => void };
  gc?.({ type: "major", execution: "sync", flavor: "last-resort" });
}

/**
 * TCP ports on loopback.
 *
 * @module
 */

/** Returns a port of 127.0.0.1 that is unused now. Another process can take it at any time. */
export function freePort(): number {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  return listener.addr.port;
}

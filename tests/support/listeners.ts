/** Finds the open ports of a machine and checks their protocol. */
import { connect } from "node:tls";
import type { Node } from "./node.ts";

/** Returns the ports that are open to the network, based on /proc/net/tcp and tcp6. */
export function openPorts(...tables: readonly string[]): number[] {
  const ports = new Set<number>();
  for (const line of tables.flatMap((table) => table.trim().split("\n").slice(1))) {
    const [, local = "", , state] = line.trim().split(/\s+/);
    const [address = "", port = ""] = local.split(":");
    if (state === LISTEN && !isLoopback(address)) ports.add(parseInt(port, 16));
  }
  return [...ports].sort((a, b) => a - b);
}

const LISTEN = "0A";

/**
 * Each 32-bit word of an address is in the machine's byte order, so the first byte of IPv4 comes
 * last.
 */
function isLoopback(address: string): boolean {
  if (address.length === 8) return address.endsWith("7F");
  const mapped = /^0{16}FFFF0000(.{8})$/.exec(address)?.[1];
  return address === `${"0".repeat(24)}01000000` || (mapped?.endsWith("7F") ?? false);
}

/** Time for a response. */
const ANSWER_MS = 60_000;

/** Forwards a port of the host to the same port of the guest. */
export async function forwardPort({ vm, address }: Node, port: number): Promise<void> {
  await vm.monitor("human-monitor-command", {
    "command-line": `hostfwd_add net0 tcp:${address}:${port}-:${port}`,
  });
}

/**
 * Returns the negotiated version of TLS.
 *
 * @throws {Error} if the server does not speak TLS
 */
export function tlsVersion(host: string, port: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({ host, port, rejectUnauthorized: false });
    socket.setTimeout(ANSWER_MS, () => socket.destroy(new Error(`${port}: no TLS`)));
    socket.once("error", reject);
    socket.once("secureConnect", () => {
      resolve(socket.getProtocol() ?? "");
      socket.destroy();
    });
  });
}

/** Returns the response to an HTTP request without TLS, or an empty string if there is none. */
export async function plaintextResponse(hostname: string, port: number): Promise<string> {
  using connection = await Deno.connect({ hostname, port });
  const timer = setTimeout(() => connection.close(), ANSWER_MS);
  try {
    await connection.write(new TextEncoder().encode("GET / HTTP/1.1\r\nHost: node\r\n\r\n"));
    const answer = new Uint8Array(4096);
    const length = await connection.read(answer);
    return new TextDecoder().decode(answer.subarray(0, length ?? 0));
  } catch {
    return "";
  } finally {
    clearTimeout(timer);
  }
}

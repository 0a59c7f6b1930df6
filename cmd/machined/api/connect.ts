/** Answers the method `Connect`, with which a run tries the node ports of other nodes. */
import { isIP } from "node:net";
import { MAX_TRIED_PORTS } from "$lib/rollout/ports.ts";
import { invalid } from "../config/refusals.ts";

interface Target {
  readonly address: string;
  readonly port: number;
}

interface Attempt {
  readonly connected: boolean;
  /** The address from which the node has connected, or empty. */
  readonly source: string;
}

/** The kernel repeats a lost request to connect within this time. */
const CONNECT_MS = 3_000;

/**
 * Connects once to each target, to all at the same time, and sends no data.
 *
 * @throws {ConnectError} for too many targets, or one that is not an IP address with a port
 */
export async function connectToEach(
  targets: readonly Target[],
  cancelled: AbortSignal,
): Promise<Attempt[]> {
  if (targets.length > MAX_TRIED_PORTS) {
    throw invalid(`Cannot connect to ${targets.length} ports: the maximum is ${MAX_TRIED_PORTS}`);
  }
  if (!targets.every(({ address, port }) => isIP(address) && port > 0 && port <= 0xffff)) {
    throw invalid("Cannot connect: each target needs an IP address and a port");
  }
  const signal = AbortSignal.any([cancelled, AbortSignal.timeout(CONNECT_MS)]);
  return await Promise.all(targets.map((target) => attempt(target, signal)));
}

async function attempt({ address, port }: Target, signal: AbortSignal): Promise<Attempt> {
  try {
    using connection = await Deno.connect({ hostname: address, port, signal });
    return { connected: true, source: connection.localAddr.hostname };
  } catch {
    return { connected: false, source: "" };
  }
}

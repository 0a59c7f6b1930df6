/** Limits how many expensive calls each client may run at the same time. */
import type { HandlerContext } from "@connectrpc/connect";
import { callOrigin, METHODS } from "$lib/access/mod.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import { networkOf, type Routes } from "$lib/grpc/mod.ts";
import { type Handler, wrapHandlers } from "./handlers.ts";

/** The calls of one client. */
interface ClientCalls {
  running: number;
  /** Functions that start the waiting calls. */
  readonly waiting: (() => void)[];
}

/** Runs a limited number of calls of each client at the same time. */
class ClientQueue {
  /** The clients by the fingerprint of their certificate, or by their network if they have none. */
  readonly #clients = new Map<string, ClientCalls>();

  constructor(readonly maximum: number) {}

  /** Waits until the client may run another call, which ends when the result is disposed. */
  async enter(context: HandlerContext): Promise<Disposable> {
    const { fingerprint, address } = callOrigin(context);
    const client = fingerprint || networkOf(address);
    const calls: ClientCalls = this.#clients.get(client) ?? { running: 0, waiting: [] };
    this.#clients.set(client, calls);
    const leave = (): void => {
      const start = calls.waiting.shift();
      if (start) start();
      else if (--calls.running === 0) this.#clients.delete(client);
    };
    if (calls.running < this.maximum) calls.running++;
    else await waitForSlot(calls, leave, context.signal);
    return { [Symbol.dispose]: leave };
  }
}

/** Waits until a call of the client ends and starts this one. */
async function waitForSlot(
  { waiting }: ClientCalls,
  leave: () => void,
  signal: AbortSignal,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  waiting.push(resolve);
  try {
    await unlessAborted(promise, signal);
  } catch (error) {
    const index = waiting.indexOf(resolve);
    if (index >= 0) waiting.splice(index, 1);
    // This call got a slot just as it was aborted, so pass the slot on.
    else leave();
    throw error;
  }
}

/** Returns `routes` with handlers that wait while their client runs too many of these calls. */
export function limitedRoutes(routes: Routes): Routes {
  return wrapHandlers(routes, (handler, { methodKind }, path) => {
    const maximum = METHODS.get(path)?.concurrent;
    return maximum === undefined ? handler : limited(handler, new ClientQueue(maximum), methodKind);
  });
}

function limited(handler: Handler, queue: ClientQueue, methodKind: string): Handler {
  if (methodKind === "unary") {
    return async (request, context) => {
      using _running = await queue.enter(context);
      return await handler(request, context);
    };
  }
  return async function* (request, context) {
    using _running = await queue.enter(context);
    yield* handler(request, context) as AsyncIterable<unknown>;
  };
}

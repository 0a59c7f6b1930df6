/** Keeps API clients from using the disks while a reset or an upgrade unmounts them. */
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import type { Routes } from "$lib/grpc/mod.ts";
import { type Handler, wrapHandlers } from "./handlers.ts";
import { SYSTEM_NAMESPACE } from "./logs.ts";

/** The streams that keep a file open for as long as their client wants. */
const FILE_STREAMS = ["Copy", "DiskUsage", "List", "Logs", "Read"];
const SERVICE_STARTS = ["ServiceRestart", "ServiceStart"];

function unmounting(): ConnectError {
  const message = "Cannot continue: the node is unmounting its disks for a reset or an upgrade";
  return new ConnectError(message, Code.Unavailable);
}

/**
 * Returns `routes` with handlers that close their files once `released` is aborted. Open files
 * would make the unmount fail, after the node has already left its cluster.
 */
export function diskUserRoutes(routes: Routes, released: AbortSignal): Routes {
  return wrapHandlers(routes, (handler, { name, parent }) => {
    if (parent.name !== "MachineService") return handler;
    if (FILE_STREAMS.includes(name)) return endingStream(handler, released);
    if (!SERVICE_STARTS.includes(name)) return handler;
    return (request, context) => {
      if (released.aborted) throw unmounting();
      return handler(request, context);
    };
  });
}

function endingStream(handler: Handler, released: AbortSignal): Handler {
  return async function* (request, context) {
    // Service logs are in memory. Later calls must work too, because clients read the boot ID.
    const isServiceLog = (request as { namespace?: string }).namespace === SYSTEM_NAMESPACE;
    if (isServiceLog || released.aborted) {
      return yield* handler(request, context) as AsyncIterable<unknown>;
    }
    const ended = new AbortController();
    const signal = AbortSignal.any([context.signal, ended.signal]);
    const messages = handler(request, withSignal(context, signal)) as AsyncGenerator<unknown>;
    const end = () => {
      ended.abort(unmounting());
      // If the client has stopped reading, the handler doesn't run, and can't notice the signal.
      messages.return(undefined).catch(() => {});
    };
    released.addEventListener("abort", end);
    try {
      yield* messages;
    } finally {
      released.removeEventListener("abort", end);
    }
    ended.signal.throwIfAborted();
  };
}

function withSignal(context: HandlerContext, signal: AbortSignal): HandlerContext {
  return new Proxy(context, {
    get: (target, key) => key === "signal" ? signal : Reflect.get(target, key),
  });
}

/** A gRPC server on a unix socket. */
import { nodeFs } from "$lib/files/mod.ts";
import { INTERNAL_LIMITS, type ServerLimits } from "./connections.ts";
import { MESSAGE_LIMIT_BYTES } from "./frames.ts";
import { type CallLimits, CallRegistry, type DeadlineRules, DEADLINES } from "./request.ts";
import { type GrpcServer, serveStreams } from "./server.ts";
import { dispatch, type DispatchOptions, type Routes, ServedMethods } from "./service.ts";

export interface ServiceOptions {
  /**
   * Maximum size of a request message, or a function that returns it for a method's path. Default:
   * 32 MiB.
   */
  readonly messageBytes?: DispatchOptions["messageBytes"];
  readonly deadlines?: Partial<DeadlineRules>;
  readonly calls?: Partial<CallLimits>;
  readonly limits?: Partial<ServerLimits>;
  /** Called with the path of the method when a handler throws anything but a ConnectError. */
  readonly onError?: (path: string, error: unknown) => void;
}

export interface UnixOptions extends ServiceOptions {
  /** Mode of the socket file. Default: 0600. */
  readonly mode?: number;
  /** User and group of the socket file. Default: those of this process. */
  readonly uid?: number;
}

/** Serves Connect services on a unix socket. Replaces an existing file at `path`. */
export async function serveUnix(
  path: string,
  routes: Routes,
  options: UnixOptions = {},
): Promise<GrpcServer> {
  const methods = new ServedMethods(routes);
  const registry = new CallRegistry(options.calls);
  const server = await serveStreams({
    listen: { path, mode: options.mode ?? 0o600 },
    onStream: dispatch({
      methods,
      registry,
      deadlines: { ...DEADLINES, ...options.deadlines },
      messageBytes: options.messageBytes ?? MESSAGE_LIMIT_BYTES,
      onError: options.onError ?? (() => {}),
    }),
    limits: { ...INTERNAL_LIMITS, ...options.limits },
  }).catch((error: unknown) => {
    registry.close();
    throw error;
  });
  const close = async (): Promise<void> => {
    registry.close();
    await server.close();
  };
  try {
    if (options.uid !== undefined) await (await nodeFs()).chown(path, options.uid, options.uid);
  } catch (error) {
    await close();
    throw error;
  }
  return { ...server, close };
}

/** Routes each service of the node's API to the component that implements it. */
import { Code } from "@connectrpc/connect";
import { type Backend, backendOf } from "$lib/access/mod.ts";
import {
  acceptRequest,
  answerStatus,
  CallRegistry,
  Channel,
  DEADLINES,
  type Dial,
  dialUnix,
  type GrpcServer,
  INTERNAL_LIMITS,
  MESSAGE_LIMIT_BYTES,
  relay,
  type ServerLimits,
  serveStreams,
  type Status,
} from "$lib/grpc/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";

export type BackendSockets = Readonly<Record<Backend, string>>;

export const BACKEND_SOCKETS: BackendSockets = {
  machined: SOCKETS.machined,
  networkd: SOCKETS.networkd,
  timed: SOCKETS.timed,
};

/** Connects to timed, which is the only component that a healthy node can lack. */
function dialTimed(socket: string): Dial {
  const dial = dialUnix(socket);
  return (ms) =>
    dial(ms).catch((cause) => {
      const hint = "timed does not run in containers or when machine.time.disabled is set";
      throw new Error(`${messageOf(cause)}; ${hint}`, { cause });
    });
}

/** Channels to the components of this node. */
export class Router {
  readonly #channels: Readonly<Record<Backend, Channel>>;

  constructor({ machined, networkd, timed }: BackendSockets) {
    this.#channels = {
      machined: new Channel("machined", dialUnix(machined)),
      networkd: new Channel("networkd", dialUnix(networkd)),
      timed: new Channel("timed", dialTimed(timed)),
    };
  }

  /** Returns the channel for `service`, or the status for a call to an unknown service. */
  channelOf(service: string): Channel | Status {
    const backend = backendOf(service);
    if (backend) return this.#channels[backend];
    return {
      code: Code.Unimplemented,
      message: `this node does not serve the gRPC service ${service}`,
    };
  }

  /** Closes all connections and ends the calls on them. */
  close(): void {
    for (const channel of Object.values(this.#channels)) channel.close();
  }
}

export interface RouterOptions {
  readonly socket: string;
  readonly backends: BackendSockets;
  readonly messageBytes?: number;
  readonly limits?: Partial<ServerLimits>;
}

/**
 * Serves all components on one socket without authentication, like routerd in Talos 0.9. The
 * permissions of the socket's directory decide which processes can connect.
 */
export async function startRouter(options: RouterOptions): Promise<GrpcServer> {
  const registry = new CallRegistry();
  const router = new Router(options.backends);
  const server = await serveStreams({
    listen: { path: options.socket, mode: 0o666 },
    limits: { ...INTERNAL_LIMITS, ...options.limits },
    onStream(stream, headers) {
      const request = acceptRequest(stream, headers);
      if (!request) return;
      const channel = router.channelOf(request.service);
      if ("code" in channel) return answerStatus(stream, channel);
      relay(stream, headers, {
        channel,
        registry,
        deadlines: DEADLINES,
        messageBytes: options.messageBytes ?? MESSAGE_LIMIT_BYTES,
      });
    },
  });
  return {
    ...server,
    async close() {
      registry.close();
      router.close();
      await server.close();
    },
  };
}

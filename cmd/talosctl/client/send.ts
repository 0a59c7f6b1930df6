/** Sends one call over one connection, and merges the replies from several connections. */
import {
  type DescMessage,
  type DescMethod,
  fromBinary,
  type MessageShape,
} from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { formatDuration, InterruptError } from "$lib/cli/mod.ts";
import { call, type CallRequest, methodPath, type Peer, type Status } from "$lib/grpc/mod.ts";
import type { Connection } from "./balancer.ts";
import { endpointName } from "./endpoints.ts";
import { type NodeFailure, RpcError, rpcErrorOf, statusName } from "./errors.ts";

/** Maximum size of one message from a node. */
const MAX_MESSAGE_BYTES = 64 * 1024 * 1024;

/** How one call reaches its nodes. */
export interface Route {
  readonly connection: Connection;
  /** The nodes that may not get the call. */
  readonly refused?: readonly NodeFailure[];
  /** The nodes that the endpoint may not forward the call to. Each gets its own connection. */
  readonly direct?: readonly string[];
  /** Checks each of the `direct` nodes just before the call is sent to it. */
  readonly directFault?: (peer: Peer) => Status | undefined;
  readonly headers?: Readonly<Record<string, string>>;
  /** Checks the endpoint just before the call is sent, because the connection can be a new one. */
  readonly peerFault?: ((peer: Peer) => Status | undefined) | undefined;
}

export interface Request<O extends DescMessage> {
  readonly method: DescMethod & { readonly output: O };
  readonly body: CallRequest["body"];
  readonly headers: Readonly<Record<string, string>>;
  readonly timeoutMs: number | undefined;
  readonly signal: AbortSignal;
}

export interface Reply<M> {
  /** The host of the endpoint, or the node as the user named it if `isDirect` is set. */
  readonly node: string;
  readonly message: M;
  /** Whether the reply came from one of the route's `direct` nodes. */
  readonly isDirect?: boolean;
}

/** Yields the replies from the route's endpoint, which passes the call on to `nodes`, if any. */
export async function* sendCall<O extends DescMessage>(
  route: Route,
  nodes: readonly string[],
  { method, body, headers, timeoutMs, signal }: Request<O>,
): AsyncGenerator<Reply<MessageShape<O>>> {
  const { connection } = route;
  let hasStatus = false;
  const messages = call(connection.channel, {
    path: methodPath(method),
    headers: {
      ":scheme": "https",
      // A worker behind NAT recognizes itself in `nodes` by this address.
      ":authority": connection.channel.name,
      "user-agent": "talosctl",
      // One `nodes` header per node, because servers in Go do not split a list.
      nodes,
      ...headers,
      ...route.headers,
    },
    body,
    peerFault: route.peerFault,
    timeoutMs,
    signal,
    messageBytes: MAX_MESSAGE_BYTES,
    onHeaders: () => connection.answered = true,
    onTrailers: () => hasStatus = true,
  });
  try {
    for await (const bytes of messages) {
      yield { node: connection.endpoint.host, message: decode(method.output, bytes) };
    }
  } catch (error) {
    if (!(error instanceof ConnectError)) throw error;
    if (hasStatus) throw rpcErrorOf(error);
    throw await localError(error, method, timeoutMs, connection);
  }
}

/** Returns the error of a call that failed without a status of the node. */
async function localError(
  error: ConnectError,
  { name }: DescMethod,
  timeoutMs: number | undefined,
  connection: Connection,
): Promise<Error> {
  const { cause } = error;
  if (cause instanceof RpcError || cause instanceof InterruptError) return cause;
  if (error.code === Code.DeadlineExceeded && timeoutMs !== undefined) {
    const node = endpointName(connection.endpoint);
    const late = `no response from ${node} within ${formatDuration(timeoutMs)}`;
    return new RpcError("DeadlineExceeded", `The ${name} request timed out: ${late}`);
  }
  const refusal = error.code === Code.Unavailable ? await connection.refusal() : undefined;
  if (refusal) return new RpcError("Unauthenticated", refusal, { cause: error });
  return new RpcError(statusName(error.code), error.rawMessage, { cause: error });
}

function decode<O extends DescMessage>(type: O, bytes: Uint8Array): MessageShape<O> {
  try {
    // A compromised node may send any bytes. Unknown fields take a hundred times their size when
    // decoded.
    return fromBinary(type, bytes, { readUnknownFields: false });
  } catch (error) {
    throw new RpcError("Internal", `Cannot decode the response: not a valid ${type.typeName}`, {
      cause: error,
    });
  }
}

/**
 * Yields the values from all sources as they arrive. The remaining sources are aborted if one of
 * them fails, or if the caller stops reading.
 */
export async function* mergeStreams<T>(
  sources: readonly ((signal: AbortSignal) => AsyncIterable<T>)[],
  signal: AbortSignal,
): AsyncGenerator<T> {
  const [first] = sources;
  if (first && sources.length === 1) return yield* first(signal);
  const ended = new AbortController();
  const { readable, writable } = new TransformStream<T, T>();
  const writer = writable.getWriter();
  const copies = sources.map(async (source) => {
    const values = source(AbortSignal.any([signal, ended.signal]));
    for await (const value of values) await writer.write(value);
  });
  // The reader gets any error. Closing fails only if it has already stopped reading.
  Promise.all(copies).then(() => writer.close(), (error) => writer.abort(error)).catch(() => {});
  try {
    yield* readable;
  } finally {
    ended.abort();
  }
}

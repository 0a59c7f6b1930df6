/** Calls methods over a channel: with frames, or typed as the transport of Connect. */
import {
  create,
  type DescMessage,
  type DescMethodStreaming,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { Code, ConnectError, type Transport } from "@connectrpc/connect";
import { hostAndPort } from "$lib/codec/ip.ts";
import {
  bodyOf,
  drained,
  type HeaderFields,
  type Http2Session,
  type Http2Stream,
  type OutgoingFields,
  StreamReset,
} from "$lib/http2/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { Channel, type ChannelOptions, dialTls, dialUnix, type Identity } from "./channel.ts";
import { frameOf, FrameSplitter, MESSAGE_LIMIT_BYTES } from "./frames.ts";
import { type Peer, sessionPeer } from "./peer.ts";
import { deadlineExceeded, formatTimeout, methodPath } from "./request.ts";
import { OK, readStatus, type Status, statusOfHttp, statusOfReset } from "./status.ts";

export interface CallRequest {
  /** Path of the method, such as `/machine.MachineService/Version`. */
  readonly path: string;
  /** The request as gRPC frames (see frameOf()), at once or one by one. */
  readonly body: Uint8Array | AsyncIterable<Uint8Array>;
  /** Further headers. An array becomes one field per value. */
  readonly headers?: OutgoingFields;
  /** Default: no deadline. */
  readonly timeoutMs?: number | undefined;
  readonly signal?: AbortSignal | undefined;
  /** Maximum size of a response message. Default: 32 MiB. */
  readonly messageBytes?: number;
  /** Returns why the server may not get the call. Nothing is sent then. */
  readonly peerFault?: ((peer: Peer) => Status | undefined) | undefined;
  /**
   * Called with the number of received bytes of an incomplete message, which are kept in memory.
   */
  readonly onHeld?: (bytes: number) => void;
  /** Called with the headers of the response. */
  readonly onHeaders?: (headers: HeaderFields) => void;
  /** Called with the fields that contain the server's status. */
  readonly onTrailers?: (trailers: HeaderFields) => void;
}

/**
 * Makes a call and yields the messages of the response.
 * @throws {ConnectError} when the call fails
 */
export async function* call(channel: Channel, request: CallRequest): AsyncGenerator<Uint8Array> {
  const { timeoutMs, signal } = request;
  const stop = Promise.withResolvers<never>();
  stop.promise.catch(() => {});
  let stream: Http2Stream | undefined;
  let stopped: ConnectError | undefined;
  const end = (error: ConnectError): void => {
    stopped ??= error;
    stream?.reset();
    stop.reject(stopped);
  };
  const abort = (): void => end(aborted(signal?.reason));
  const timer = timeoutMs === undefined
    ? undefined
    : setTimeout(() => end(errorOf(deadlineExceeded(timeoutMs))), timeoutMs);
  signal?.addEventListener("abort", abort);
  try {
    if (signal?.aborted) throw aborted(signal.reason);
    const session = channel.session ?? await Promise.race([connected(channel), stop.promise]);
    const refusal = request.peerFault?.(sessionPeer(session));
    if (refusal) throw errorOf(refusal);
    stream = opened(channel, session, request);
    const outcome = outcomeOf(stream, channel.name, request);
    send(stream, request.body).catch((error) => end(ConnectError.from(error)));
    const splitter = new FrameSplitter(request.messageBytes ?? MESSAGE_LIMIT_BYTES);
    for await (const chunk of bodyOf(stream)) {
      if (outcome.fault) throw errorOf(outcome.fault);
      const frames = splitter.push(chunk);
      if (!Array.isArray(frames)) throw errorOf(frames);
      request.onHeld?.(splitter.heldBytes);
      for (const { compressed, message } of frames) {
        if (compressed) throw errorOf(compressedReply);
        yield message;
      }
    }
    outcome.check();
  } catch (error) {
    if (stopped) throw stopped;
    if (error instanceof StreamReset && stream) throw errorOf(closedStatus(stream, channel.name));
    throw error;
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
    if (stream && !stream.closed) stream.reset();
  }
}

async function connected(channel: Channel): Promise<Http2Session> {
  try {
    return await channel.connect();
  } catch (error) {
    throw errorOf(unreachable(channel.name, error), undefined, error);
  }
}

function opened(channel: Channel, session: Http2Session, request: CallRequest): Http2Stream {
  const { path, headers, timeoutMs } = request;
  try {
    return channel.request(session, {
      ":method": "POST",
      ":scheme": "http",
      ":path": path,
      "content-type": "application/grpc+proto",
      "te": "trailers",
      ...(timeoutMs === undefined ? {} : { "grpc-timeout": formatTimeout(timeoutMs) }),
      ...headers,
    });
  } catch (error) {
    throw errorOf(unreachable(channel.name, error), undefined, error);
  }
}

/**
 * Follows the headers and trailers of a response. `check` throws unless the call was successful.
 */
function outcomeOf(stream: Http2Stream, server: string, request: CallRequest) {
  let status: Status | undefined;
  let trailers: HeaderFields = {};
  const read = (fields: HeaderFields): void => {
    status = readStatus(fields);
    if (!status) return;
    trailers = fields;
    request.onTrailers?.(fields);
  };
  const outcome = {
    fault: undefined as Status | undefined,
    check(): void {
      const result = outcome.fault ?? status ?? closedStatus(stream, server);
      if (result.code !== OK) throw errorOf(result, trailers);
    },
  };
  stream.once("response", (headers) => {
    outcome.fault = responseFault(headers, server);
    request.onHeaders?.(headers);
    read(headers);
  });
  stream.once("trailers", read);
  return outcome;
}

async function send(stream: Http2Stream, body: CallRequest["body"]): Promise<void> {
  if (body instanceof Uint8Array) {
    stream.write(body);
    return stream.end();
  }
  for await (const frame of body) {
    // The server may end the call before it has read everything.
    if (stream.closed) return;
    if (!stream.write(frame)) await drained(stream);
  }
  stream.end();
}

/** Returns the status of a call whose response is not gRPC. */
export function responseFault(headers: HeaderFields, server: string): Status | undefined {
  const httpStatus = Number(headers[":status"]);
  const isGrpc = (headers["content-type"] ?? "").startsWith("application/grpc");
  if (httpStatus === 200 && (isGrpc || headers["grpc-status"] !== undefined)) return undefined;
  return statusOfHttp(httpStatus, server);
}

/** Returns the status of a call whose stream ended without one. */
export function closedStatus(stream: Http2Stream, server: string): Status {
  if (stream.session.destroyed) {
    return { code: Code.Unavailable, message: `Cannot call ${server}: the connection was lost` };
  }
  if (stream.errorCode !== undefined) return statusOfReset(stream.errorCode, server);
  return {
    code: Code.Internal,
    message: `Cannot call ${server}: the server did not return a status`,
  };
}

/** Returns the status of a call whose target cannot be reached. */
export function unreachable(server: string, error: unknown): Status {
  return { code: Code.Unavailable, message: `Cannot reach ${server}: ${messageOf(error)}` };
}

const compressedReply: Status = {
  code: Code.Internal,
  message: "Cannot read reply: it is compressed, but compression was not requested",
};

function aborted(reason: unknown): ConnectError {
  if (reason instanceof ConnectError) return reason;
  const timeout = reason instanceof Error && reason.name === "TimeoutError";
  const message = reason instanceof Error ? reason.message : "the call was canceled";
  const code = timeout ? Code.DeadlineExceeded : Code.Canceled;
  return new ConnectError(message, code, undefined, undefined, reason);
}

function errorOf({ code, message }: Status, trailers?: HeaderFields, cause?: unknown) {
  const error = new ConnectError(message, code, trailers && metadataOf(trailers), [], cause);
  const details = trailers?.["grpc-status-details-bin"];
  if (details !== undefined) error.details = detailsOf(Uint8Array.fromBase64(details));
  return error;
}

/** Reads the details in a `google.rpc.Status`, each of which is a `google.protobuf.Any`. */
function detailsOf(status: Uint8Array): ConnectError["details"] {
  const details: ConnectError["details"] = [];
  for (const { number, bytes } of byteFields(status)) {
    if (number !== 3) continue;
    const any = { type: "", value: new Uint8Array(0) };
    for (const field of byteFields(bytes)) {
      if (field.number === 1) any.type = new TextDecoder().decode(field.bytes).replace(/^.*\//, "");
      if (field.number === 2) any.value = field.bytes.slice();
    }
    details.push(any);
  }
  return details;
}

function* byteFields(message: Uint8Array): Generator<{ number: number; bytes: Uint8Array }> {
  const reader = new BinaryReader(message);
  while (reader.pos < reader.len) {
    const [number, type] = reader.tag();
    if (type === WireType.LengthDelimited) yield { number, bytes: reader.bytes() };
    else reader.skip(type);
  }
}

/** Converts fields to metadata, without those that HTTP/2 and gRPC use themselves. */
function metadataOf(fields: HeaderFields): Headers {
  const metadata = new Headers();
  for (const name in fields) {
    if (name[0] === ":" || name === "grpc-status" || name === "grpc-message") continue;
    metadata.set(name, fields[name] ?? "");
  }
  return metadata;
}

export interface TransportOptions extends ChannelOptions {
  /** Default deadline of a unary call in milliseconds. Default: 30,000. Streams have none. */
  readonly timeoutMs?: number;
  /** Maximum size of a response message. Default: 32 MiB. */
  readonly messageBytes?: number;
}

export interface TlsOptions extends TransportOptions, Partial<Identity> {
  readonly host: string;
  readonly port: number;
  /** SHA-256 of the server's public key (SPKI) in base64. Only this key is accepted then. */
  readonly pin?: string;
}

/** A transport with a channel of its own, which connects on first use and again after a failure. */
export interface SessionTransport extends Transport {
  /** Ends the connection and the calls on it. */
  close(): void;
}

const UNARY_MS = 30_000;

export function unixTransport(path: string, options: TransportOptions = {}): SessionTransport {
  return transport(new Channel(path, dialUnix(path), options), options);
}

/** Returns a transport to a server over TLS 1.3. Without `ca` and `pin`, any server is accepted. */
export function tlsTransport(options: TlsOptions): SessionTransport {
  const { host, port, pin } = options;
  const authority = hostAndPort(host, port);
  const target = { host, port, identity: () => options, ...(pin === undefined ? {} : { pin }) };
  const channel = new Channel(authority, dialTls(target), { pingAfterMs: 15_000, ...options });
  return transport(channel, options);
}

export function transport(channel: Channel, options: TransportOptions = {}): SessionTransport {
  const { timeoutMs: unaryMs = UNARY_MS, messageBytes } = options;
  const limits = messageBytes === undefined ? {} : { messageBytes };
  const start = <I extends DescMessage, O extends DescMessage>(
    method: DescMethodUnary<I, O> | DescMethodStreaming<I, O>,
    body: Uint8Array | AsyncIterable<Uint8Array>,
    header: HeadersInit | undefined,
    rest: { signal: AbortSignal | undefined; timeoutMs: number | undefined },
  ) => {
    const received = { header: new Headers(), trailer: new Headers() };
    const messages = call(channel, {
      path: methodPath(method),
      body,
      headers: Object.fromEntries(new Headers(header)),
      onHeaders: (fields) => copy(metadataOf(fields), received.header),
      onTrailers: (fields) => copy(metadataOf(fields), received.trailer),
      ...limits,
      ...rest,
    });
    return { ...received, messages: decoded(method.output, messages) };
  };
  return {
    async unary(method, signal, timeoutMs, header, input) {
      const request = encode(method.input, input);
      const rest = { signal, timeoutMs: limitOf(timeoutMs ?? unaryMs) };
      const { messages, ...received } = start(method, request, header, rest);
      const [message, ...more] = await Array.fromAsync(messages);
      if (message === undefined || more.length > 0) {
        throw new ConnectError("Cannot read reply: expected exactly one message", Code.Internal);
      }
      return { stream: false, service: method.parent, method, ...received, message };
    },
    stream(method, signal, timeoutMs, header, input) {
      const rest = { signal, timeoutMs: limitOf(timeoutMs) };
      const requests = encoded(method.input, input);
      const { messages, ...received } = start(method, requests, header, rest);
      const response = { ...received, message: messages };
      return Promise.resolve({ stream: true, service: method.parent, method, ...response });
    },
    close: () => channel.close(),
  };
}

/**
 * Returns the time limit of a call, or undefined. Connect's clients use 0 or a negative number for
 * calls without a deadline.
 */
function limitOf(timeoutMs: number | undefined): number | undefined {
  return timeoutMs !== undefined && timeoutMs > 0 ? timeoutMs : undefined;
}

function encode<T extends DescMessage>(type: T, message: MessageInitShape<T>): Uint8Array {
  return frameOf(toBinary(type, create(type, message)));
}

async function* encoded<T extends DescMessage>(
  type: T,
  messages: AsyncIterable<MessageInitShape<T>>,
): AsyncGenerator<Uint8Array> {
  for await (const message of messages) yield encode(type, message);
}

async function* decoded<T extends DescMessage>(
  type: T,
  messages: AsyncIterable<Uint8Array>,
): AsyncGenerator<MessageShape<T>> {
  // A compromised server may send any bytes. Unknown fields take a hundred times their size when
  // decoded.
  for await (const message of messages) {
    yield fromBinary(type, message, { readUnknownFields: false });
  }
}

function copy(from: Headers, to: Headers): void {
  from.forEach((value, name) => to.set(name, value));
}

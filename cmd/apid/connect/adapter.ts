/**
 * Translates Connect calls to gRPC calls on the same connection, so that one handler authorizes,
 * limits and forwards the calls of both protocols.
 *
 * The wire formats come from Connect's library, but its router isn't used. The router decodes every
 * message, so a binary request wouldn't reach the backend unchanged, and a hostile node's reply
 * could exhaust memory. It also quotes the request in its errors.
 */
import type { DescMethod, DescService, Registry } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { parseContentType, parseTimeout } from "@connectrpc/connect/protocol-connect";
import { findTrailerError } from "@connectrpc/connect/protocol-grpc";
import {
  answerHttp,
  closedStatus,
  formatTimeout,
  frameOf,
  FrameSplitter,
  methodPath,
  type OnStream,
} from "$lib/grpc/mod.ts";
import {
  bodyOf,
  ByteWriter,
  drained,
  ERROR_CODE,
  type HeaderFields,
  type Http2Stream,
  StreamPair,
  StreamReset,
} from "$lib/http2/mod.ts";
import { BINARY, type Codec, jsonCodec } from "./codec.ts";
import { withDefaults } from "./defaults.ts";
import { countGarbage } from "./garbage.ts";
import { metadataOf, type Reply, StreamReply, UnaryReply } from "./reply.ts";

export interface AdapterOptions {
  /** The handler of gRPC calls. */
  readonly grpc: OnStream;
  readonly services: readonly DescService[];
  /** The messages that a google.protobuf.Any may contain in JSON. */
  readonly anyTypes: Registry;
  /** Returns the maximum size of a request message for the path of a method. */
  readonly requestBytes: (path: string) => number;
}

/** Buffers double as they grow, so each received byte can take two bytes of memory. */
const BUFFER_FACTOR = 2;
/** The memory of an open call, including the data that waits in the backend's connection. */
const CALL_BYTES = 192 << 10;
/** Per-chunk overhead, so that tiny chunks count toward garbage collection. */
const CHUNK_BYTES = 1_024;

/** Returns a handler for Connect calls. It answers all other requests with an HTTP error. */
export function connectAdapter(options: AdapterOptions): OnStream {
  const { grpc, services, anyTypes, requestBytes } = options;
  const methods = new Map<string, DescMethod>();
  for (const method of services.flatMap((service) => service.methods)) {
    methods.set(methodPath(method), method);
  }
  return (stream, headers) => {
    if (stream.closed) return;
    if (headers[":method"] !== "POST") return refuse(stream, headers, "405", "use POST");
    const path = headers[":path"] ?? "";
    const method = methods.get(path);
    if (!method) {
      return refuse(stream, headers, "404", "check the path, as there is no such method");
    }
    const type = parseContentType(headers["content-type"] ?? null);
    const isStream = method.methodKind !== "unary";
    if (!type || type.stream !== isStream) {
      const prefix = isStream ? "application/connect+" : "application/";
      const types = `${prefix}json, ${prefix}proto or application/grpc`;
      return refuse(stream, headers, "415", `set Content-Type to ${types}`);
    }
    const codec = withDefaults(type.binary ? BINARY : jsonCodec(method, anyTypes), method);
    const reply = new (isStream ? StreamReply : UnaryReply)(stream, type.binary);
    const format = { isStream, requestBytes: requestBytes(path), codec, reply };
    new ConnectCall(stream, headers, format)
      .run(grpc)
      .catch(() => stream.reset(ERROR_CODE.INTERNAL_ERROR));
  };
}

function refuse(stream: Http2Stream, headers: HeaderFields, status: string, remedy: string): void {
  const text = headers[":method"] === "HEAD" ? "" : `Cannot accept request: ${remedy}\n`;
  answerHttp(stream, { ":status": status, "content-type": "text/plain", allow: "POST" }, text);
}

interface Format {
  /** Whether messages are in envelopes, which have the same layout as gRPC frames. */
  readonly isStream: boolean;
  readonly requestBytes: number;
  readonly codec: Codec;
  readonly reply: Reply;
}

/**
 * One call. Each side is read only as fast as the other accepts data, and whatever is buffered
 * counts toward the memory limit of the client's connection.
 */
class ConnectCall {
  readonly #pair: StreamPair;
  /** The gRPC fields that contain the status. */
  #trailers: HeaderFields = {};
  /** Why the request was abandoned. */
  #requestError: unknown;

  constructor(
    readonly stream: Http2Stream,
    readonly headers: HeaderFields,
    readonly format: Format,
  ) {
    this.#pair = new StreamPair(stream);
  }

  async run(grpc: OnStream): Promise<void> {
    using pair = this.#pair;
    const { reply } = this.format;
    this.stream.once("close", () => pair[Symbol.dispose]());
    pair.client.once("trailers", (fields) => this.#trailers = fields);
    pair.client.once("response", (fields, ended) => {
      if (ended) this.#trailers = fields;
      else reply.begin(fields);
    });
    pair.hold(CALL_BYTES);
    // Exceeding the memory limit can end this very connection.
    if (this.stream.closed) return;
    try {
      grpc(pair.server, grpcHeaders(this.headers));
      // A refused call has its status by now, so its body is never read.
      if (!pair.client.remoteEnded) void this.#sendRequest();
      await this.#relayReply();
      reply.end(this.#trailers, undefined);
    } catch (error) {
      reply.end(this.#trailers, this.#errorOf(this.#requestError ?? error));
    }
  }

  async #sendRequest(): Promise<void> {
    const { client } = this.#pair;
    const { isStream, codec, requestBytes: limit } = this.format;
    try {
      const messages = isStream ? this.#messagesOf(this.stream, limit) : this.#wholeBody(limit);
      for await (const message of messages) {
        if (!client.write(frameOf(codec.request(message)))) await drained(client);
      }
      client.end();
    } catch (error) {
      // If the backend has already answered, its status takes precedence.
      if (client.remoteEnded) return;
      this.#requestError = error;
      // Never end(): the backend would act on the part that it has received.
      client.reset();
    } finally {
      this.stream.resume();
    }
  }

  async #relayReply(): Promise<void> {
    const { client } = this.#pair;
    const { isStream, codec, reply } = this.format;
    for await (const message of this.#messagesOf(client, codec.replyBytes)) {
      const encoded = codec.reply(message);
      countGarbage(encoded.length);
      // A unary reply stays in memory until its status arrives.
      if (!isStream) this.#pair.hold(encoded.length);
      await reply.send(encoded);
    }
    if (this.#trailers["grpc-status"] === undefined) throw new StreamReset(ERROR_CODE.NO_ERROR);
    this.#throwIfFailed();
  }

  /** Throws the error in the status of the gRPC call, if one has arrived. */
  #throwIfFailed(): void {
    const error = findTrailerError(new Headers(withoutPseudoFields(this.#trailers)));
    if (error) throw error;
  }

  /** Yields the body of a unary request as one message. */
  async *#wholeBody(limitBytes: number): AsyncGenerator<Uint8Array> {
    const body = new ByteWriter();
    for await (const chunk of this.#chunksOf(this.stream)) {
      if (body.length + chunk.length > limitBytes) {
        const message = `Cannot accept message: it exceeds the limit of ${limitBytes} bytes`;
        throw new ConnectError(message, Code.ResourceExhausted);
      }
      body.bytes(chunk);
    }
    const message = body.view();
    yield message;
    this.#pair.hold(-BUFFER_FACTOR * message.length);
  }

  async *#messagesOf(source: Http2Stream, limitBytes: number): AsyncGenerator<Uint8Array> {
    const splitter = new FrameSplitter(limitBytes);
    for await (const chunk of this.#chunksOf(source)) {
      const received = splitter.heldBytes + chunk.length;
      const frames = splitter.push(chunk);
      if (!Array.isArray(frames)) throw new ConnectError(frames.message, frames.code);
      for (const { compressed, message } of frames) {
        if (compressed) throw new ConnectError(COMPRESSED, Code.Internal);
        yield message;
      }
      this.#pair.hold(-BUFFER_FACTOR * (received - splitter.heldBytes));
    }
    if (splitter.heldBytes === 0) return;
    // A deadline or a lost connection can end the reply in the middle of a message.
    this.#throwIfFailed();
    throw new ConnectError("Cannot read message: it is truncated", Code.InvalidArgument);
  }

  /** Yields the body of `source` until the call is over. The caller releases each chunk's bytes. */
  async *#chunksOf(source: Http2Stream): AsyncGenerator<Uint8Array> {
    for await (const chunk of bodyOf(source)) {
      this.#pair.hold(BUFFER_FACTOR * chunk.length);
      countGarbage(chunk.length + CHUNK_BYTES);
      if (this.stream.writableEnded) throw new StreamReset(ERROR_CODE.CANCEL);
      yield chunk;
    }
  }

  #errorOf(reason: unknown): ConnectError {
    if (reason instanceof ConnectError) return reason;
    if (reason instanceof StreamReset) {
      const { code, message } = closedStatus(this.#pair.client, "the node");
      return new ConnectError(message, code);
    }
    return new ConnectError("Cannot read reply: the node sent invalid data", Code.Internal);
  }
}

const COMPRESSED = "Cannot read message: compression is not supported; send it uncompressed";

/**
 * Returns the headers of the gRPC call for those of a Connect call.
 * @throws {ConnectError} if the request is compressed or its timeout is invalid
 */
function grpcHeaders(headers: HeaderFields): HeaderFields {
  const encodings = [headers["content-encoding"], headers["connect-content-encoding"]];
  if (encodings.some((name) => name !== undefined && name !== "identity")) {
    throw new ConnectError(COMPRESSED, Code.Unimplemented);
  }
  const { timeoutMs, error } = parseTimeout(headers["connect-timeout-ms"] ?? null, Infinity);
  if (error) {
    const message = "Cannot parse Connect-Timeout-Ms: it must be a number with at most 10 digits";
    throw new ConnectError(message, Code.InvalidArgument);
  }
  const fields: HeaderFields = { ...metadataOf(headers), "content-type": "application/grpc" };
  for (const name of [":method", ":scheme", ":authority", ":path"]) {
    if (headers[name] !== undefined) fields[name] = headers[name];
  }
  fields["te"] = "trailers";
  if (timeoutMs !== undefined) fields["grpc-timeout"] = formatTimeout(timeoutMs);
  return fields;
}

function withoutPseudoFields(fields: HeaderFields): [string, string][] {
  return Object.entries(fields).filter(([name]) => !name.startsWith(":"));
}

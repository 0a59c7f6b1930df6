/** Calls several nodes and combines their responses, each labelled with the name of its node. */
import { Code, ConnectError } from "@connectrpc/connect";
import { concatBytes } from "$lib/codec/bytes.ts";
import {
  answerStatus,
  answerTrailers,
  call,
  type CallRegistry,
  type CallRequest,
  type Channel,
  ETCD_RECOVER,
  frameOf,
  FrameSplitter,
  lengthDelimited,
  OK,
  type OpenCall,
  rawFrame,
  requestFrames,
  type Status,
  varint,
} from "$lib/grpc/mod.ts";
import { bodyOf, drained, type HeaderFields, type Http2Stream } from "$lib/http2/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/**
 * One node of a call: its name as the client wrote it, and its channel, or the status if it cannot
 * be called.
 */
export interface Node {
  readonly name: string;
  readonly channel: Channel | Status;
}

export interface FanOutCall {
  readonly nodes: readonly Node[];
  readonly headers: HeaderFields;
  /** Returns why a node may not get the call. */
  readonly peerFault?: CallRequest["peerFault"];
  readonly streaming: boolean;
  readonly deadlineMs: number | undefined;
  readonly messageBytes: number;
  /** Maximum size in bytes of the request with all of its messages. */
  readonly requestBytes: number;
  readonly registry: CallRegistry;
  readonly budget: ByteBudget;
}

/**
 * Number of nodes that a unary call asks at the same time. A streaming call asks all of them at
 * once.
 */
const UNARY_AT_ONCE = 64;

/** Maximum size of a message of a node. The largest one contains a configuration. */
const ANSWER_BYTES = 8 << 20;

type RequestBody = CallRequest["body"];

/** Calls every node of `request` and answers `down` with all responses. */
export function fanOut(down: Http2Stream, request: FanOutCall): void {
  const open = new FanOut(down, request);
  const refusal = request.registry.add(open);
  if (refusal) answerStatus(down, refusal);
  else void open.run();
}

class FanOut implements OpenCall {
  waitingSince: number | undefined;
  readonly deadlineMs: number | undefined;
  /** Aborted when the call ends. */
  readonly #ended = new AbortController();
  /** Number of bytes that the call has reserved in the budget. */
  held = 0;
  /** Whether the combined reply waits for the client to read it. */
  #replying = false;

  constructor(readonly stream: Http2Stream, readonly request: FanOutCall) {
    this.deadlineMs = request.deadlineMs;
    this.waitingSince = request.registry.now;
    stream.once("close", () => this.#finish());
  }

  fail(status: Status): void {
    if (!this.#finish()) return;
    // A status would wait behind the reply, which stays in memory until the client reads it.
    if (this.#replying) this.stream.reset();
    else answerStatus(this.stream, status);
  }

  async run(): Promise<void> {
    const { stream: down, request } = this;
    try {
      // A snapshot is too large to be read before it is forwarded.
      const isSnapshot = request.headers[":path"] === ETCD_RECOVER && request.nodes.length === 1;
      const body = isSnapshot ? this.#requestParts() : await this.#readRequest();
      if (request.streaming) await this.#stream(body);
      else await this.#gather(body);
      if (this.#finish()) answerTrailers(down, { "grpc-status": String(OK) });
    } catch (error) {
      this.fail(statusOf(error));
    }
  }

  async #readRequest(): Promise<Uint8Array> {
    const { messageBytes, requestBytes } = this.request;
    const splitter = new FrameSplitter(messageBytes);
    const frames: Uint8Array[] = [];
    for await (const chunk of bodyOf(this.stream)) {
      this.waitingSince = this.request.registry.now;
      this.#hold(chunk.length);
      // The client can still send after the call has ended, for example at its deadline.
      this.#ended.signal.throwIfAborted();
      if (this.held > requestBytes) {
        const state = `it exceeds the limit of ${requestBytes} bytes`;
        throw new ConnectError(`Cannot read request: ${state}`, Code.ResourceExhausted);
      }
      const pushed = splitter.push(chunk);
      if (!Array.isArray(pushed)) throw new ConnectError(pushed.message, pushed.code);
      for (const frame of pushed) frames.push(rawFrame(frame));
    }
    this.waitingSince = undefined;
    if (splitter.heldBytes === 0) return concatBytes(frames);
    throw new ConnectError(
      "Cannot read request: the last message is truncated",
      Code.InvalidArgument,
    );
  }

  /**
   * Yields the messages of the request as they arrive, so that it can be larger than the memory.
   */
  async *#requestParts(): AsyncGenerator<Uint8Array> {
    for await (const frame of requestFrames(this, this.request.messageBytes)) yield rawFrame(frame);
  }

  /** Forwards the messages of all nodes as they arrive. */
  async #stream(body: RequestBody): Promise<void> {
    const { stream: down, request } = this;
    down.respond(REPLY_HEADERS);
    await Promise.all(request.nodes.map(async ({ name, channel }) => {
      const label = hostnameField(name);
      const send = async (message: Uint8Array, ...more: Uint8Array[]) => {
        if (!down.write(frameOf(message, ...more))) await drained(down);
      };
      try {
        for await (const message of this.#call(channel, body)) {
          checkComplete(message);
          await send(message, label);
        }
      } catch (error) {
        await send(nodeFailure(name, statusOf(error)));
      }
    }));
  }

  /** Combines the unary replies into one, in the order of the nodes. */
  async #gather(body: RequestBody): Promise<void> {
    const { nodes } = this.request;
    const replies: Uint8Array[] = [];
    // The workers share this iterator, so each of them takes the next node that no other has taken.
    const indexes = nodes.keys();
    const worker = async (): Promise<void> => {
      for (const index of indexes) replies[index] = await this.#replyOf(nodes[index] as Node, body);
    };
    await Promise.all(Array.from({ length: UNARY_AT_ONCE }, worker));
    if (this.#ended.signal.aborted) return;
    this.stream.respond(REPLY_HEADERS);
    const reply = frameOf(...replies);
    replies.length = 0;
    this.#replying = true;
    if (!this.stream.write(reply)) await drained(this.stream);
    this.#replying = false;
  }

  async #replyOf({ name, channel }: Node, body: RequestBody): Promise<Uint8Array> {
    try {
      let reply: Uint8Array | undefined;
      for await (const message of this.#call(channel, body)) {
        this.#hold(message.length);
        reply = message;
      }
      if (!reply) throw new SyntaxError("Cannot read reply: the node sent no message");
      return withHostname(reply, hostnameField(name));
    } catch (error) {
      return replyOf(nodeFailure(name, statusOf(error)));
    }
  }

  #call(channel: Channel | Status, body: RequestBody): AsyncGenerator<Uint8Array> {
    if ("code" in channel) throw new ConnectError(channel.message, channel.code);
    const { headers, streaming, deadlineMs, messageBytes, peerFault } = this.request;
    let held = 0;
    return call(channel, {
      path: headers[":path"] ?? "",
      headers,
      body,
      peerFault,
      timeoutMs: streaming ? undefined : nodeDeadlineMs(deadlineMs),
      messageBytes: Math.min(messageBytes, ANSWER_BYTES),
      signal: this.#ended.signal,
      onHeld: (bytes) => {
        this.#hold(bytes - held);
        held = bytes;
      },
    });
  }

  /**
   * Counts bytes in memory, a negative number when they are freed. Ends the whole call when there
   * are too many.
   */
  #hold(bytes: number): void {
    const { budget } = this.request;
    if (this.#ended.signal.aborted) return;
    if (budget.take(this, bytes)) this.held += bytes;
    else this.fail(budget.exceeded);
  }

  #finish(): boolean {
    if (this.#ended.signal.aborted) return false;
    this.request.registry.delete(this);
    this.request.budget.release(this);
    this.#ended.abort();
    return true;
  }
}

const REPLY_HEADERS = { ":status": "200", "content-type": "application/grpc" };

/** Leaves time to report the failure of a node before the deadline of the whole call. */
function nodeDeadlineMs(ms: number | undefined): number | undefined {
  return ms === undefined ? undefined : ms - Math.min(500, ms / 10);
}

function statusOf(error: unknown): Status {
  if (error instanceof ConnectError) return { code: error.code, message: error.rawMessage };
  return { code: Code.Internal, message: messageOf(error) };
}

/** A call whose requests and responses are kept in memory. */
type Holder = Pick<FanOut, "held" | "fail">;

/** A limit on the memory for the requests and responses of all calls. */
export class ByteBudget {
  readonly #holders = new Set<Holder>();
  #left: number;

  constructor(readonly bytes: number) {
    this.#left = bytes;
  }

  /** The status of a call that ends because of the limit. */
  get exceeded(): Status {
    return {
      code: Code.ResourceExhausted,
      message: `Cannot finish call: concurrent calls exceed the memory limit of ${this.bytes} ` +
        "bytes",
    };
  }

  /**
   * Reserves `bytes` for a call, or frees a negative number of them. Above the limit, ends larger
   * calls first. Returns false if this call is the largest.
   */
  take(holder: Holder, bytes: number): boolean {
    while (bytes > this.#left) {
      const [largest] = [...this.#holders].sort((a, b) => b.held - a.held);
      if (!largest || largest.held <= holder.held + bytes) return false;
      largest.fail(this.exceeded);
    }
    this.#holders.add(holder);
    this.#left -= bytes;
    return true;
  }

  /** Releases all bytes of a call that ended. */
  release(holder: Holder): void {
    if (this.#holders.delete(holder)) this.#left += holder.held;
  }
}

/**
 * Returns the message for a node that failed: only `Metadata{hostname, error, status}`. Clients of
 * 0.9 print the error as it is, with the prefix of gRPC.
 */
function nodeFailure(name: string, { code, message }: Status): Uint8Array {
  const label = Code[code] ?? `Code(${code})`;
  return failureMessage(name, { code, message }, `rpc error: code = ${label} desc = ${message}`);
}

// `common.Metadata` is field 1 of every reply element and every stream message. protobuf merges
// fields that occur twice, so appended bytes are enough to set it. They have priority over what the
// node wrote itself.

const LENGTH_DELIMITED = 2;
const TAG_1 = (1 << 3) | LENGTH_DELIMITED;
const TAG_2 = (2 << 3) | LENGTH_DELIMITED;
const TAG_3 = (3 << 3) | LENGTH_DELIMITED;
const encoder = new TextEncoder();

/** Returns the bytes that add `Metadata{hostname}` to a message. */
export function hostnameField(hostname: string): Uint8Array {
  return lengthDelimited(TAG_1, lengthDelimited(TAG_1, encoder.encode(hostname)));
}

/** Returns a message with only `Metadata{hostname, error, status}`. */
export function failureMessage(
  hostname: string,
  { code, message }: Status,
  error = message,
): Uint8Array {
  const status = concatBytes([
    Uint8Array.of(1 << 3),
    varint(code),
    lengthDelimited(TAG_2, encoder.encode(message)),
  ]);
  return lengthDelimited(
    TAG_1,
    concatBytes([
      lengthDelimited(TAG_1, encoder.encode(hostname)),
      lengthDelimited(TAG_2, encoder.encode(error)),
      lengthDelimited(TAG_3, status),
    ]),
  );
}

/** Returns the unary reply `{messages: [element]}`. */
export function replyOf(element: Uint8Array): Uint8Array {
  return lengthDelimited(TAG_1, element);
}

/** Maximum number of elements and other fields in a unary reply. Nodes send one. */
const MAX_FIELDS = 1_000;

/**
 * Adds `field`, from hostnameField(), to each element of a unary reply. A reply without elements
 * gets one, so that every node is listed.
 * @throws {SyntaxError} when the reply is not protobuf of that shape, or has more than `MAX_FIELDS`
 */
export function withHostname(reply: Uint8Array, field: Uint8Array): Uint8Array {
  const parts: Uint8Array[] = [];
  let elements = 0;
  let fields = 0;
  let at = 0;
  while (at < reply.length) {
    // An element of only two bytes still needs several hundred bytes of memory here.
    if (++fields > MAX_FIELDS) {
      throw new SyntaxError(`Cannot read reply: it has more than ${MAX_FIELDS} fields`);
    }
    const start = at;
    const tag = readTag(reply, at);
    at = tag.end;
    if (tag.value !== TAG_1) {
      at = skipField(reply, at, tag.value & 7);
      parts.push(reply.subarray(start, at));
      continue;
    }
    const length = readVarint(reply, at);
    at = length.end + length.value;
    if (at > reply.length) throw truncated();
    const element = reply.subarray(length.end, at);
    checkComplete(element);
    parts.push(Uint8Array.of(TAG_1), varint(element.length + field.length), element, field);
    elements++;
  }
  if (elements === 0) parts.push(replyOf(field));
  return concatBytes(parts);
}

/**
 * Checks that no field of `message` extends beyond its end. Otherwise that field would contain the
 * appended host name, and a node could pose as another.
 * @throws {SyntaxError}
 */
function checkComplete(message: Uint8Array): void {
  for (let at = 0; at < message.length;) {
    const tag = readTag(message, at);
    at = skipField(message, tag.end, tag.value & 7);
  }
}

/** Refuses tags over 32 bits: clients ignore the upper bits, and would see another field. */
function readTag(bytes: Uint8Array, at: number): { value: number; end: number } {
  const tag = readVarint(bytes, at);
  if (tag.value <= 0xffffffff) return tag;
  throw new SyntaxError("Cannot read reply: a tag is longer than 32 bits");
}

function skipField(bytes: Uint8Array, at: number, wireType: number): number {
  let end: number;
  if (wireType === 0) end = readVarint(bytes, at).end;
  else if (wireType === 1) end = at + 8;
  else if (wireType === 5) end = at + 4;
  else if (wireType === LENGTH_DELIMITED) {
    const length = readVarint(bytes, at);
    end = length.end + length.value;
  } else throw new SyntaxError(`Cannot read reply: wire type ${wireType} is unknown`);
  if (end > bytes.length) throw truncated();
  return end;
}

/** Values above 2^53 are not exact. The callers refuse tags and lengths that are so large. */
function readVarint(bytes: Uint8Array, at: number): { value: number; end: number } {
  let value = 0;
  for (let shift = 0; shift < 70; shift += 7) {
    const byte = bytes[at++];
    if (byte === undefined) throw truncated();
    value += (byte & 0x7f) * 2 ** shift;
    if (byte < 0x80) return { value, end: at };
  }
  throw new SyntaxError("Cannot read reply: a varint is longer than ten bytes");
}

function truncated(): SyntaxError {
  return new SyntaxError("Cannot read reply: the last field is truncated");
}

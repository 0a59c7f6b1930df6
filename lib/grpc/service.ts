/** Serves Connect services over gRPC. */
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers";
import {
  create,
  type DescMessage,
  type DescMethod,
  type DescService,
  fromBinary,
  type Message,
  toBinary,
} from "@bufbuild/protobuf";
import {
  Code,
  ConnectError,
  type ContextValues,
  createContextValues,
  type HandlerContext,
  type ServiceImpl,
} from "@connectrpc/connect";
import { isPrivileged } from "$lib/access/mod.ts";
import { bodyOf, drained, type HeaderFields, type Http2Stream } from "$lib/http2/mod.ts";
import type { OnStream } from "./connections.ts";
import { type Frame, frameOf, FrameSplitter, inflate, TRUNCATED } from "./frames.ts";
import {
  acceptRequest,
  callDeadline,
  type CallRegistry,
  type DeadlineRules,
  methodPath,
  type OpenCall,
} from "./request.ts";
import {
  answerHeaders,
  answerStatus,
  answerTrailers,
  failureTrailers,
  OK,
  type Status,
  statusHeaders,
} from "./status.ts";
import { unknownFieldsFault } from "./unknown_fields.ts";

export interface DispatchOptions {
  readonly methods: ServedMethods;
  readonly registry: CallRegistry;
  readonly deadlines: DeadlineRules;
  /** Maximum size of a request message, or a function that returns it for the path of a method. */
  readonly messageBytes: number | ((path: string) => number);
  /** Called with the path of the method when a handler throws anything but a ConnectError. */
  readonly onError: (path: string, error: unknown) => void;
}

/** Returns a handler that calls the served methods. */
export function dispatch(options: DispatchOptions): OnStream {
  return (stream, headers) => {
    const request = acceptRequest(stream, headers);
    if (!request) return;
    const { service, method } = request;
    const served = options.methods.find(service, method);
    if (!served) {
      const { code, rawMessage } = options.methods.missing(service, method);
      return answerStatus(stream, { code, message: rawMessage });
    }
    const encoding = headers["grpc-encoding"] ?? "identity";
    if (encoding !== "identity" && encoding !== "gzip") {
      const message = `Cannot read request: unknown encoding "${encoding}"`;
      const fields = statusHeaders({ code: Code.Unimplemented, message });
      return answerHeaders(stream, { ...fields, "grpc-accept-encoding": "gzip" });
    }
    const deadlineMs = callDeadline(headers, options.deadlines);
    if (typeof deadlineMs === "object") return answerStatus(stream, deadlineMs);
    const call = new ServedCall(stream, headers, served, deadlineMs, options);
    const refusal = options.registry.add(call);
    if (refusal) answerStatus(stream, refusal);
    else call.start();
  };
}

class ServedCall implements OpenCall {
  waitingSince: number | undefined;
  readonly #context: CallContext;
  readonly #messageBytes: number;
  #done = false;

  constructor(
    readonly stream: Http2Stream,
    readonly headers: HeaderFields,
    readonly served: ServedMethod,
    readonly deadlineMs: number | undefined,
    readonly options: DispatchOptions,
  ) {
    const deadline = deadlineMs === undefined ? undefined : options.registry.now + deadlineMs;
    this.#context = new CallContext(served.method, headers, deadline);
    const { messageBytes } = options;
    this.#messageBytes = typeof messageBytes === "number"
      ? messageBytes
      : messageBytes(headers[":path"] ?? "");
  }

  start(): void {
    this.waitingSince = this.options.registry.now;
    this.stream.once("close", () => {
      if (!this.#done) this.#stop(new ConnectError("the client ended the call", Code.Canceled));
    });
    if (this.served.method.methodKind === "client_streaming") void this.#answerStream();
    else this.#readRequest();
  }

  fail(status: Status): void {
    if (this.#stop(new ConnectError(status.message, status.code))) {
      answerStatus(this.stream, status);
    }
  }

  #readRequest(): void {
    const splitter = new FrameSplitter(this.#messageBytes);
    let frame: Frame | undefined;
    this.stream.on("data", (chunk: Uint8Array) => {
      if (this.#done) return;
      this.waitingSince = this.options.registry.now;
      const frames = splitter.push(chunk);
      if (!Array.isArray(frames)) return this.fail(frames);
      if (frames.length > (frame ? 0 : 1)) return this.fail(notOneMessage);
      frame ??= frames[0];
    });
    this.stream.once("end", () => {
      this.waitingSince = undefined;
      if (this.#done) return;
      if (splitter.heldBytes > 0) this.fail(TRUNCATED);
      else if (!frame) this.fail(notOneMessage);
      else void this.#answer(frame);
    });
  }

  /** Answers a stream of requests, which the handler reads as they arrive. */
  async #answerStream(): Promise<void> {
    try {
      this.#reply(await (this.served.call(this.#requests(), this.#context) as Promise<Message>));
    } catch (error) {
      this.#answerError(error);
    }
  }

  async *#requests(): AsyncGenerator<Message> {
    for await (const frame of requestFrames(this, this.#messageBytes)) {
      yield await this.#message(frame);
    }
  }

  async #answer(frame: Frame): Promise<void> {
    const { method } = this.served;
    try {
      const request = frame.compressed ? await this.#message(frame) : this.#decode(frame.message);
      const result = this.served.call(request, this.#context);
      if (method.methodKind === "unary") this.#reply(await (result as Promise<Message>));
      else await this.#replyStream(result as AsyncIterable<Message>);
    } catch (error) {
      this.#answerError(error);
    }
  }

  async #message(frame: Frame): Promise<Message> {
    return this.#decode(frame.compressed ? await this.#inflated(frame) : frame.message);
  }

  #decode(message: Uint8Array): Message {
    const { method } = this.served;
    const { input } = method;
    try {
      const fault = isPrivileged(methodPath(method))
        ? unknownFieldsFault(input, message)
        : undefined;
      if (fault !== undefined) throw new ConnectError(fault, Code.InvalidArgument);
      // Each unknown field would become an object, which needs a hundred times the memory.
      return fromBinary(input, message, { readUnknownFields: false });
    } catch (error) {
      if (error instanceof ConnectError) throw error;
      throw new ConnectError(
        `Cannot read request: it is not a valid ${input.typeName}`,
        Code.InvalidArgument,
        undefined,
        undefined,
        error,
      );
    }
  }

  #inflated({ message }: Frame): Promise<Uint8Array> {
    return inflate(message, this.headers["grpc-encoding"], this.#messageBytes);
  }

  #encode(message: Message): Uint8Array {
    const output: DescMessage = this.served.method.output;
    return frameOf(toBinary(output, create(output, message)));
  }

  #reply(message: Message): void {
    const frame = this.#encode(message);
    if (!this.#stop(undefined)) return;
    this.#respond();
    this.stream.write(frame);
    answerTrailers(this.stream, this.#context.addTrailers({ "grpc-status": String(OK) }));
  }

  async #replyStream(messages: AsyncIterable<Message>): Promise<void> {
    // Messages that are ready together share a write, which is most of the cost of small ones.
    const batch: Uint8Array[] = [];
    let batchBytes = 0;
    let writable: Promise<void> | undefined;
    const flush = () => {
      if (this.#done || batch.length === 0) return;
      const bytes = batch.length === 1 ? batch[0]! : Buffer.concat(batch);
      batch.length = batchBytes = 0;
      if (!this.stream.write(bytes)) writable = drained(this.stream);
    };
    try {
      // Leaving the loop ends the generator of the handler.
      for await (const message of messages) {
        if (this.#done) return;
        if (!this.stream.headersSent) this.#respond();
        batch.push(this.#encode(message));
        batchBytes += batch.at(-1)!.length;
        if (batchBytes >= BATCH_BYTES) flush();
        else if (batch.length === 1) setImmediate(flush);
        await writable;
        if (this.#done) return;
      }
    } finally {
      flush();
    }
    if (!this.#stop(undefined)) return;
    if (!this.stream.headersSent) this.#respond();
    answerTrailers(this.stream, this.#context.addTrailers({ "grpc-status": String(OK) }));
  }

  #respond(): void {
    const headers = { ":status": "200", "content-type": "application/grpc" };
    this.stream.respond(this.#context.addHeaders(headers));
  }

  /** Answers with the error of a handler. */
  #answerError(error: unknown): void {
    if (!(error instanceof ConnectError) && !this.#done) {
      this.options.onError(this.headers[":path"] ?? "", error);
    }
    if (!this.#stop(error)) return;
    const { stream } = this;
    const trailers = this.#context.addTrailers(failureTrailers(error));
    // In a response without a body, clients would mistake the handler's headers for trailers.
    if (this.#context.hasHeaders) this.#respond();
    if (stream.headersSent) return answerTrailers(stream, trailers);
    answerHeaders(stream, { ":status": "200", "content-type": "application/grpc", ...trailers });
  }

  /**
   * Ends the call. Aborts the signal of its handler if there is a reason. Returns false if it has
   * ended before.
   */
  #stop(reason: unknown): boolean {
    if (this.#done) return false;
    this.#done = true;
    this.options.registry.delete(this);
    if (reason !== undefined) this.#context.abort(reason);
    return true;
  }
}

/** The default size of an HTTP/2 frame. */
const BATCH_BYTES = 16 * 1024;

/** gRPC specifies this code for the wrong number of messages. */
const notOneMessage: Status = {
  code: Code.Unimplemented,
  message: "Cannot read request: expected exactly one message",
};

/**
 * The context of a call. Its parts are created on first use, since most handlers need few of them.
 */
class CallContext implements HandlerContext {
  readonly protocolName = "grpc";
  readonly requestMethod = "POST";
  #abort: AbortController | undefined;
  #reason: unknown;
  #requestHeader: Headers | undefined;
  #responseHeader: Headers | undefined;
  #responseTrailer: Headers | undefined;
  #values: ContextValues | undefined;

  constructor(
    readonly method: DescMethod,
    readonly raw: HeaderFields,
    readonly deadline: number | undefined,
  ) {}

  get service(): DescService {
    return this.method.parent;
  }

  get url(): string {
    return `http://localhost${this.raw[":path"] ?? ""}`;
  }

  get signal(): AbortSignal {
    if (!this.#abort) {
      this.#abort = new AbortController();
      if (this.#reason !== undefined) this.#abort.abort(this.#reason);
    }
    return this.#abort.signal;
  }

  get requestHeader(): Headers {
    return this.#requestHeader ??= headersOf(this.raw);
  }

  get responseHeader(): Headers {
    return this.#responseHeader ??= new Headers();
  }

  /** Whether the handler has used `responseHeader`. */
  get hasHeaders(): boolean {
    return this.#responseHeader !== undefined;
  }

  get responseTrailer(): Headers {
    return this.#responseTrailer ??= new Headers();
  }

  get values(): ContextValues {
    return this.#values ??= createContextValues();
  }

  timeoutMs = (): number | undefined => {
    return this.deadline === undefined ? undefined : this.deadline - performance.now();
  };

  /** Aborts the signal of the handler. */
  abort(reason: unknown): void {
    if (this.#reason !== undefined) return;
    this.#reason = reason;
    this.#abort?.abort(reason);
  }

  /** Adds the response headers of the handler to `headers`. */
  addHeaders(headers: HeaderFields): HeaderFields {
    this.#responseHeader?.forEach((value, name) => headers[name] = value);
    return headers;
  }

  /** Adds the trailers of the handler to `trailers`. */
  addTrailers(trailers: HeaderFields): HeaderFields {
    this.#responseTrailer?.forEach((value, name) => trailers[name] = value);
    return trailers;
  }
}

function headersOf(raw: HeaderFields): Headers {
  const headers = new Headers();
  for (const name in raw) {
    if (!name.startsWith(":")) headers.append(name, raw[name] ?? "");
  }
  return headers;
}

/** Collects services with their implementations, like the router of Connect. */
export interface ServiceRouter {
  /** Adds a service. Methods without an implementation answer Unimplemented. */
  service<T extends DescService>(service: T, impl: Partial<ServiceImpl<T>>): void;
}

/** Adds the services of a server to its router. */
export type Routes = (router: ServiceRouter) => void;

export interface ServedMethod {
  readonly method: DescMethod;
  /**
   * The implementation. Its request and result are messages, or async iterables where it streams.
   */
  readonly call: (request: unknown, context: CallContext) => unknown;
}

/** The methods of a server, by service and name. */
export class ServedMethods {
  readonly #services = new Map<string, Map<string, ServedMethod>>();

  constructor(routes: Routes) {
    routes({ service: (service, impl) => this.#add(service, impl) });
  }

  find(service: string, method: string): ServedMethod | undefined {
    return this.#services.get(service)?.get(method);
  }

  /** Returns the error for an unknown method, with the text of grpc-go. */
  missing(service: string, method: string): ConnectError {
    const text = this.#services.has(service)
      ? `unknown method ${method} for service ${service}`
      : `unknown service ${service}`;
    return new ConnectError(text, Code.Unimplemented);
  }

  #add(service: DescService, impl: object): void {
    const methods = this.#services.get(service.typeName) ?? new Map<string, ServedMethod>();
    this.#services.set(service.typeName, methods);
    for (const method of service.methods) {
      const call: unknown = Reflect.get(impl, method.localName);
      // No method of the API streams in both directions.
      if (typeof call !== "function" || method.methodKind === "bidi_streaming") continue;
      methods.set(method.name, {
        method,
        call: (request, context) => Reflect.apply(call, impl, [request, context]),
      });
    }
  }
}

/**
 * Yields the messages of a request one by one. Reads the next one only when the caller asks for it,
 * and sets `waitingSince` of the call while it waits for the client.
 * @throws {ConnectError} when a message is too large or the request ends inside one
 */
export async function* requestFrames(
  call: { readonly stream: Http2Stream; waitingSince: number | undefined },
  limitBytes: number,
): AsyncGenerator<Frame> {
  const splitter = new FrameSplitter(limitBytes);
  const chunks = bodyOf(call.stream);
  for (;;) {
    call.waitingSince = performance.now();
    const { done, value } = await chunks.next();
    call.waitingSince = undefined;
    if (done) break;
    const frames = splitter.push(value);
    if (!Array.isArray(frames)) throw new ConnectError(frames.message, frames.code);
    yield* frames;
  }
  if (splitter.heldBytes === 0) return;
  throw new ConnectError(TRUNCATED.message, TRUNCATED.code);
}

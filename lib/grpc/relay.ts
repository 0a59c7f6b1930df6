/** Forwards calls as raw bytes. */
import type { HeaderFields, Http2Session, Http2Stream } from "$lib/http2/mod.ts";
import { closedStatus, responseFault, unreachable } from "./call.ts";
import type { Channel } from "./channel.ts";
import { FrameWatch, TRUNCATED } from "./frames.ts";
import {
  callDeadline,
  type CallRegistry,
  type DeadlineRules,
  formatTimeout,
  type OpenCall,
} from "./request.ts";
import { answerHeaders, answerStatus, answerTrailers, type Status } from "./status.ts";

/** Target and limits of a forwarded call. */
export interface RelayOptions {
  readonly channel: Channel;
  readonly registry: CallRegistry;
  readonly deadlines: DeadlineRules;
  /** Maximum size of a message in either direction. */
  readonly messageBytes: number;
}

/**
 * Forwards a call to a channel. Nothing is decoded, each side is read only as fast as the other
 * accepts the data, and a cancellation, a reset or the deadline ends both sides.
 */
export function relay(from: Http2Stream, headers: HeaderFields, options: RelayOptions): void {
  const deadlineMs = callDeadline(headers, options.deadlines);
  if (typeof deadlineMs === "object") return answerStatus(from, deadlineMs);
  if (deadlineMs !== undefined) headers["grpc-timeout"] = formatTimeout(deadlineMs);
  const call = new Relay(from, headers, deadlineMs, options);
  const refusal = options.registry.add(call);
  if (refusal) answerStatus(from, refusal);
  else call.start();
}

class Relay implements OpenCall {
  waitingSince: number | undefined;
  readonly #channel: Channel;
  #to: Http2Stream | undefined;
  #trailers: HeaderFields | undefined;
  #replied = false;
  #done = false;

  constructor(
    readonly stream: Http2Stream,
    readonly headers: HeaderFields,
    readonly deadlineMs: number | undefined,
    readonly options: RelayOptions,
  ) {
    this.#channel = options.channel;
  }

  start(): void {
    this.waitingSince = this.options.registry.now;
    this.stream.once("close", () => void this.#finish());
    const { session } = this.#channel;
    if (session) return this.#open(session);
    this.#channel.connect().then(
      (connected) => this.#open(connected),
      (error) => this.fail(unreachable(this.#channel.name, error)),
    );
  }

  fail(status: Status): void {
    if (this.#finish()) answerStatus(this.stream, status);
  }

  #open(session: Http2Session): void {
    if (this.#done) return;
    let to: Http2Stream;
    try {
      to = this.#channel.request(session, this.headers);
    } catch (error) {
      return this.fail(unreachable(this.#channel.name, error));
    }
    this.#to = to;
    to.once("response", (headers, ended) => this.#forwardResponse(to, headers, ended));
    to.once("close", () => {
      if (!this.#done) this.fail(closedStatus(to, this.#channel.name));
    });
    this.#forwardRequest(to);
  }

  #forwardRequest(to: Http2Stream): void {
    const { stream: from } = this;
    const frames = this.#copy(from, to);
    const finish = () => {
      this.waitingSince = undefined;
      if (frames.complete) to.end();
      else this.fail(TRUNCATED);
    };
    // A request without a body may have ended while the channel was connecting.
    if (from.readableEnded) finish();
    else from.once("end", finish);
  }

  #forwardResponse(to: Http2Stream, headers: HeaderFields, ended: boolean): void {
    const { stream: from } = this;
    // The client may have disconnected. Its "close" event follows later.
    if (this.#done || from.closed) return;
    const fault = responseFault(headers, this.#channel.name);
    if (fault) return this.fail(fault);
    if (ended) {
      if (this.#finish()) answerHeaders(from, headers);
      return;
    }
    from.respond(headers);
    to.once("trailers", (trailers) => {
      this.#trailers = trailers;
      this.#endReply();
    });
    to.once("end", () => {
      this.#replied = true;
      this.#endReply();
    });
    this.#copy(to, from);
  }

  /** Copies the data of one stream to the other. */
  #copy(source: Http2Stream, target: Http2Stream): FrameWatch {
    const frames = new FrameWatch(this.options.messageBytes);
    source.on("data", (chunk) => {
      if (this.#done || target.closed || target.writableEnded) return;
      if (this.waitingSince !== undefined) this.waitingSince = this.options.registry.now;
      const fault = frames.pass(chunk);
      if (fault) return this.fail(fault);
      if (target.write(chunk)) return;
      source.pause();
      target.once("drain", () => source.resume());
    });
    return frames;
  }

  /**
   * Ends the response when its trailers have arrived and all of its data was forwarded, in either
   * order.
   */
  #endReply(): void {
    const trailers = this.#trailers;
    if (trailers && this.#replied && this.#finish()) answerTrailers(this.stream, trailers);
  }

  /**
   * Ends the call, and resets the stream to the server if it is open. Returns false if the call was
   * over.
   */
  #finish(): boolean {
    if (this.#done) return false;
    this.#done = true;
    this.options.registry.delete(this);
    const to = this.#to;
    if (to && !to.closed && !this.#replied) to.reset();
    return true;
  }
}

/**
 * Requests that a server receives: checks of their headers, deadlines, and the registry of open
 * calls.
 */
import type { DescMethod } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import type { Socket } from "node:net";
import { METHODS } from "$lib/access/mod.ts";
import type { HeaderFields, Http2Stream } from "$lib/http2/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { networkOf } from "./connections.ts";
import { answerHttp, answerStatus, type Status } from "./status.ts";

/** Maximum size of the headers of one request in bytes. */
const HEADER_LIMIT_BYTES = 16 * 1024;

/** The method that a request calls. */
export interface GrpcRequest {
  /** Full service name, such as `machine.MachineService`. */
  readonly service: string;
  /** Method name, such as `Version`. */
  readonly method: string;
}

/**
 * Returns the method that a request calls. Answers a request that is not gRPC and returns
 * undefined.
 */
export function acceptRequest(stream: Http2Stream, headers: HeaderFields): GrpcRequest | undefined {
  const httpStatus = httpFault(headers);
  if (httpStatus !== undefined) {
    const fields = { ":status": httpStatus, "content-type": "text/plain" };
    answerHttp(stream, fields, headers[":method"] === "HEAD" ? "" : "This port serves gRPC only\n");
    return undefined;
  }
  const request = requestOf(headers, stream.headerBytes);
  if ("service" in request) return request;
  answerStatus(stream, request);
  return undefined;
}

function httpFault(headers: HeaderFields): string | undefined {
  if (headers[":method"] !== "POST") return "405";
  return isGrpc(headers["content-type"]) ? undefined : "415";
}

/** Proxies in Go can give their codec a name such as `proxy>proto`. */
const GRPC_TYPE = /^application\/grpc(\+[^;]*proto)?(;|$)/;

/** Returns whether a request with this content type is gRPC with protobuf messages. */
export function isGrpc(contentType = ""): boolean {
  return contentType === "application/grpc" || GRPC_TYPE.test(contentType);
}

function requestOf(headers: HeaderFields, headerBytes: number): GrpcRequest | Status {
  if (headerBytes > HEADER_LIMIT_BYTES) {
    return {
      code: Code.ResourceExhausted,
      message: `Cannot accept call: its headers are larger than ${HEADER_LIMIT_BYTES} bytes`,
    };
  }
  const path = headers[":path"] ?? "";
  const slash = path.indexOf("/", 1);
  if (path[0] !== "/" || slash < 2 || slash === path.length - 1) {
    return { code: Code.Unimplemented, message: `malformed method name: "${path.slice(0, 200)}"` };
  }
  return { service: path.slice(1, slash), method: path.slice(slash + 1) };
}

/** Uploads a snapshot of etcd in many messages, which can take hours over a slow network. */
export const ETCD_RECOVER = "/machine.MachineService/EtcdRecover";
/** Maximum size of the requests that contain no file. */
const REQUEST_LIMIT_BYTES = 16 * 1024;

/**
 * Returns the maximum size of a request to `path`: `uploadBytes` if it contains a file. Others must
 * be small, because clients with few permissions could otherwise use up the memory of the node.
 */
export function requestLimit(path: string, uploadBytes: number): number {
  return METHODS.get(path)?.upload ? uploadBytes : Math.min(uploadBytes, REQUEST_LIMIT_BYTES);
}

/** Milliseconds of each unit letter of `grpc-timeout`. */
const UNIT_MS: Record<string, number> = {
  H: 3_600_000,
  M: 60_000,
  S: 1_000,
  m: 1,
  u: 1e-3,
  n: 1e-6,
};

/** Deadlines of calls in milliseconds. */
export interface DeadlineRules {
  /** Default for a unary call. */
  readonly unaryMs: number;
  /** Default for a unary call that pulls an image. */
  readonly imagePullMs: number;
  /** Maximum; a longer deadline is reduced to it. */
  readonly maxMs: number;
}

/** Default deadlines. */
export const DEADLINES: DeadlineRules = {
  unaryMs: 300_000,
  imagePullMs: 1_800_000,
  maxMs: 86_400_000,
};

/** Parses a `grpc-timeout` to milliseconds. @throws {SyntaxError} when it is invalid */
export function parseTimeout(value: string): number {
  if (!/^\d{1,8}[HMSmun]$/.test(value)) {
    throw new SyntaxError(`Cannot parse grpc-timeout: "${value.slice(0, 32)}"`);
  }
  return parseInt(value) * (UNIT_MS[value.slice(-1)] ?? 0);
}

/** Formats `ms` as a `grpc-timeout`. */
export function formatTimeout(ms: number): string {
  const whole = Math.max(0, Math.ceil(ms));
  return whole < 100_000_000 ? `${whole}m` : `${Math.ceil(whole / 1_000)}S`;
}

/**
 * Returns the deadline of a call to `path` in milliseconds: its `timeout` up to the maximum, or the
 * default for unary calls. Streams and uploads of snapshots have no default.
 */
export function deadlineMs(
  timeout: string | undefined,
  path: string,
  rules: DeadlineRules,
): number | undefined {
  if (timeout !== undefined) return Math.min(parseTimeout(timeout), rules.maxMs);
  if (isStreaming(path) || path === ETCD_RECOVER) return undefined;
  return METHODS.get(path)?.slow ? rules.imagePullMs : rules.unaryMs;
}

/**
 * Returns whether the method at `path` answers with a stream. Also true for any method named
 * `…Stream`.
 */
export function isStreaming(path: string): boolean {
  if (METHODS.get(path)?.stream || path === "/health.Health/Watch") return true;
  return (path.endsWith("Stream") && !path.endsWith("/Stream"));
}

/**
 * Returns the deadline of a call in milliseconds, if it has one, or the status for an invalid one.
 */
export function callDeadline(
  headers: HeaderFields,
  rules: DeadlineRules,
): number | undefined | Status {
  try {
    return deadlineMs(headers["grpc-timeout"], headers[":path"] ?? "", rules);
  } catch (error) {
    return { code: Code.Internal, message: error instanceof Error ? error.message : "" };
  }
}

/** An open call, as the registry sees it. */
export interface OpenCall {
  /** `CallRegistry.now` when a part of the request last arrived; undefined once it is complete. */
  readonly waitingSince: number | undefined;
  /** Time that the call may take in milliseconds; undefined without a limit. */
  readonly deadlineMs: number | undefined;
  /** The stream of the client. */
  readonly stream: Http2Stream;
  /** Ends the call with `status`. */
  fail(status: Status): void;
}

export interface CallLimits {
  /** Open calls. */
  readonly maxCalls: number;
  /** Time without a further part of a request after which it is dropped, in milliseconds. */
  readonly stallMs: number;
}

/** Default limits on calls. */
const CALL_LIMITS: CallLimits = { maxCalls: 4_096, stallMs: 20_000 };

/** The open calls of one server. Ends them when they stall or take too long. */
export class CallRegistry {
  /** The open calls, each with its deadline as a time of `performance.now()`. */
  readonly #calls = new Map<OpenCall, number>();
  readonly #limits: CallLimits;
  readonly #checkMs: number;
  /** The timer of the periodic check. It stops when there are no calls. */
  #check: ReturnType<typeof setInterval> | undefined;
  #now = performance.now();
  /** One timer serves all deadlines: a timer for each call is expensive. */
  #timer: ReturnType<typeof setTimeout> | undefined;
  #timerAt = Infinity;

  constructor(limits: Partial<CallLimits> = {}) {
    this.#limits = { ...CALL_LIMITS, ...limits };
    this.#checkMs = Math.min(5_000, this.#limits.stallMs / 2);
  }

  get size(): number {
    return this.#calls.size;
  }

  /** `performance.now()` of the last check or call, which is cheaper to read. */
  get now(): number {
    return this.#check === undefined ? performance.now() : this.#now;
  }

  /**
   * Adds a call, or returns the status that refuses it. At the limit, it may end another call to
   * make room.
   */
  add(call: OpenCall): Status | undefined {
    if (this.#calls.size >= this.#limits.maxCalls && !this.#makeRoom(call)) {
      return {
        code: Code.ResourceExhausted,
        message: `Cannot accept call: ${this.#limits.maxCalls} calls are already open`,
      };
    }
    this.#now = performance.now();
    const endsAt = this.#now + (call.deadlineMs ?? Infinity);
    this.#calls.set(call, endsAt);
    this.#check ??= setInterval(() => this.#dropStalled(), this.#checkMs);
    if (endsAt < this.#timerAt) this.#wakeAt(endsAt);
    return undefined;
  }

  /** Removes a call that ended. */
  delete(call: OpenCall): void {
    this.#calls.delete(call);
  }

  /** Ends the open calls on the connection `socket` with `status`. */
  endCallsOn(socket: unknown, status: Status): void {
    for (const call of [...this.#calls.keys()]) {
      if (call.stream.session.socket === socket) call.fail(status);
    }
  }

  /** Ends every open call as Unavailable. */
  close(): void {
    clearInterval(this.#check);
    clearTimeout(this.#timer);
    for (const call of [...this.#calls.keys()]) {
      call.fail({
        code: Code.Unavailable,
        message: "Cannot finish call: the server is shutting down",
      });
    }
  }

  /**
   * Ends an open call in favor of a new one on `stream`. Returns false if there is none to end.
   * Takes the call from the network with the most calls. If that is the client's own network, takes
   * it from the connection with the most calls there, because many clients can connect through one
   * load balancer. If that is the client itself, only a call with an incomplete request can end: a
   * client that sends slowly could keep it open indefinitely.
   */
  #makeRoom({ stream }: OpenCall): boolean {
    const connections = Map.groupBy(this.#calls.keys(), socketOf);
    const networks = Map.groupBy(
      connections.keys(),
      ({ remoteAddress }) => networkOf(remoteAddress),
    );
    const callsOf = (sockets: readonly Socket[]) =>
      sockets.flatMap((socket) => connections.get(socket) ?? []);
    const socket = socketOf({ stream });
    const neighbors = networks.get(networkOf(socket.remoteAddress)) ?? [];
    const fromNetwork = callsOf(neighbors);
    const larger = largerThan(fromNetwork, [...networks.values()].map(callsOf)) ??
      largerThan(callsOf([socket]), neighbors.map((neighbor) => callsOf([neighbor])));
    const candidates = larger ??
      (fromNetwork.length > 0 ? fromNetwork : [...this.#calls.keys()]);
    const call = candidates.find(({ waitingSince }) => waitingSince !== undefined) ?? larger?.[0];
    call?.fail({
      code: Code.ResourceExhausted,
      message: "Cannot finish call: too many calls are open, so this one was dropped to make " +
        "room for another client",
    });
    return call !== undefined;
  }

  #wakeAt(time: number): void {
    clearTimeout(this.#timer);
    this.#timerAt = time;
    if (time === Infinity) return;
    this.#timer = setTimeout(() => this.#endLate(), Math.max(0, Math.ceil(time - this.#now)));
  }

  #endLate(): void {
    this.#now = performance.now();
    let next = Infinity;
    for (const [call, endsAt] of [...this.#calls]) {
      if (endsAt <= this.#now) call.fail(deadlineExceeded(call.deadlineMs));
      else next = Math.min(next, endsAt);
    }
    this.#wakeAt(next);
  }

  #dropStalled(): void {
    if (this.#calls.size === 0) {
      clearInterval(this.#check);
      this.#check = undefined;
    }
    this.#now = performance.now();
    // The time in `waitingSince` comes from `now`, which can be behind by the time between two
    // checks.
    const before = this.#now - this.#limits.stallMs - this.#checkMs;
    for (const call of [...this.#calls.keys()]) {
      if (call.waitingSince === undefined || call.waitingSince > before) continue;
      call.fail({
        code: Code.DeadlineExceeded,
        message: `Cannot read request: no data received for ${
          formatDuration(this.#limits.stallMs)
        }`,
      });
    }
  }
}

/**
 * Returns the largest group, unless `own` would be larger after one call moved from that group to
 * it.
 */
function largerThan(
  own: readonly OpenCall[],
  groups: readonly OpenCall[][],
): OpenCall[] | undefined {
  const [largest = []] = groups.toSorted((a, b) => b.length - a.length);
  return largest.length > own.length + 1 ? largest : undefined;
}

function socketOf({ stream }: Pick<OpenCall, "stream">): Socket {
  return stream.session.socket as Socket;
}

/** Returns the status of a call that took longer than `ms` milliseconds. */
export function deadlineExceeded(ms: number | undefined): Status {
  const deadline = ms === undefined ? "deadline" : `deadline of ${formatDuration(Math.ceil(ms))}`;
  return {
    code: Code.DeadlineExceeded,
    message: `Cannot finish call: the ${deadline} was exceeded`,
  };
}

/** Returns the HTTP path of a method, such as `/machine.MachineService/Version`. */
export function methodPath({ parent, name }: DescMethod): string {
  return `/${parent.typeName}/${name}`;
}

/** Results of calls, and how they are sent. */
import { create, type DescMessage, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { Code, ConnectError } from "@connectrpc/connect";
import {
  ERROR_CODE,
  type HeaderFields,
  type Http2Stream,
  type OutgoingFields,
} from "$lib/http2/mod.ts";

/** Code of a successful call. Connect's `Code` has only the failures. */
export const OK = 0;

/** The result of a call: `OK` or one of Connect's `Code`, and a message. */
export interface Status {
  readonly code: number;
  readonly message: string;
}

const UNSAFE = /[^\x20-\x24\x26-\x7e]/;

/**
 * Maximum size of an encoded `grpc-message`. Clients in Java, C++ and Python drop a status whose
 * headers are over 8 KiB, and report an error of their own instead.
 */
const MAX_MESSAGE_BYTES = 7_500;

/**
 * Percent-encodes a `grpc-message`: everything except printable ASCII, and "%". Truncates a long
 * one.
 */
export function encodeMessage(message: string): string {
  if (message.length <= MAX_MESSAGE_BYTES && !UNSAFE.test(message)) return message;
  let encoded = "";
  for (const character of message) {
    const part = UNSAFE.test(character) ? percentEncoded(character) : character;
    if (encoded.length + part.length > MAX_MESSAGE_BYTES) return `${encoded}...`;
    encoded += part;
  }
  return encoded;
}

function percentEncoded(character: string): string {
  let encoded = "";
  for (const byte of new TextEncoder().encode(character)) {
    encoded += `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  }
  return encoded;
}

/** Decodes a `grpc-message`. Invalid percent-encoding stays as it is. */
export function decodeMessage(encoded: string): string {
  if (!encoded.includes("%")) return encoded;
  try {
    return decodeURIComponent(encoded);
  } catch {
    return encoded;
  }
}

function statusTrailers({ code, message }: Status): HeaderFields {
  if (message === "") return { "grpc-status": String(code) };
  return { "grpc-status": String(code), "grpc-message": encodeMessage(message) };
}

/** Returns headers that are a complete response: the "trailers-only" form of gRPC. */
export function statusHeaders(status: Status): HeaderFields {
  return { ":status": "200", "content-type": "application/grpc", ...statusTrailers(status) };
}

/** Reads the status in trailers, or in headers that are a complete response. */
export function readStatus(trailers: Readonly<Record<string, unknown>>): Status | undefined {
  const digits = trailers["grpc-status"];
  if (typeof digits !== "string" || !/^\d{1,2}$/.test(digits)) return undefined;
  return { code: Number(digits), message: decodeMessage(String(trailers["grpc-message"] ?? "")) };
}

/**
 * Returns the gRPC status of a stream that the server has reset, by the table in gRPC's
 * specification.
 */
export function statusOfReset(rstCode: number, server: string): Status {
  switch (rstCode) {
    case ERROR_CODE.REFUSED_STREAM:
      return {
        code: Code.Unavailable,
        message: `Cannot call ${server}: the server refused the stream`,
      };
    case ERROR_CODE.CANCEL:
      return {
        code: Code.Canceled,
        message: `Cannot call ${server}: the server canceled the stream`,
      };
    case ERROR_CODE.ENHANCE_YOUR_CALM:
      return {
        code: Code.ResourceExhausted,
        message: `Cannot call ${server}: too many requests (ENHANCE_YOUR_CALM)`,
      };
    case ERROR_CODE.INADEQUATE_SECURITY:
      return { code: Code.PermissionDenied, message: `Cannot call ${server}: inadequate security` };
    default:
      return {
        code: Code.Internal,
        message: `Cannot call ${server}: the stream was reset with code ${rstCode}`,
      };
  }
}

/** Returns the gRPC status of an HTTP response without gRPC, by the table in its specification. */
export function statusOfHttp(httpStatus: number, server: string): Status {
  const message =
    `Cannot call ${server}: the server responded with HTTP ${httpStatus} instead of gRPC`;
  switch (httpStatus) {
    case 400:
      return { code: Code.Internal, message };
    case 401:
      return { code: Code.Unauthenticated, message };
    case 403:
      return { code: Code.PermissionDenied, message };
    case 404:
      return { code: Code.Unimplemented, message };
    case 429:
    case 502:
    case 503:
    case 504:
      return { code: Code.Unavailable, message };
    default:
      return { code: Code.Unknown, message };
  }
}

/** Codes by the `kind` of state and resource errors. */
const BY_KIND: Record<string, Code> = {
  notFound: Code.NotFound,
  conflict: Code.FailedPrecondition,
  phase: Code.FailedPrecondition,
  owner: Code.PermissionDenied,
};

/** Codes by the class of an error. SyntaxError and RangeError mean an invalid argument. */
const BY_NAME: Record<string, Code> = {
  SyntaxError: Code.InvalidArgument,
  RangeError: Code.InvalidArgument,
  NotFound: Code.NotFound,
  PermissionDenied: Code.PermissionDenied,
  AlreadyExists: Code.AlreadyExists,
  AbortError: Code.Canceled,
  TimeoutError: Code.DeadlineExceeded,
};

/** Codes of system errors. The others are Unknown. */
const BY_ERRNO: Record<string, Code> = {
  ENOENT: Code.NotFound,
  EACCES: Code.PermissionDenied,
  EPERM: Code.PermissionDenied,
  EEXIST: Code.AlreadyExists,
  EINVAL: Code.InvalidArgument,
  ENOTDIR: Code.InvalidArgument,
  EISDIR: Code.InvalidArgument,
  ECONNREFUSED: Code.Unavailable,
  ETIMEDOUT: Code.DeadlineExceeded,
};

/** Converts an error of a handler to a status. Causes and stacks are not sent. */
export function failureOf(reason: unknown): Status {
  if (reason instanceof ConnectError) return { code: reason.code, message: reason.rawMessage };
  if (!(reason instanceof Error)) return { code: Code.Unknown, message: "Cannot finish call" };
  // The message of a programming error would describe our code.
  if (reason instanceof TypeError || reason instanceof ReferenceError || isStackOverflow(reason)) {
    return { code: Code.Internal, message: "Cannot finish call: internal error" };
  }
  return { code: codeOf(reason), message: reason.message };
}

/** Returns the trailers for an error of a handler, with the details of a ConnectError. */
export function failureTrailers(reason: unknown): HeaderFields {
  const status = failureOf(reason);
  const trailers = statusTrailers(status);
  if (!(reason instanceof ConnectError)) return trailers;
  reason.metadata.forEach((value, name) => trailers[name] ??= value);
  if (reason.details.length > 0) {
    trailers["grpc-status-details-bin"] = base64(statusWithDetails(status, reason));
  }
  return trailers;
}

function codeOf(reason: Error): Code {
  const { kind, code } = reason as Error & { kind?: unknown; code?: unknown };
  return (typeof kind === "string" ? BY_KIND[kind] : undefined) ??
    (typeof code === "string" ? BY_ERRNO[code] : undefined) ??
    BY_NAME[reason.name] ?? Code.Unknown;
}

function isStackOverflow(reason: Error): boolean {
  return reason instanceof RangeError && reason.message.startsWith("Maximum call stack");
}

/** Encodes `google.rpc.Status{code, message, details}`. */
function statusWithDetails({ code, message }: Status, { details }: ConnectError): Uint8Array {
  const writer = new BinaryWriter();
  writer.tag(1, WireType.Varint).int32(code);
  writer.tag(2, WireType.LengthDelimited).string(message);
  for (const detail of details) {
    const { type, value } = "desc" in detail
      ? { type: detail.desc.typeName, value: bytesOf(detail.desc, detail.value) }
      : detail;
    writer.tag(3, WireType.LengthDelimited).fork();
    writer.tag(1, WireType.LengthDelimited).string(`type.googleapis.com/${type}`);
    writer.tag(2, WireType.LengthDelimited).bytes(value);
    writer.join();
  }
  return writer.finish();
}

function bytesOf(desc: DescMessage, value: MessageInitShape<DescMessage>): Uint8Array {
  return toBinary(desc, create(desc, value));
}

/** Encodes bytes in base64 without padding, as gRPC does. */
function base64(bytes: Uint8Array): string {
  return bytes.toBase64({ omitPadding: true });
}

/**
 * After a response, the server checks whether the client still sends the request: the interval in
 * milliseconds, and the maximum number of checks.
 */
const CHECK_MS = 200;
const MAX_CHECKS = 50;

/** Ends `stream` with `status`: in the headers if none were sent, else in the trailers. */
export function answerStatus(stream: Http2Stream, status: Status): void {
  if (stream.headersSent) answerTrailers(stream, statusTrailers(status));
  else answerHeaders(stream, statusHeaders(status));
}

/** Ends `stream` with headers alone. */
export function answerHeaders(stream: Http2Stream, headers: OutgoingFields): void {
  if (stream.closed || stream.headersSent) return;
  stream.respond(headers, { ended: true });
  dropRequest(stream);
}

/** Ends `stream` with an HTTP response for a client that does not use gRPC. */
export function answerHttp(
  stream: Http2Stream,
  headers: OutgoingFields,
  body: string | Uint8Array,
): void {
  stream.respond(headers);
  stream.write(typeof body === "string" ? new TextEncoder().encode(body) : body);
  stream.end();
  dropRequest(stream);
}

/** Ends `stream`, whose headers were sent, with `trailers`. */
export function answerTrailers(stream: Http2Stream, trailers: OutgoingFields): void {
  if (stream.closed || stream.writableEnded) return;
  stream.end(trailers);
  dropRequest(stream);
}

/**
 * Discards the rest of an answered request. Resets the stream when the client goes silent or sends
 * for too long.
 */
function dropRequest(stream: Http2Stream): void {
  stream.resume();
  if (stream.remoteEnded) return;
  let active = true;
  let checks = 0;
  stream.on("data", () => active = true);
  const check = (): void => {
    if (stream.closed) return;
    if (stream.localEnded && (!active || ++checks > MAX_CHECKS)) {
      return stream.reset(ERROR_CODE.NO_ERROR);
    }
    active = false;
    setTimeout(check, CHECK_MS);
  };
  setTimeout(check, CHECK_MS);
}

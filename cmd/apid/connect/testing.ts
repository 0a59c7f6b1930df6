/** Helpers for tests that make Connect calls with raw bytes. */
import { Buffer } from "node:buffer";
import type * as http2 from "node:http2";
import { frameOf } from "$lib/grpc/mod.ts";
import type { RawClient } from "$lib/grpc/testing.ts";

export const JSON_STREAM = { "content-type": "application/connect+json" };

/** The complete response to a Connect call. */
export interface ConnectAnswer {
  readonly headers: http2.IncomingHttpHeaders;
  readonly status: number;
  readonly body: Buffer;
  /** The error of a unary or streaming call. */
  readonly error: { readonly code: string; readonly message: string } | undefined;
}

/** Returns the envelope of a JSON message. */
export function envelope(json: string): Uint8Array {
  return frameOf(Buffer.from(json));
}

/** Makes a call, by default a unary one with JSON. */
export function post(
  raw: RawClient,
  path: string,
  body: string | Uint8Array,
  headers: http2.OutgoingHttpHeaders = {},
): Promise<ConnectAnswer> {
  const stream = raw.open(path, { "content-type": "application/json", ...headers });
  const answer = connectAnswerOf(stream);
  if (!stream.writableEnded) stream.end(body);
  return answer;
}

/** Collects the response on `stream`. */
export async function connectAnswerOf(stream: http2.ClientHttp2Stream): Promise<ConnectAnswer> {
  let headers: http2.IncomingHttpHeaders = {};
  const chunks: Uint8Array[] = [];
  stream.once("response", (received) => headers = received);
  stream.on("data", (chunk: Uint8Array) => chunks.push(chunk));
  await new Promise((resolve) => stream.once("end", resolve).once("close", resolve));
  const body = Buffer.concat(chunks);
  return { headers, status: Number(headers[":status"]), body, error: errorIn(headers, body) };
}

/** Returns the error in a Connect response, if it has one. */
export function errorIn(headers: http2.IncomingHttpHeaders, body: Buffer): ConnectAnswer["error"] {
  const type = headers["content-type"] ?? "";
  if (type.startsWith("application/connect+")) {
    return JSON.parse(messagesIn(body).at(-1) ?? "{}").error;
  }
  const isError = type === "application/json" && Number(headers[":status"]) !== 200;
  return isError ? JSON.parse(body.toString()) : undefined;
}

/** Returns the contents of the envelopes in a stream, including the one that ends it. */
export function messagesIn(body: Buffer): string[] {
  const messages: string[] = [];
  for (let at = 0; at < body.length;) {
    const end = at + 5 + body.readUInt32BE(at + 1);
    messages.push(body.toString("utf8", at + 5, end));
    at = end;
  }
  return messages;
}

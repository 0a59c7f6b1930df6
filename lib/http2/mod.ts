/**
 * HTTP/2 (RFC 9113) with header compression (RFC 7541) over any socket, for gRPC clients and
 * servers. Without server push and priorities.
 *
 * The runtime's implementation can crash the whole process (denoland/deno#36788), which could be
 * PID 1. With this one, a malicious peer can at most lose its own connection.
 *
 * ```ts
 * import { Http2Session } from "$lib/http2/mod.ts";
 * import { duplexPair } from "node:stream";
 *
 * const [near, far] = duplexPair();
 * const server = new Http2Session("server", far);
 * server.on("stream", (stream) => {
 *   stream.respond({ ":status": "200" });
 *   stream.write(new TextEncoder().encode("hello"));
 *   stream.end({ "grpc-status": "0" });
 * });
 * const client = new Http2Session("client", near);
 * const request = { ":method": "POST", ":scheme": "http", ":path": "/a.B/C" };
 * const stream = client.request(request);
 * stream.end();
 * stream.resume();
 * await new Promise((resolve) => stream.once("close", () => resolve(undefined)));
 * client.destroy();
 * ```
 *
 * @module
 */
export { bodyOf, drained, Http2Stream, type StreamEvents, StreamReset } from "./stream.ts";
export { type HeaderFields, type OutgoingFields } from "./headers.ts";
export { SESSION_LIMITS, type SessionLimits } from "./limits.ts";
export { Http2Session, type SessionEvents } from "./session.ts";
export { StreamPair } from "./stream_pair.ts";
export { ByteWriter, ERROR_CODE, Http2Error, readUint32 } from "./wire.ts";

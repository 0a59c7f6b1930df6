/**
 * Shared parts of the daemons: settings on stdin, health, gRPC on a unix socket, and feeds.
 *
 * Health is served twice: as the gRPC service health.Health, and as one JSON line on a unix socket.
 * A feed sends a value to its clients as a JSON line, then every new one. PID 1 reads the health
 * lines and feeds.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { HealthState, readSettings, type TimedSettings } from "$lib/daemon/mod.ts";
 *
 * const health = new HealthState();
 * const stdin = ReadableStream.from([new TextEncoder().encode('{"servers":["pool.ntp.org"]}\n')]);
 * for await (const { servers } of readSettings<TimedSettings>(stdin, console.error)) {
 *   assert(servers.length === 1);
 *   health.ready = true;
 * }
 * ```
 *
 * @module
 */
import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { removeIfPresent } from "$lib/files/mod.ts";
import { createConnection, createServer, type Socket } from "node:net";
import { dirname, join } from "node:path/posix";
import { systemClock } from "$lib/clock/mod.ts";
import { type Routes, serveUnix } from "$lib/grpc/mod.ts";
import { type Problem, readProblems } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Health,
  HealthCheck_ServingStatus as Serving,
  type HealthCheckResponse,
  HealthCheckResponseSchema,
  ReadyCheck_ReadyStatus as Readiness,
} from "$proto/health/health_pb.ts";
import { lines } from "./settings.ts";

export {
  type ApidIdentity,
  type ApidSettings,
  type DaemonSettings,
  type MemberName,
  type MetricsdSettings,
  NETWORK_RESET_ARGUMENT,
  type NetworkdSettings,
  type NetworkSection,
  readSettings,
  type ReservedNames,
  type TimedSettings,
  type TrustdSettings,
} from "./settings.ts";

const DEFAULT_INTERVAL_SECONDS = 5;
const MAX_INTERVAL_SECONDS = 3600;

export class HealthState {
  /** Whether the first pass is done. */
  ready = false;
  /** Whether the component can do its work now. */
  serving = true;
  problems: readonly Problem[] = [];
}

/** Implements health.Health for `state`. */
export function healthApi(state: Readonly<HealthState>): ServiceImpl<typeof Health> {
  return {
    check: () => checkOf(state),
    ready: () => ({
      messages: [{ status: state.ready ? Readiness.READY : Readiness.NOT_READY }],
    }),
    async *watch({ intervalSeconds }, { signal }) {
      const periodMs = intervalMs(intervalSeconds);
      while (!signal.aborted) {
        yield checkOf(state);
        await systemClock.sleep(periodMs, signal);
      }
    },
  };
}

function checkOf({ serving }: Readonly<HealthState>): HealthCheckResponse {
  const status = serving ? Serving.SERVING : Serving.NOT_SERVING;
  return create(HealthCheckResponseSchema, { messages: [{ status }] });
}

function intervalMs(seconds: bigint): number {
  const requested = seconds > 0n ? Number(seconds) : DEFAULT_INTERVAL_SECONDS;
  return Math.min(requested, MAX_INTERVAL_SECONDS) * 1_000;
}

/** Maximum number of problems in a health line, and maximum length of their texts. */
const MAX_PROBLEMS = 32;
const MAX_TEXT_LENGTH = 500;
/** Maximum length of a health line. JSON needs up to six characters for one. */
const MAX_HEALTH_BYTES = 256 * 1024;

/** Returns the health socket of a component that serves on `socket`. */
export function healthLineSocket(socket: string): string {
  return join(dirname(socket), "health.sock");
}

/** Sends `state` to each client on `path`. Only its owner and root can connect. */
export function serveHealthLine(
  path: string,
  state: Readonly<HealthState>,
): Promise<RunningServer> {
  return listenPrivately(path, (socket) => {
    const { ready, serving } = state;
    const problems = state.problems.slice(0, MAX_PROBLEMS).map((
      { code, subject, detail, remedy },
    ) => (
      {
        code,
        subject: subject.slice(0, MAX_TEXT_LENGTH),
        detail: detail.slice(0, MAX_TEXT_LENGTH),
        remedy,
      }
    ));
    socket.end(`${JSON.stringify({ ready, serving, problems })}\n`);
  });
}

/** Accepts connections on the unix socket `path`, only from its owner and root. */
async function listenPrivately(
  path: string,
  onConnection: (socket: Socket) => void,
): Promise<RunningServer> {
  const open = new Set<Socket>();
  const server = createServer((socket) => {
    open.add(socket);
    socket.on("error", () => {});
    socket.on("close", () => open.delete(socket));
    socket.resume();
    onConnection(socket);
  });
  await removeIfPresent(path);
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(path, resolve);
  });
  await Deno.chmod(path, 0o600);
  return {
    close() {
      for (const socket of open) socket.destroy();
      return new Promise((resolve) => server.close(() => resolve()));
    },
  };
}

/** Reads the health at `path`. @throws {Error} when there is no valid answer before `signal` */
export function readHealthLine(path: string, signal: AbortSignal): Promise<HealthState> {
  return new Promise((resolve, reject) => {
    const socket = createConnection(path);
    let text = "";
    const fail = (error: Error) => {
      socket.destroy();
      reject(error);
    };
    socket.setEncoding("utf8");
    socket.on("data", (chunk: string) => {
      text += chunk;
      if (text.length > MAX_HEALTH_BYTES) {
        fail(new Error("Cannot read the health status: the response is too long"));
      }
    });
    socket.once("error", fail);
    socket.once("end", () => {
      socket.destroy();
      try {
        resolve(parseHealth(text));
      } catch (error) {
        reject(error);
      }
    });
    signal.addEventListener("abort", () => fail(new Error("timed out waiting for a response")), {
      once: true,
    });
  });
}

function parseHealth(text: string): HealthState {
  const value: unknown = JSON.parse(text);
  const { ready, serving, problems } = (value ?? {}) as Partial<HealthState>;
  if (typeof ready !== "boolean" || typeof serving !== "boolean") {
    throw new SyntaxError('Cannot read the health status: "ready" or "serving" is missing');
  }
  return { ready, serving, problems: readProblems(problems).slice(0, MAX_PROBLEMS) };
}

/** Maximum size of a request. No method of these components needs more. */
const REQUEST_LIMIT_BYTES = 64 * 1024;

export interface RunningServer {
  /** Ends every call and stops listening. */
  close(): Promise<void>;
}

/** Serves Connect services on a unix socket, for members of the group of this process. */
export async function serveConnect(socket: string, routes: Routes): Promise<RunningServer> {
  return await serveUnix(socket, routes, { mode: 0o660, messageBytes: REQUEST_LIMIT_BYTES });
}

/** Unread bytes at which a client is disconnected. When it reconnects, it gets the newest value. */
const MAX_WAITING_BYTES = 4 * 1024 * 1024;
/** Pause before connecting to a feed again. */
const RECONNECT_MS = 1_000;

/** A value and its clients. */
export class Feed<T> {
  readonly #listeners = new Set<Socket>();
  #line = "";

  /** Sends a value to all clients, unless it is unchanged. */
  publish(value: T): void {
    const line = `${JSON.stringify(value)}\n`;
    if (line === this.#line) return;
    this.#line = line;
    for (const listener of this.#listeners) this.#send(listener);
  }

  /** Accepts clients on `path`. Only its owner and root can connect. */
  serve(path: string): Promise<RunningServer> {
    return listenPrivately(path, (socket) => {
      this.#listeners.add(socket);
      socket.on("close", () => this.#listeners.delete(socket));
      if (this.#line !== "") this.#send(socket);
    });
  }

  #send(listener: Socket): void {
    if (listener.writableLength > MAX_WAITING_BYTES) listener.destroy();
    else listener.write(this.#line);
  }
}

/**
 * Yields the values of the feed at `path` until `signal`. Reconnects when the feed is missing or
 * ends. Values for which `read` throws are reported to `onFault` and skipped.
 */
export async function* followFeed<T>(
  path: string,
  read: (value: unknown) => T,
  onFault: (reason: string) => void,
  signal: AbortSignal,
): AsyncGenerator<T> {
  while (!signal.aborted) {
    const socket = createConnection(path);
    const end = () => void socket.destroy();
    signal.addEventListener("abort", end);
    try {
      yield* values(ReadableStream.from(socket), read, onFault);
    } catch {
      // The feed does not exist yet, or its process ended.
    } finally {
      signal.removeEventListener("abort", end);
      socket.destroy();
    }
    await systemClock.sleep(RECONNECT_MS, signal);
  }
}

/** Maximum length of a value in characters. Protects the memory of PID 1. */
const MAX_VALUE_LENGTH = 4 * 1024 * 1024;

async function* values<T>(
  stream: ReadableStream<Uint8Array>,
  read: (value: unknown) => T,
  onFault: (reason: string) => void,
): AsyncGenerator<T> {
  for await (const line of lines(stream, MAX_VALUE_LENGTH)) {
    let value: T;
    try {
      value = read(JSON.parse(line));
    } catch (error) {
      onFault(
        error instanceof SyntaxError
          ? "Cannot read the value: it is not valid JSON"
          : messageOf(error),
      );
      continue;
    }
    yield value;
  }
}

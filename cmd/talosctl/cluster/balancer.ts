/** The load balancer for the API servers of a local cluster. */
import * as https from "node:https";
import * as net from "node:net";
import { aborted, type Clock, systemClock } from "$lib/clock/mod.ts";

export interface BalancedTarget {
  readonly host: string;
  readonly port: number;
}

/** `ready`: accepts calls. `unready`: responds, but is not ready. `silent`: does not respond. */
export type TargetHealth = "ready" | "unready" | "silent";

export interface BalancerOptions {
  readonly targets: readonly BalancedTarget[];
  readonly hostname: string;
  /** Default: any free port. */
  readonly port?: number | undefined;
  /** `add` adds a target later. */
  readonly ready: (port: number, add: (target: BalancedTarget) => void) => void;
  readonly signal: AbortSignal;
  /** Checks the health of a target. Called periodically. */
  readonly probe?: (target: BalancedTarget) => Promise<TargetHealth>;
  readonly periodMs?: number;
  /**
   * Time until a waiting client is disconnected. Default: 30 s. Clients in Go give up after 10 s.
   */
  readonly waitMs?: number;
  /** Time for the first response of a target on a connection. Default: 30 s. */
  readonly answerMs?: number;
}

/**
 * Time limit for a probe. During startup on an emulated machine, a TLS handshake of the API server
 * takes seconds.
 */
const PROBE_MS = 10_000;
const PERIOD_MS = 2_000;
/** Consecutive failed probes before a target is considered down. A busy machine can miss one. */
const FAILURE_THRESHOLD = 2;
const MAX_CONNECTIONS = 1_024;
/**
 * Number of TLS handshakes that a target works on at the same time. The second one keeps it from
 * idling.
 */
const MAX_HANDSHAKES = 2;
const WAIT_MS = 30_000;
/**
 * After this time without a response, the target has probably lost the connection, as in a reboot.
 */
const ANSWER_MS = 30_000;
/** Maximum number of chunks that a client may send before its connection is forwarded. */
const MAX_HELLO = 16;

interface Backend {
  readonly target: BalancedTarget;
  /** Functions that close the forwarded connections. */
  readonly open: Set<() => void>;
  /** Number of connections on which the target has not sent anything yet. */
  handshakes: number;
  /** Number of consecutive probes that did not find the target ready. */
  failed: number;
  /** Number of consecutive probes without a response. */
  silent: number;
}

/**
 * Listens and distributes connections until `signal` fires.
 *
 * A forwarded port accepts connections even if its machine is down, so the targets are probed. A
 * target that is not ready gets no new connections. Connections to a target that does not respond
 * are closed as soon as another one is ready, because the client would wait forever. If no target
 * is ready, all connections stay open: the targets may only be slow, and reconnecting would slow
 * them down further.
 *
 * Each target gets only `MAX_HANDSHAKES` new connections at a time. Otherwise a slow API server
 * would spend all its time on handshakes of clients that have given up and connected again. A
 * handshake counts until the server sends its first bytes, because it has finished the expensive
 * signature by then. The other clients wait here, and those that close meanwhile never reach a
 * server. The newest client is next, because it has the most time left before it gives up.
 */
export async function balance(options: BalancerOptions): Promise<void> {
  const { targets, signal, probe = readyProbe(options.signal), periodMs = PERIOD_MS } = options;
  const { waitMs = WAIT_MS, answerMs = ANSWER_MS } = options;
  const backends: Backend[] = [];
  let turn = 0;
  const nextBackend = (): Backend | undefined => {
    const ready = backends.filter(({ failed }) => failed < FAILURE_THRESHOLD);
    const free = (ready.length > 0 ? ready : backends)
      .filter(({ handshakes }) => handshakes < MAX_HANDSHAKES);
    return free.length > 0 ? free[turn++ % free.length] : undefined;
  };
  const waiting = new Set<WaitingClient>();
  const admit = (): void => {
    for (;;) {
      const client = [...waiting].findLast(({ hello }) => hello.length > 0);
      const backend = client && nextBackend();
      if (!client || !backend) return;
      waiting.delete(client);
      forward(client, backend, { answerMs, answered: admit });
    }
  };
  const server = net.createServer({ allowHalfOpen: true }, (socket) => {
    enqueue(socket, { waiting, waitMs, admit });
  });
  server.maxConnections = MAX_CONNECTIONS;
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(options.port ?? 0, options.hostname, resolve);
  });
  const handleProbe = (backend: Backend, health: TargetHealth): void => {
    backend.failed = health === "ready" ? 0 : backend.failed + 1;
    backend.silent = health === "silent" ? backend.silent + 1 : 0;
    if (health !== "ready") return;
    for (const { silent, open } of backends) {
      if (silent >= FAILURE_THRESHOLD) { for (const close of open) close(); }
    }
    admit();
  };
  const add = async (target: BalancedTarget): Promise<void> => {
    const backend: Backend = {
      target,
      open: new Set(),
      handshakes: 0,
      failed: FAILURE_THRESHOLD,
      silent: 0,
    };
    backends.push(backend);
    while (!signal.aborted) {
      handleProbe(backend, await probe(backend.target));
      await systemClock.sleep(periodMs, signal);
    }
  };
  options.ready((server.address() as net.AddressInfo).port, add);
  await Promise.all([...targets.map(add), aborted(signal)]);
  server.close();
  for (const { disconnect } of waiting) disconnect();
  for (const { open } of backends) for (const close of open) close();
}

/** A client whose connection is not forwarded yet. */
interface WaitingClient {
  readonly socket: net.Socket;
  /** The data that the client has sent. Empty until its TLS handshake begins. */
  readonly hello: Uint8Array[];
  readonly disconnect: () => void;
  /** Removes the timeout and the listeners, before the connection is forwarded. */
  readonly stopWaiting: () => void;
}

/** Adds a client to `waiting` until it closes its connection or has waited too long. */
function enqueue(
  socket: net.Socket,
  { waiting, waitMs, admit }: {
    readonly waiting: Set<WaitingClient>;
    readonly waitMs: number;
    readonly admit: () => void;
  },
): void {
  const hello: Uint8Array[] = [];
  const disconnect = (): void => {
    clearTimeout(late);
    waiting.delete(client);
    socket.destroy();
  };
  const collect = (data: Uint8Array): void => {
    if (hello.push(data) > MAX_HELLO) disconnect();
    else admit();
  };
  const stopWaiting = (): void => {
    clearTimeout(late);
    socket.off("data", collect).off("end", disconnect).off("close", disconnect);
  };
  const client = { socket, hello, disconnect, stopWaiting };
  const late = setTimeout(disconnect, waitMs);
  waiting.add(client);
  // An error is always followed by "close". Reading is necessary to notice the end.
  socket.on("error", () => {}).on("data", collect).on("end", disconnect).on("close", disconnect);
}

/** Connects a client to a target. Calls `answered` when the target can handle another handshake. */
function forward(
  { socket, hello, stopWaiting }: WaitingClient,
  backend: Backend,
  { answerMs, answered }: { readonly answerMs: number; readonly answered: () => void },
): void {
  const upstream = net.connect({ ...backend.target, allowHalfOpen: true });
  let isPending = true;
  const settle = (): void => {
    if (!isPending) return;
    isPending = false;
    clearTimeout(late);
    backend.handshakes--;
    answered();
  };
  const close = (): void => {
    backend.open.delete(close);
    socket.destroy();
    upstream.destroy();
    settle();
  };
  const late = setTimeout(close, answerMs);
  backend.handshakes++;
  backend.open.add(close);
  stopWaiting();
  // If the client gives up, the server still works on its handshake. So it counts until the
  // response.
  socket.on("end", () => isPending ? socket.destroy() : upstream.end());
  socket.on("close", () => isPending || close());
  upstream.on("error", () => {}).on("close", close).on("end", () => isPending && close());
  upstream.once("data", (data) => {
    if (socket.destroyed) return close();
    socket.write(data);
    upstream.pipe(socket);
    settle();
  });
  // Otherwise small packets wait up to 40 ms for an acknowledgement.
  for (const side of [socket, upstream]) side.setNoDelay(true);
  for (const data of hello) upstream.write(data);
  socket.pipe(upstream, { end: false });
}

/**
 * Returns a probe of `/readyz`. A server that requires authentication counts as ready.
 *
 * The probe keeps one connection per target, since each TLS handshake is work for a slow server.
 * For the same reason, it does not repeat a request without a response, but reports the target as
 * silent and continues to wait.
 */
export function readyProbe(
  signal: AbortSignal,
  clock: Pick<Clock, "sleep"> = systemClock,
): (target: BalancedTarget) => Promise<TargetHealth> {
  const agent = new https.Agent({ keepAlive: true, maxSockets: 1 });
  signal.addEventListener("abort", () => agent.destroy(), { once: true });
  const pending = new Map<BalancedTarget, Promise<TargetHealth>>();
  return async (target) => {
    const answer = pending.get(target) ??
      healthOf(target, agent, signal).finally(() => pending.delete(target));
    pending.set(target, answer);
    const late = new AbortController();
    const silence = clock.sleep(PROBE_MS, AbortSignal.any([signal, late.signal]));
    const health = await Promise.race([answer, silence.then((): TargetHealth => "silent")]);
    late.abort();
    return health;
  };
}

function healthOf(
  { host, port }: BalancedTarget,
  agent: https.Agent,
  signal: AbortSignal,
): Promise<TargetHealth> {
  return new Promise((resolve) => {
    // Clients verify the certificate themselves, since the balancer only forwards bytes.
    // Without `ca` or default CAs, the runtime would ignore `rejectUnauthorized`.
    const where = { host, port, path: "/readyz", agent, ca: [], rejectUnauthorized: false };
    const request = https.get(where, (response) => {
      // The connection can be used again after the end of the response.
      response.resume().on("close", () => {
        settle((response.statusCode ?? 500) < 500 ? "ready" : "unready");
      });
    });
    const stop = (): void => void request.destroy(new Error("timed out"));
    const settle = (health: TargetHealth): void => {
      clearTimeout(late);
      signal.removeEventListener("abort", stop);
      resolve(health);
    };
    const late = setTimeout(stop, ANSWER_MS);
    signal.addEventListener("abort", stop);
    request.on("error", () => settle("silent"));
  });
}

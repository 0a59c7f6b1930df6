/**
 * The trustd service, which signs the certificates of nodes that have no key of the machine CA.
 *
 * Workers rarely need it, so it is socket-activated: machined keeps the port open, and starts the
 * process when a client connects. machined never accepts a connection itself.
 */
import type { Fd } from "$ffi/fd.ts";
import type { FdPoller } from "$ffi/poller.ts";
import { listenTcp } from "$ffi/socket.ts";
import { systemClock } from "$lib/clock/mod.ts";
import type { TrustdSettings } from "$lib/daemon/mod.ts";
import { allInterfaces } from "$lib/grpc/mod.ts";
import { TRUSTD_PORT } from "$lib/role/paths.ts";
import type { Latest, Service } from "$lib/service/mod.ts";
import { type Config, dialHealth, HEALTH_TIMES, type RoleRunner, runRole } from "./daemons.ts";

/** Longer than trustd's rate limits take to recover, so that its exit gives a caller nothing. */
export const TRUSTD_IDLE_MS = 120_000;
/** The number under which a process inherits the socket. */
const LISTEN_FD = 3;
const IDLE_MESSAGE = "idle: the process has exited and will restart when a client connects";

/** The process also starts with the service and for new settings, so that a trial tests it. */
export function trustdService(
  deps: RoleRunner & { readonly poller: FdPoller },
  { config, trustd, port = TRUSTD_PORT, idleMs = TRUSTD_IDLE_MS }: {
    readonly config: Config;
    readonly trustd: Latest<TrustdSettings>;
    readonly port?: number;
    readonly idleMs?: number;
  },
): Service {
  const dial = dialHealth({ host: "127.0.0.1", port }, "close");
  const settings = () => trustd.value && { ...trustd.value, activation: { fd: LISTEN_FD, idleMs } };
  let isIdle = false;
  return {
    id: "trustd",
    dependsOn: ["networkd", "timed"],
    async prepare() {
      const { ca, token } = config.running.value?.config.machine ?? {};
      if (ca?.crt && ca.key && token) return;
      throw new Error(
        "Cannot start trustd: machine.ca.crt, machine.ca.key and machine.token must all be set",
      );
    },
    async run(signal, report) {
      using socket = listenTcp(allInterfaces(), port);
      const run = runRole(deps, "trustd", { settings, sources: [trustd], listenFd: socket.number });
      while (!signal.aborted) {
        isIdle = false;
        const startMs = systemClock.monotonic();
        await run(signal, report);
        if (signal.aborted) return;
        // An early exit has to be a failure with a backoff, or this loop could spin.
        if (systemClock.monotonic() - startMs < idleMs) throw new Error("trustd exited too early");
        isIdle = true;
        report.running(IDLE_MESSAGE);
        deps.logs.writer("trustd")(IDLE_MESSAGE);
        await untilNeeded(deps.poller, socket, trustd, signal);
      }
    },
    health: {
      ...HEALTH_TIMES,
      async check(signal) {
        if (!trustd.value) throw new Error("waiting for its certificate");
        // A connection would start the process.
        if (!isIdle) await dial(signal);
      },
    },
  };
}

/** Waits until a client connects, the settings change, or `signal` is aborted. */
async function untilNeeded(
  poller: FdPoller,
  socket: Fd,
  settings: Latest<TrustdSettings>,
  signal: AbortSignal,
): Promise<void> {
  const over = new AbortController();
  const waiting = AbortSignal.any([signal, over.signal]);
  const before = JSON.stringify(settings.value);
  const changed = async () => {
    for await (const next of settings.watch(waiting)) if (JSON.stringify(next) !== before) return;
  };
  try {
    await Promise.race([poller.readable(socket, waiting), changed()]);
  } finally {
    over.abort();
  }
}

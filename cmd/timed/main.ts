import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { basename } from "node:path/posix";
import { parseArgs } from "node:util";
import {
  clockState,
  clockTime,
  markSynchronized,
  setHardwareClock,
  slewClock,
  stepClock,
} from "$ffi/clock.ts";
import { readKernelFile } from "$ffi/kernel.ts";
import { isSyscallError } from "$ffi/libc.ts";
import {
  healthApi,
  healthLineSocket,
  HealthState,
  readSettings,
  serveConnect,
  serveHealthLine,
  type TimedSettings,
} from "$lib/daemon/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { Health } from "$proto/health/health_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { addressesOf, type Measurement, queryAddress, querySntp } from "./sntp.ts";
import { type Clock, DEFAULT_SERVER, Timed } from "./timed.ts";

const QUERY_DEADLINE_MS = 5_000;
const NTP_PORT = 123;
const NANOSECONDS = 1_000_000_000n;

/** Runs timed until stdin ends. It reads settings from there and keeps the clock right. */
export async function main(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: {
      socket: { type: "string", default: SOCKETS.timed },
      "start-server": { type: "string", default: DEFAULT_SERVER },
      "ntp-port": { type: "string", default: String(NTP_PORT) },
      rtc: { type: "string", default: "/dev/rtc0" },
    },
  });
  // ffi stays allowed, since reading errno needs it.
  for (const name of ["run", "sys"] as const) await Deno.permissions.revoke({ name });
  const port = Number(values["ntp-port"]);
  const options = (signal: AbortSignal) => (
    { deadlineMs: QUERY_DEADLINE_MS, nowNs: realtime, port, signal }
  );
  const health = new HealthState();
  const timed = new Timed({
    clock: kernelClock(values.rtc),
    nowNs: realtime,
    monotonicNs: () => clockTime("MONOTONIC"),
    resolve: (server, signal) => addressesOf(server, options(signal)),
    query: (server, address, signal) => queryAddress(server, address, options(signal)),
    log,
    startServer: values["start-server"],
    random: Math.random,
    onProblems: (problems) => health.problems = problems,
    onReady() {
      health.ready = true;
    },
  });
  const server = await serveConnect(values.socket, (router) => {
    router.service(
      TimeService,
      timeApi({
        server: () => timed.server,
        query: (server, signal) => querySntp(server, options(signal)),
      }),
    );
    router.service(Health, healthApi(health));
  });
  const line = await serveHealthLine(healthLineSocket(values.socket), health);
  for await (const settings of readSettings<TimedSettings>(Deno.stdin.readable, log)) {
    timed.configure(settings);
  }
  await timed.close();
  await line.close();
  await server.close();
}

function realtime(): bigint {
  return clockTime("REALTIME");
}

function kernelClock(rtc: string): Clock {
  return {
    step: stepClock,
    slew: slewClock,
    slewLeftNs: () => BigInt(clockState().offsetNs),
    isSynchronized: () => clockState().synchronized,
    markSynchronized,
    writeHardwareClock() {
      try {
        setHardwareClock(new Date(Number(realtime() / 1_000_000n)), rtc);
      } catch (error) {
        // Many virtual machines have no hardware clock.
        if (!isSyscallError(error, "ENOENT", "ENODEV", "ENXIO")) throw error;
      }
    },
    hardwareNs() {
      try {
        const seconds = readKernelFile(`/sys/class/rtc/${basename(rtc)}/since_epoch`);
        return seconds === undefined ? undefined : BigInt(seconds) * NANOSECONDS;
      } catch {
        return undefined;
      }
    },
  };
}

function log(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}

export interface TimeApiDeps {
  readonly server: () => string;
  readonly query: (server: string, signal: AbortSignal) => Promise<Measurement>;
}

/** Maximum number of concurrent queries. Each holds a socket until its deadline. */
const MAX_QUERIES = 8;
const MAX_SERVER_LENGTH = 253;

/** time.TimeService: compares the local clock with the server in use, or with a given one. */
function timeApi(deps: TimeApiDeps): ServiceImpl<typeof TimeService> {
  let pending = 0;
  const ask = async (server: string, signal: AbortSignal) => {
    if (pending >= MAX_QUERIES) {
      throw new ConnectError(
        `Cannot query NTP server "${server}": ${pending} queries are already pending; ` +
          "try again later",
        Code.ResourceExhausted,
      );
    }
    pending++;
    try {
      return { messages: [timeOf(await deps.query(server, signal))] };
    } catch (error) {
      throw new ConnectError(messageOf(error), Code.Unavailable);
    } finally {
      pending--;
    }
  };
  return {
    time: (_request, { signal }) => ask(deps.server(), signal),
    timeCheck({ server }, { signal }) {
      if (server === "" || server.length > MAX_SERVER_LENGTH) {
        throw new ConnectError(
          `Cannot check the time: the NTP server name is ${server === "" ? "empty" : "too long"}`,
          Code.InvalidArgument,
        );
      }
      return ask(server, signal);
    },
  };
}

function timeOf({ server, localNs, offsetNs }: Measurement) {
  return { server, localtime: timestamp(localNs), remotetime: timestamp(localNs + offsetNs) };
}

function timestamp(ns: bigint): { seconds: bigint; nanos: number } {
  const nanos = BigInt.asUintN(64, (ns % NANOSECONDS + NANOSECONDS) % NANOSECONDS);
  return { seconds: (ns - nanos) / NANOSECONDS, nanos: Number(nanos) };
}

/**
 * Fuzzer for the API: sends invalid calls and reports how each one ended. Each case depends
 * only on the seed and its number, so a failed case can be repeated alone.
 *
 * From the command line, with credentials in PEM files: `deno run -A tests/api/fuzz.ts --host
 * 127.0.0.1 --ca ca.crt --crt me.crt --key me.key`
 *
 * @module
 */
import { parseArgs } from "node:util";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { MESSAGE_LIMIT_BYTES } from "$lib/grpc/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { frame } from "./fuzz_bytes.ts";
import { badCall } from "./fuzz_calls.ts";
import { type Ending, FuzzClient, type FuzzTarget } from "./fuzz_client.ts";
import { badConnection } from "./fuzz_connections.ts";
import { Random } from "./fuzz_random.ts";

export interface FuzzOptions {
  readonly target: FuzzTarget;
  readonly count: number;
  readonly seed: number;
  /** Number of concurrent calls. Default: 8. */
  readonly clients?: number;
  /** Time limit for a call. A call without any response gets six times as long. Default: 10 s. */
  readonly deadlineMs?: number;
  /** Methods to call, as `/service/Method`. Default: those that do not change the node. */
  readonly paths?: readonly [string, ...string[]];
  /** Maximum message size of the server. Default: that of this project. */
  readonly limitBytes?: number;
  /** Number of invalid calls between two valid ones. Default: 25. */
  readonly goodEach?: number;
  /** Kinds of calls to leave out. */
  readonly without?: readonly string[];
  readonly onProgress?: (done: number) => void;
}

/** Result of a run. */
export interface FuzzReport {
  readonly sent: number;
  /** Number of cases by kind and result, such as `cut short: grpc 3`. */
  readonly endings: ReadonlyMap<string, number>;
  /** The first hundred violations: number and kind of the case, and what happened. */
  readonly faults: readonly string[];
  /** Number of valid calls, and how many of them did not return OK. */
  readonly good: { readonly sent: number; readonly failed: number };
}

/** Methods that change or stop a node even when called with invalid messages. */
const DESTRUCTIVE = new Set(
  ("ApplyConfiguration Bootstrap EtcdForfeitLeadership EtcdLeaveCluster Reboot Reset Rollback " +
    "Shutdown Upgrade RemoveBootkubeInitializedKey EtcdAlarmDisarm EtcdDefragment EtcdErase").split(
      " ",
    ),
);

/** All methods of the API that are safe to call with invalid messages. */
export const HARMLESS_PATHS: readonly string[] = [MachineService, NetworkService, TimeService]
  .flatMap(({ typeName, methods }) =>
    methods.filter(({ name }) => !DESTRUCTIVE.has(name)).map(({ name }) => `/${typeName}/${name}`)
  );

const VERSION = "/machine.MachineService/Version";
const MAX_FAULTS = 100;
/**
 * Every n-th case is an invalid connection instead of a call. A TLS handshake costs as much as many
 * calls.
 */
const CONNECTION_EACH = 20;
/** Default number of invalid calls between two valid ones. */
const GOOD_EACH = 25;

/** Sends `count` invalid cases with valid calls in between. Returns when all have ended. */
export async function fuzz(options: FuzzOptions): Promise<FuzzReport> {
  const endings = new Map<string, number>();
  const faults: string[] = [];
  const good = { sent: 0, failed: 0 };
  let next = 0;
  const fault = (text: string): void => {
    if (faults.length < MAX_FAULTS) faults.push(text);
  };
  const work = async (): Promise<void> => {
    const client = new FuzzClient(options.target, options.deadlineMs ?? 10_000);
    for (let index = next++; index < options.count; index = next++) {
      const { kind, ending, wrong } = await runCase(client, options, index);
      const key = `${kind}: ${ending.how}`;
      endings.set(key, (endings.get(key) ?? 0) + 1);
      if (wrong) fault(`case ${index} (${kind}): ${wrong}`);
      if (index % (options.goodEach ?? GOOD_EACH) === 0) {
        const { how, message } = await client.call(goodCall);
        good.sent++;
        if (how !== "grpc 0") {
          good.failed++;
          fault(`good call after case ${index} (${kind}): ${how} ${message}`);
        }
      }
      if (index % 1_000 === 0) options.onProgress?.(index);
    }
    client.close();
  };
  await Promise.all(Array.from({ length: options.clients ?? 8 }, work));
  return { sent: options.count, endings, faults, good };
}

const goodCall = {
  headers: {
    ":method": "POST",
    ":path": VERSION,
    "content-type": "application/grpc",
    "te": "trailers",
  },
  body: frame(new Uint8Array(0)),
};

async function runCase(
  client: FuzzClient,
  options: FuzzOptions,
  index: number,
): Promise<{ kind: string; ending: Ending; wrong: string | undefined }> {
  const random = new Random(options.seed, index);
  if (index % CONNECTION_EACH === CONNECTION_EACH - 1) {
    const bad = badConnection(random);
    return { kind: bad.kind, ending: await client.connection(bad), wrong: undefined };
  }
  const paths = options.paths ?? HARMLESS_PATHS;
  const path = paths[random.int(0, paths.length)] ?? VERSION;
  const limitBytes = options.limitBytes ?? MESSAGE_LIMIT_BYTES;
  const { without = [] } = options;
  const bad = badCall({ random, path, limitBytes, without });
  const ending = await client.call(bad);
  const wrong = faultOf(ending, bad.mustFail === true, path);
  return { kind: bad.kind, ending, wrong };
}

/** Returns why the server's reaction is wrong, or undefined if it is correct. */
export function faultOf(ending: Ending, mustFail: boolean, path: string): string | undefined {
  const { how, message, data } = ending;
  if (how === "no connection") return `${path} could not be called: ${message}`;
  // A stream with a valid request may stay open forever.
  if (how === "timeout") return data ? undefined : `${path} gave no answer`;
  if (mustFail && how === "grpc 0") return `${path} took it and answered OK`;
  if (/\n\s+at |\(?(file|node|ext|npm):\S+:\d+:\d+|\.[jt]s:\d+/.test(message)) {
    return `${path} answered with a stack: ${message.slice(0, 200)}`;
  }
  return undefined;
}

if (import.meta.main) {
  const { values } = parseArgs({
    options: {
      host: { type: "string", default: "127.0.0.1" },
      port: { type: "string", default: "50000" },
      ca: { type: "string" },
      crt: { type: "string" },
      key: { type: "string" },
      count: { type: "string", default: "1000" },
      seed: { type: "string", default: "1" },
      clients: { type: "string", default: "8" },
    },
  });
  const pem = (name: "ca" | "crt" | "key"): Promise<string> =>
    Deno.readTextFile(values[name] ?? name);
  const report = await fuzz({
    target: {
      host: values.host,
      port: Number(values.port),
      ca: await pem("ca"),
      crt: await pem("crt"),
      key: tlsKey(await pem("key")),
    },
    count: Number(values.count),
    seed: Number(values.seed),
    clients: Number(values.clients),
  });
  const text = JSON.stringify({ ...report, endings: Object.fromEntries(report.endings) });
  await Deno.stdout.write(new TextEncoder().encode(`${text}\n`));
  Deno.exitCode = report.faults.length ? 1 : 0;
}

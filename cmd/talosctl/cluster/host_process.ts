/** The settings of the host process of a local cluster, and its file server for the machines. */
import { basename, dirname, join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { isRunning, startedAt } from "$lib/process/mod.ts";
import type { BalancedTarget } from "./balancer.ts";
import { NODE_FILES } from "./qemu.ts";

/** Interval of checks whether the node's process still runs. */
const WATCH_MS = 2_000;
/** Time for pending responses after the node has exited. */
const CLOSE_MS = 1_000;
/** Time until the node's process starts. Includes copying images to the node's disk. */
const START_MS = 600_000;
const START_POLL_MS = 200;
/**
 * Time to restart the node, for example with another accelerator. Includes copying its disk again.
 */
const RESTART_MS = 300_000;

export interface ServeOptions {
  /** Files by path. They include machine configurations, so the paths are secret. */
  readonly files: Readonly<Record<string, string>>;
  /**
   * PID file of the node or, with several nodes, of the switch's uplink. The server exits after
   * this process, unless it is restarted in time.
   */
  readonly pidFile: string;
  /** Default: any free port. */
  readonly port?: number | undefined;
  readonly ready: (port: number) => void;
  /** Time to restart the node. Default: five minutes. */
  readonly restartMs?: number;
  readonly signal: AbortSignal;
}

/**
 * Serves files on a loopback port until the process in `pidFile` exits. Calls `ready` with the
 * port.
 */
export async function serveConfig(
  { files, pidFile, port = 0, ready, restartMs = RESTART_MS, signal }: ServeOptions,
): Promise<void> {
  const stop = new AbortController();
  const answered = new Map<string, string>();
  const server = Deno.serve({
    hostname: "127.0.0.1",
    port,
    signal: AbortSignal.any([signal, stop.signal]),
    onListen: ({ port }) => ready(port),
    onError: () => new Response("Cannot read the file", { status: 500 }),
  }, (request) => fileResponse(request, files, answered));
  await waitForExit(pidFile, restartMs, signal);
  stop.abort();
  await Promise.race([server.finished, new Promise((resolve) => setTimeout(resolve, CLOSE_MS))]);
}

/** Lines with which a machine begins and ends an attempt to fetch its configuration. */
const FETCH_LINES =
  /^\[ *[\d.]+\] \[talos\] (?:task loadConfig \S+ \w+|configuration not fetched yet)/gm;

/**
 * Identifies the machine's current attempt to fetch `config`, by its console. Returns undefined if
 * this boot has its configuration.
 */
async function currentAttempt(config: string): Promise<string | undefined> {
  const text = await Deno.readTextFile(join(dirname(config), NODE_FILES.console)).catch(() => "");
  const last = [...text.matchAll(FETCH_LINES)].at(-1);
  return last?.[0].endsWith(" done") ? undefined : `${last?.index} ${last?.[0]}`;
}

/** `answered` has the last attempt for which each configuration was sent. */
async function fileResponse(
  request: Request,
  files: ServeOptions["files"],
  answered: Map<string, string>,
): Promise<Response> {
  if (request.method !== "GET" && request.method !== "HEAD") {
    return new Response("Method not allowed", { status: 405 });
  }
  const { pathname } = new URL(request.url);
  const file = Object.hasOwn(files, pathname) ? files[pathname] : undefined;
  if (file === undefined) return new Response("Not found", { status: 404 });
  const isHead = request.method === "HEAD";
  // Pods can read the URL in the kernel arguments, and can reach this server.
  if (basename(file) === NODE_FILES.config && !isHead) {
    const attempt = await currentAttempt(file);
    if (attempt === undefined || attempt === answered.get(file)) {
      return new Response("The configuration is only served once per boot", { status: 403 });
    }
    answered.set(file, attempt);
  }
  const opened = await Deno.open(file);
  const { size } = await opened.stat();
  if (isHead) opened.close();
  return new Response(isHead ? null : opened.readable, {
    headers: {
      "content-type": file.endsWith(".yaml") ? "application/yaml" : "application/octet-stream",
      "content-length": String(size),
      "cache-control": "no-store",
      // An idle keep-alive connection would keep the server running after its node.
      "connection": "close",
    },
  });
}

/** Resolves when the process in `pidFile` has exited and was not restarted in time. */
async function waitForExit(pidFile: string, restartMs: number, signal: AbortSignal): Promise<void> {
  let deadline = performance.now() + START_MS;
  let ended: number | undefined;
  while (!signal.aborted && performance.now() < deadline) {
    const pid = await readPid(pidFile);
    if (pid === undefined || pid === ended) {
      await systemClock.sleep(START_POLL_MS);
      continue;
    }
    const started = await startedAt(pid);
    while (!signal.aborted && started !== undefined && await isRunning({ pid, started })) {
      await systemClock.sleep(WATCH_MS);
    }
    ended = pid;
    deadline = performance.now() + restartMs;
  }
}

/** Returns the process ID in a file, or undefined if there is none yet. */
export async function readPid(path: string): Promise<number | undefined> {
  try {
    const pid = Number((await Deno.readTextFile(path)).trim());
    return Number.isInteger(pid) && pid > 0 ? pid : undefined;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

/** Settings of the host process, which serves files, balances API servers and runs the switch. */
export interface HostSettings extends Pick<ServeOptions, "files" | "pidFile"> {
  /** API servers to balance; empty for a single machine or without Kubernetes. */
  readonly balanced: readonly BalancedTarget[];
  /** Directory of the switch's sockets; null for a single machine. */
  readonly network: string | null;
  /**
   * Ports to reuse after a restart, because running machines know them. Default: any free ports.
   */
  readonly ports?: HostPorts;
}

export interface HostPorts {
  /** Port that serves the files. */
  readonly port: number;
  readonly balancerPort?: number;
}

/**
 * Parses the settings.
 *
 * @throws {TypeError} if they are invalid; the message omits their text, which is secret
 */
export function readHostSettings(line: string): HostSettings {
  const { files, pidFile, balanced, network, ports } = parsed(line) as Partial<HostSettings>;
  const paths = Object.keys(files ?? {});
  const isComplete = paths.every((path) => /^\/[\w/.-]+$/.test(path)) &&
    typeof pidFile === "string" && Array.isArray(balanced) &&
    (network === null || typeof network === "string");
  if (isComplete) {
    return { files: files ?? {}, pidFile, balanced, network, ...ports ? { ports } : {} };
  }
  throw new TypeError("Cannot serve the cluster: the settings on stdin are invalid");
}

function parsed(line: string): object {
  try {
    const value: unknown = JSON.parse(line);
    return typeof value === "object" && value !== null ? value : {};
  } catch {
    return {};
  }
}

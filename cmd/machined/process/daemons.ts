/**
 * The daemons of the image: apid, which serves routerd's socket too, networkd and timed.
 * Each runs as a service, with its settings on stdin and its health on a socket.
 */
import net from "node:net";
import { ipArguments, type KernelCmdline } from "$lib/cmdline/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import {
  type ApidSettings,
  type DaemonSettings,
  healthLineSocket,
  type MemberName,
  type NetworkSection,
  readHealthLine,
  type TrustdSettings,
} from "$lib/daemon/mod.ts";
import { hoursMs, inspectCertificate, type Validity } from "$lib/pki/mod.ts";
import { findCloud, type PlatformFacts } from "$lib/platform/mod.ts";
import { type Problem, ProblemError } from "$lib/problems/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { APID_PORT, SOCKETS } from "$lib/role/paths.ts";
import {
  Latest,
  type LogStore,
  type ProcessLauncher,
  processRunner,
  type Service,
  type ServiceHealthCheck,
  SkipService,
} from "$lib/service/mod.ts";
import { featureFault, METAL, type Platform } from "./platform.ts";
import type { ServiceRole } from "./rights.ts";

/** The running configuration and its changes. */
export interface Config {
  readonly running: Latest<{ readonly config: MachineConfig }>;
}

/**
 * The public API of the node. Its process starts in parallel to networkd, because that can take
 * seconds on a slow machine. It listens as soon as it gets its first certificate on stdin.
 */
export function apidService(
  runner: RoleRunner,
  { identity, config, daemonInputs }: {
    /** The settings of apid, and the error if there is no certificate. */
    readonly identity: {
      readonly current: Latest<ApidSettings>;
      readonly problem: Problem | undefined;
    };
    readonly config: Config;
    readonly daemonInputs?: Pick<DaemonInputs, "firewall"> & Partial<Pick<DaemonInputs, "members">>;
  },
): Service {
  const firewall = daemonInputs?.firewall ?? new Latest(true);
  const members = daemonInputs?.members ?? new Latest<readonly MemberName[]>();
  const dial = dialHealth({ host: "127.0.0.1", port: APID_PORT }, "close");
  return {
    id: "apid",
    run: runRole(runner, "apid", {
      settings() {
        const current = identity.current.value;
        if (current?.mode !== "node") return current;
        if (!firewall.value) return { mode: "closed" };
        return { ...current, identity: { ...current.identity, members: members.value } };
      },
      sources: [identity.current, firewall, members],
      log: splitLog(runner.logs),
    }),
    health: {
      ...HEALTH_TIMES,
      async check(signal) {
        // Without a certificate apid does not listen, so report why there is none.
        const { current, problem } = identity;
        if (problem && current.value?.mode !== "node") throw new ProblemError(problem);
        await dial(signal);
        const expiry = caProblem(config.running.value?.config, systemClock.now());
        return [problem, expiry].filter((one) => one !== undefined);
      },
    },
  };
}

/** Prefix of the log lines of apid about routerd's socket. */
const ROUTERD_LOG = "routerd: ";

/** Writes apid's output to its log, and the lines about routerd's socket to routerd's log. */
function splitLog(logs: LogStore): (line: string) => void {
  const apid = logs.writer("apid");
  const routerd = logs.writer("routerd");
  return (line) =>
    line.startsWith(ROUTERD_LOG) ? routerd(line.slice(ROUTERD_LOG.length)) : apid(line);
}

/**
 * The socket that routes API calls to all components. routerd is a process in Talos 0.9; here apid
 * serves it.
 */
export function routerdService(): Service {
  return {
    id: "routerd",
    async run(signal, report) {
      report.running("Socket served by apid");
      await aborted(signal);
    },
    health: { ...HEALTH_TIMES, check: dialHealth({ path: SOCKETS.routerd }) },
  };
}

/** `machine.network`, and the number of its versions in this boot. */
export interface NetworkInput {
  readonly network: NetworkSection;
  readonly stableName?: string;
  readonly serviceSubnet?: string;
  readonly revision: number;
}

/** `machine.time`, and when the CAs became valid. */
export interface TimeInput {
  readonly servers: readonly string[];
  readonly disabled: boolean;
  readonly casValidFromMs: number;
}

/** What the settings pass to the daemons. Each value is undefined without a configuration. */
export class DaemonInputs {
  readonly network = new Latest<NetworkInput>();
  readonly time = new Latest<TimeInput>();
  readonly trustd = new Latest<TrustdSettings>();
  /** From the metadata of a cloud, also without a configuration. */
  readonly facts = new Latest<PlatformFacts>();
  /** Set when the rules of the first configuration are loaded. apid waits for that. */
  readonly firewall = new Latest<true>();
  /** The names of the cluster's members. Only apid gets them. */
  readonly members = new Latest<readonly MemberName[]>();
  /** The other direction: udevd counts the events for `machine.udev` and `machine.sysfs`. */
  readonly deviceEvents = new Latest<number>();
}

/** A value of the network status from before this boot. */
interface SavedValue {
  readonly previous: string;
  keep(signal: AbortSignal): Promise<void>;
}

/** Configures links, addresses and names. Healthy after the first pass. */
export function networkdService(
  runner: RoleRunner,
  {
    cmdline,
    network,
    facts = new Latest(),
    sharedAddresses,
    savedHostEntry,
    savedLinkNames,
  }: {
    readonly cmdline: KernelCmdline;
    readonly facts?: Latest<PlatformFacts>;
    readonly network: Latest<NetworkInput>;
    /** Shared addresses that this machine currently holds. */
    readonly sharedAddresses: { readonly held: Latest<readonly string[]> };
    readonly savedHostEntry: SavedValue;
    readonly savedLinkNames: SavedValue;
  },
): Service {
  const run = runRole(runner, "networkd", {
    settings: () => ({
      cmdline: cmdline.toString(),
      configured: network.value !== undefined,
      ...network.value ?? { network: null },
      platform: facts.value?.network,
      sharedAddresses: sharedAddresses.held.value ?? [],
      previousHostEntry: savedHostEntry.previous,
      previousLinkNames: savedLinkNames.previous,
    }),
    sources: [network, facts, sharedAddresses.held],
  });
  return {
    id: "networkd",
    run: (signal, report) =>
      whileKeeping(savedHostEntry, () => whileKeeping(savedLinkNames, () => run(signal, report))),
    health: { ...HEALTH_TIMES, check: componentHealth(SOCKETS.networkd) },
  };
}

/** The NTP servers to use if no other source names any. */
const DEFAULT_SERVERS = ["pool.ntp.org"];

/**
 * Returns the configured servers, or those of the kernel argument `ip=`, of DHCP, or of the cloud.
 */
export function timeServers(
  { cmdline, platform }: { readonly cmdline: KernelCmdline; readonly platform: Platform },
  time: TimeInput | undefined,
  status: Pick<NetworkStatus, "timeServers"> | undefined,
): readonly string[] {
  const fromArguments = ipArguments(cmdline).valid.flatMap(({ ntp }) => ntp ?? []);
  return [time?.servers, fromArguments, status?.timeServers, findCloud(platform.name)?.timeServers]
    .find((list) => list?.length) ?? DEFAULT_SERVERS;
}

/** Synchronizes the clock. The only daemon that users can start and restart over the API. */
export function timedService(
  runner: RoleRunner,
  { time, cmdline, savedTime, platform = METAL, status = new Latest() }: {
    readonly platform?: Platform;
    /** The last report of networkd. */
    readonly status?: Latest<Pick<NetworkStatus, "timeServers">>;
    readonly time: Latest<TimeInput>;
    readonly cmdline: KernelCmdline;
    /** The clock never goes back before this time. */
    readonly savedTime: {
      readonly notBeforeMs: Latest<number>;
      keep(signal: AbortSignal): Promise<void>;
    };
  },
): Service {
  const isDisabled = () => time.value?.disabled ?? false;
  let wasDisabled: boolean | undefined;
  const run = runRole(runner, "timed", {
    settings: () => ({
      servers: timeServers({ cmdline, platform }, time.value, status.value),
      disabled: isDisabled(),
      configured: time.value !== undefined,
      notBeforeMs: savedTime.notBeforeMs.value ?? 0,
      casValidFromMs: time.value?.casValidFromMs ?? 0,
    }),
    sources: [time, status, savedTime.notBeforeMs],
  });
  return {
    id: "timed",
    dependsOn: ["networkd"],
    async prepare() {
      const fault = featureFault(platform, "clock");
      if (fault !== undefined) throw new SkipService(fault);
      wasDisabled = isDisabled();
      if (wasDisabled) throw new SkipService("machine.time.disabled is set");
    },
    isOutdated: () => wasDisabled === !isDisabled(),
    run: (signal, report) => whileKeeping(savedTime, () => run(signal, report)),
    health: { ...HEALTH_TIMES, check: componentHealth(SOCKETS.timed) },
    apiStart: true,
    apiRestart: true,
  };
}

/** Runs a daemon, and runs `saved.keep` in the background until the daemon ends. */
async function whileKeeping(
  saved: { keep(signal: AbortSignal): Promise<void> },
  run: () => Promise<void>,
): Promise<void> {
  const over = new AbortController();
  try {
    void saved.keep(over.signal);
    await run();
  } finally {
    over.abort();
  }
}

/**
 * Returns when the last of the cluster's CAs became valid, in milliseconds since 1970, or 0 without
 * CAs.
 */
export function casValidFromMs(config: MachineConfig): number {
  return Math.max(0, ...caValidities(config).map(({ notBefore }) => notBefore.getTime()));
}

/** How long before a CA expires the node starts to warn. Replacing a CA involves all machines. */
export const CA_WARNING_MS = hoursMs(24 * 60);

/** Returns a problem if a CA expires soon: then no certificate of the cluster is valid any more. */
export function caProblem(config: MachineConfig | undefined, nowMs: number): Problem | undefined {
  const [first] = caValidities(config).toSorted((a, b) =>
    a.notAfter.getTime() - b.notAfter.getTime()
  );
  if (!first || first.notAfter.getTime() - nowMs > CA_WARNING_MS) return undefined;
  const { field, notAfter } = first;
  const detail = `${field} expires at ${notAfter.toISOString()}`;
  return { code: "certificate.caExpiring", subject: field, detail };
}

/**
 * Returns the validity periods of the CAs in a configuration. Omits unreadable ones, which other
 * code reports.
 */
function caValidities(
  config: MachineConfig | undefined,
): (Validity & { readonly field: string })[] {
  if (!config) return [];
  const { machine, cluster } = config;
  const cas = {
    "machine.ca": machine.ca,
    "cluster.ca": cluster.ca,
    "cluster.etcd.ca": cluster.etcd?.ca,
    "cluster.aggregatorCA": cluster.aggregatorCA,
  };
  return Object.entries(cas).flatMap(([field, ca]) => {
    try {
      return ca?.crt ? [{ field, ...inspectCertificate(ca.crt) }] : [];
    } catch {
      return [];
    }
  });
}

/** The service that exists once `machine.metrics` is set. */
export const METRICSD = "metricsd";

export interface RoleRunner {
  readonly launcher: ProcessLauncher<ServiceRole>;
  readonly logs: LogStore;
}

/** The settings of a daemon, and where they come from. */
export interface RoleInput<Role extends keyof DaemonSettings> {
  /** Returns the current settings. Nothing is written while they are undefined. */
  readonly settings: () => DaemonSettings[Role] | undefined;
  /** The daemon gets new settings after a change of one of these values. */
  readonly sources: readonly Latest<unknown>[];
  /** Handles each line of output. Default: the log named after the role. */
  readonly log?: (line: string) => void;
  /** See `ProcessRunnerOptions`. */
  readonly listenFd?: number;
}

/**
 * Returns a `run` function that starts the daemon `role`, logs its output and writes settings to
 * its stdin.
 */
export function runRole<Role extends keyof DaemonSettings>(
  { launcher, logs }: RoleRunner,
  role: Role,
  input: RoleInput<Role>,
): Service["run"] {
  const { log = logs.writer(role), listenFd } = input;
  const options = { launcher, spec: role, name: role, log, listenFd };
  return async (signal, report) => {
    const over = new AbortController();
    try {
      const lines = linesOf(input, over.signal);
      await processRunner({ ...options, input: lines })(signal, report);
    } finally {
      over.abort();
    }
  };
}

/**
 * Returns the settings as a line of JSON, and updates it when they change, until `signal` is
 * aborted.
 */
function linesOf<Role extends keyof DaemonSettings>(
  { settings, sources }: RoleInput<Role>,
  signal: AbortSignal,
): Latest<string> {
  const lines = new Latest<string>();
  const update = () => {
    const next = settings();
    const line = next && JSON.stringify(next);
    if (line !== undefined && line !== lines.value) lines.set(line);
  };
  update();
  for (const source of sources) {
    (async () => {
      for await (const _value of source.watch(signal)) update();
    })();
  }
  return lines;
}

/**
 * Times for the health checks of daemons: frequent until the first success, because other services
 * wait for it, then every 5 s. The first response of a new process takes longer than later ones.
 */
export const HEALTH_TIMES = {
  initialDelayMs: 200,
  startPeriodMs: 250,
  periodMs: 5_000,
  timeoutMs: 10_000,
} as const;

/**
 * Returns a check that succeeds if the daemon on `socket` is ready and serving, with its problems.
 */
export function componentHealth(socket: string): ServiceHealthCheck["check"] {
  return async (signal) => {
    const { ready, serving, problems } = await readHealthLine(healthLineSocket(socket), signal);
    if (!ready) throw new Error("not ready");
    if (!serving) throw new Error("not serving");
    return problems;
  };
}

/**
 * Returns a check that succeeds if the address accepts connections. The kernel also accepts them
 * for a process that hangs, so with `close` the server has to close its side after this one.
 */
export function dialHealth(
  to: { path: string } | { host: string; port: number },
  until: "connect" | "close" = "connect",
): ServiceHealthCheck["check"] {
  return (signal) =>
    new Promise((resolve, reject) => {
      const socket = net.connect(to);
      const fail = (error: Error) => {
        socket.destroy();
        reject(error);
      };
      const succeed = () => {
        socket.destroy();
        resolve();
      };
      socket.once("connect", () => {
        if (until === "connect") return succeed();
        socket.off("error", fail).on("error", succeed).once("end", succeed).resume().end();
      });
      socket.once("error", fail);
      signal.addEventListener("abort", () => fail(new Error("the connection timed out")), {
        once: true,
      });
    });
}

/**
 * Reports an etcd that keeps stalling. Each read still succeeds in the end, so health checks pass
 * while leases expire and Kubernetes requests time out.
 */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Controller, shared } from "$lib/cosi/mod.ts";
import { explaining, type Problem } from "$lib/problems/mod.ts";
import { ProblemResource, putProblems } from "$lib/resources/mod.ts";

/** A read that succeeded late. */
export interface SlowRead {
  /** Monotonic time. */
  readonly endMs: number;
  readonly tookMs: number;
  /** Whether the node was under CPU, memory or I/O pressure. */
  readonly isOverloaded: boolean;
}

/** A read counts as a stall from `short`, and on an overloaded node from `long`. */
const STALL_MS = { short: 2_000, long: 5_000 } as const;
/** etcd keeps stalling if it had this many stalls, of this total length, within `windowMs`. */
const RECURRING = { count: 3, totalMs: 12_000, windowMs: 120_000 } as const;
/** The problem and the frequent reads end this long after the last stall. */
const QUIET_MS = 40_000;
/** How long a long stall is shown by itself. Two in a row stay within the grace period. */
const SINGLE_MS = 8_000;
const PAUSE_MS = 500;
const READ_MS = 15_000;

const EFFECTS = [
  "etcd.slow",
  "service.down/etcd",
  "apiserver.notReady",
  "pod.restarting",
  "controller.failing",
  "pods.notCreated",
  "pods.notScheduled",
  "pods.noEndpoints",
  "cluster:endpoint.unreachable",
];

/** Returns the recent stalls after another read. Reads that overlap are one stall. */
export function withRead(stalls: readonly SlowRead[], read: SlowRead): readonly SlowRead[] {
  if (read.tookMs < (read.isOverloaded ? STALL_MS.long : STALL_MS.short)) return stalls;
  const recent = stalls.filter(({ endMs }) => read.endMs - endMs < RECURRING.windowMs);
  const last = recent.at(-1);
  if (!last || last.endMs <= read.endMs - read.tookMs) return [...recent, read];
  return recent.with(-1, { ...read, tookMs: Math.max(read.tookMs, last.tookMs) });
}

/**
 * Returns the problem for these stalls. A single long one is reported briefly, so that `health`
 * waits to see whether it recurs. It explains nothing, and never outlasts its grace period.
 */
export function stallProblems(stalls: readonly SlowRead[], nowMs: number): Problem[] {
  const last = stalls.at(-1);
  if (!last || nowMs - last.endMs >= QUIET_MS) return [];
  const problem = { code: "etcd.stalling", subject: "" } as const;
  const times = stalls.map(({ tookMs }) => tookMs);
  const totalMs = times.reduce((sum, ms) => sum + ms);
  if (stalls.length >= RECURRING.count && totalMs >= RECURRING.totalMs) {
    const detail = `etcd stalled ${stalls.length} times within two minutes: reads took up to ` +
      `${seconds(Math.max(...times))} (${seconds(totalMs / times.length)} on average)`;
    return [explaining({ ...problem, detail }, ...EFFECTS)];
  }
  if (last.tookMs < STALL_MS.long || nowMs - last.endMs >= SINGLE_MS) return [];
  return [{ ...problem, detail: `a read from etcd took ${seconds(last.tookMs)}` }];
}

function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`;
}

export interface EtcdStallsDeps {
  /** Reads from the local member. Rejects without a quorum. */
  readonly read: (signal: AbortSignal) => Promise<void>;
  /** Whether the service has passed its last health check. A member that starts is slow. */
  readonly isUp: () => boolean;
  readonly isOverloaded: () => Promise<boolean>;
  readonly clock?: Clock;
}

/** Times the reads that the node makes anyway. After a stall, it reads often to see the next. */
export class EtcdStalls {
  readonly #clock: Clock;
  #stalls: readonly SlowRead[] = [];
  #wake = () => {};

  constructor(readonly deps: EtcdStallsDeps) {
    this.#clock = deps.clock ?? systemClock;
  }

  get problems(): Problem[] {
    return stallProblems(this.#stalls, this.#clock.monotonic());
  }

  /** Runs a read and records a stall. Reads that fail are left to the health check. */
  async time(read = () => this.deps.read(AbortSignal.timeout(READ_MS))): Promise<void> {
    const wasUp = this.deps.isUp();
    const startMs = this.#clock.monotonic();
    await read();
    const endMs = this.#clock.monotonic();
    const tookMs = endMs - startMs;
    if (!wasUp || tookMs < STALL_MS.short) return;
    const isOverloaded = await this.deps.isOverloaded();
    this.#stalls = withRead(this.#stalls, { endMs, tookMs, isOverloaded });
    this.#wake();
  }

  /** Keeps reading while `work` runs, because a single read can fall between two stalls. */
  async sampleDuring(work: Promise<unknown>): Promise<void> {
    const ended = new AbortController();
    const end = () => ended.abort();
    work.then(end, end);
    while (!ended.signal.aborted && this.deps.isUp()) {
      await this.time().catch(() => {});
      await this.#clock.sleep(PAUSE_MS, ended.signal);
    }
  }

  /** Returns the controller that publishes the problem. It doesn't run without a recent stall. */
  controller(): Controller {
    return {
      name: "etcd.StallController",
      inputs: [],
      outputs: [shared(ProblemResource)],
      run: async (rt) => {
        this.#wake = () => rt.wake();
        for await (const pass of rt.passes()) {
          const lastMs = this.#stalls.at(-1)?.endMs ?? -Infinity;
          if (this.#clock.monotonic() - lastMs >= QUIET_MS) continue;
          await this.time().catch(() => {});
          await putProblems(pass, this.problems, this.#clock);
          pass.requeueAfter(PAUSE_MS);
        }
      },
    };
  }
}

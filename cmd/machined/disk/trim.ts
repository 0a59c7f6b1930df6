/** Discards the unused blocks of the node's filesystems at intervals, as fstrim(8) does. */
import { createHash } from "node:crypto";
import { isSyscallError } from "$ffi/libc.ts";
import { filesystemSpace, trimRange } from "$ffi/mount.ts";
import { type Clock, withTimeLimit } from "$lib/clock/mod.ts";
import { configuredVolumes, type MachineSection } from "$lib/config/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { ACTIVE_CONFIG } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../config/store.ts";
import type { Task } from "../init/sequencer.ts";
import { prettySize } from "./disk_specs.ts";

/** A filesystem to trim. */
export interface TrimTarget {
  readonly mountPoint: string;
  readonly intervalMs: number;
}

export interface TrimmerDeps {
  readonly clock: Pick<Clock, "now">;
  readonly log: (line: string) => void;
  /** Differs between nodes, so that they do not trim at the same time. */
  readonly seed: () => string;
}

/** The next or the current run for a filesystem. */
interface Run {
  readonly intervalMs: number;
  readonly dueMs: number;
  /** The part before this offset is done. */
  readonly startBytes: number;
  readonly trimmedBytes: number;
}

/** The part of a filesystem for one step. It cannot be unmounted during a step. */
const STEP_BYTES = 4 * 2 ** 30;
/** The pause between two steps, in which the disk serves others. */
const PAUSE_MS = 100;
/** Timers do not follow a step of the wall clock, and cannot last for months. */
const MAX_WAIT_MS = 3_600_000;
const MIN_INTERVAL_MS = 10_000;
/** A disk that does not respond must not prevent a reboot. */
const STOP_MS = 60_000;

/** Returns the filesystems to trim for a configuration. */
export function trimTargets(machine: MachineSection): TrimTarget[] {
  const { interval: usualMs = 0, volumes: own = {} } = machine.filesystemTrim ?? {};
  const partitions = (machine.disks ?? []).flatMap(({ partitions = [] }) => partitions);
  const volumes = [
    { id: "EPHEMERAL", mountPoint: "/var" },
    ...configuredVolumes(machine),
    ...partitions.map(({ mountpoint }) => ({
      id: "",
      mountPoint: mountpoint?.replace(/\/+$/, ""),
    })),
  ];
  return volumes.flatMap(({ id, mountPoint }) => {
    const intervalMs = own[id]?.interval || usualMs;
    if (!mountPoint || own[id]?.enabled === false || intervalMs <= 0) return [];
    return [{ mountPoint, intervalMs: Math.max(intervalMs, MIN_INTERVAL_MS) }];
  });
}

/** Trims each filesystem at a fixed time in its interval, so a reboot does not move that time. */
export class Trimmer {
  /** The runs by mount point. */
  readonly #runs = new Map<string, Run>();
  #step: Promise<unknown> = Promise.resolve();
  #isStopped = false;

  constructor(readonly deps: TrimmerDeps) {}

  controller(): Controller {
    return {
      name: "block.TrimController",
      inputs: [weak(MachineConfigResource, ACTIVE_CONFIG)],
      outputs: [],
      run: async (rt) => {
        for await (const pass of rt.passes()) {
          const active = await pass.find(MachineConfigResource, ACTIVE_CONFIG);
          const waitMs = await this.step(active ? trimTargets(active.config.machine) : []);
          if (waitMs !== undefined) pass.requeueAfter(waitMs);
        }
      },
    };
  }

  /** Ends trimming for this boot, and waits for the current step. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await withTimeLimit(this.#step, STOP_MS, "a filesystem is still being trimmed after")
      .catch((error) => this.deps.log(messageOf(error)));
  }

  /**
   * Trims one part of a filesystem that is due. Returns when to call it again, or undefined if
   * there is nothing to wait for.
   */
  async step(targets: readonly TrimTarget[]): Promise<number | undefined> {
    this.#schedule(this.#isStopped ? [] : targets);
    const [first] = [...this.#runs].toSorted(([, a], [, b]) => a.dueMs - b.dueMs);
    if (!first) return undefined;
    const [mountPoint, run] = first;
    const waitMs = run.dueMs - this.deps.clock.now();
    if (waitMs > 0) return Math.min(waitMs, MAX_WAIT_MS);
    const step = this.#trimPart(mountPoint, run).catch((error) => {
      this.deps.log(`Cannot trim ${mountPoint}: ${failureText(error)}`);
      return undefined;
    });
    this.#step = step;
    const rest = await step;
    this.#runs.set(mountPoint, rest ?? this.#nextRun({ mountPoint, intervalMs: run.intervalMs }));
    return PAUSE_MS;
  }

  #schedule(targets: readonly TrimTarget[]): void {
    const known = new Map(this.#runs);
    this.#runs.clear();
    for (const target of targets) {
      const run = known.get(target.mountPoint);
      const next = this.#nextRun(target);
      // The next time is the earlier one if the clock was set back.
      const isValid = run?.intervalMs === target.intervalMs && run.dueMs <= next.dueMs;
      this.#runs.set(target.mountPoint, isValid ? run : next);
    }
  }

  #nextRun({ mountPoint, intervalMs }: TrimTarget): Run {
    const hash = createHash("sha256").update(`${this.deps.seed()} ${mountPoint}`).digest();
    const offsetMs = Math.floor(hash.readUInt32BE() / 2 ** 32 * intervalMs);
    const intervals = Math.floor((this.deps.clock.now() - offsetMs) / intervalMs) + 1;
    const dueMs = intervals * intervalMs + offsetMs;
    return { intervalMs, dueMs, startBytes: 0, trimmedBytes: 0 };
  }

  /** Returns what is left of the run, or undefined at its end. */
  async #trimPart(mountPoint: string, run: Run): Promise<Run | undefined> {
    if (!await isWritableDisk(mountPoint)) return undefined;
    const endBytes = run.startBytes + STEP_BYTES;
    // The size lacks the metadata, so the last part has no limit.
    const isLast = endBytes >= filesystemSpace(mountPoint).sizeBytes;
    const lengthBytes = isLast ? Number.MAX_SAFE_INTEGER : STEP_BYTES;
    const trimmedBytes = run.trimmedBytes +
      await trimRange(mountPoint, run.startBytes, lengthBytes);
    if (!isLast) return { ...run, startBytes: endBytes, trimmedBytes };
    this.deps.log(`trimmed ${mountPoint}: ${prettySize(trimmedBytes)} unused`);
    return undefined;
  }
}

/** Ends trimming, which would keep a filesystem from being unmounted. */
export function stopTrimming(machine: { readonly trimmer: Trimmer }): Task {
  return { name: "stopTrimming", run: () => machine.trimmer.stop() };
}

/** Returns false for a volume that is missing, read-only, only a directory, or in memory. */
async function isWritableDisk(mountPoint: string): Promise<boolean> {
  const mounts = parseMounts(await Deno.readTextFile("/proc/mounts"));
  const mount = mounts.findLast(({ target }) => target === mountPoint);
  return mount !== undefined && mount.source.startsWith("/dev/") && mount.options.includes("rw");
}

function failureText(error: unknown): string {
  return isSyscallError(error, "EOPNOTSUPP", "ENOTSUP")
    ? "the volume is encrypted, or its disk does not support discard"
    : messageOf(error);
}

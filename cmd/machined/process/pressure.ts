/** Finds out whether the programs of the node wait for CPU time, memory or disks. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import type { StateReader } from "$lib/cosi/mod.ts";
import { advice, type Problem, PROBLEM_TYPES, rootCauses } from "$lib/problems/mod.ts";
import { parsePressure, parseStat, type StallAverages } from "$lib/procfs/mod.ts";
import { currentProblems, type ProblemCheck } from "$lib/resources/mod.ts";
import type { Platform } from "./platform.ts";

/**
 * For each kind of shortage: the percentage of time from which it starves the node, and its
 * message.
 */
const SHORTAGES = {
  cpu: {
    limit: 80,
    what: "processes are waiting for CPU",
    remedy: advice("starved.cpu"),
  },
  steal: {
    limit: 40,
    what: "the hypervisor is giving the CPUs to other VMs",
    remedy: advice("starved.steal"),
  },
  memory: {
    limit: 20,
    what: "all processes are stalled on memory",
    remedy: advice("starved.memory"),
  },
  io: {
    limit: 50,
    what: "all processes are stalled on disk I/O",
    remedy: advice("starved.io"),
  },
} as const;

type Shortage = keyof typeof SHORTAGES;

/** The shares of time that each shortage has cost. They are 0 if the kernel does not tell. */
export type Pressure = Readonly<Record<Shortage, StallAverages>>;

/**
 * The share of a steady value that the kernel's 5-minute average reaches in five minutes, 1 - 1/e
 * (kernel/sched/psi.c). A node at 86% would take over 13 minutes to reach the full limit of 80%.
 */
const AFTER_FIVE_MINUTES = 0.63;

/** The steal time is measured over at least this time. */
const STEAL_MS = 20_000;

/** Returns a function that reads the pressure of a machine, or of the cgroup of a container. */
export function pressureReader(
  { has }: Pick<Platform, "has">,
  { readFile = Deno.readTextFile, clock = systemClock }: {
    readonly readFile?: (path: string) => Promise<string>;
    readonly clock?: Pick<Clock, "monotonic">;
  } = {},
): () => Promise<Pressure> {
  const read = (path: string) => readFile(path).catch(() => "");
  // In a container, /proc describes the host.
  const stalls = async (name: string) =>
    parsePressure(
      await read(has.kernel ? `/proc/pressure/${name}` : `/sys/fs/cgroup/${name}.pressure`),
    );
  let last: { atMs: number; seconds: number; percent: number } | undefined;
  const stolen = async () => {
    const atMs = clock.monotonic();
    if (last && atMs - last.atMs < STEAL_MS) return last.percent;
    const { cpuTotal, cpu } = parseStat(await read("/proc/stat"));
    const seconds = cpuTotal.steal / Math.max(1, cpu.length);
    const percent = last ? 100_000 * (seconds - last.seconds) / (atMs - last.atMs) : 0;
    last = { atMs, seconds, percent };
    return percent;
  };
  return async () => {
    const steal = has.kernel ? await stolen() : 0;
    return {
      cpu: (await stalls("cpu")).some,
      steal: { avg60: steal, avg300: steal },
      memory: (await stalls("memory")).full,
      io: (await stalls("io")).full,
    };
  };
}

function reached(pressure: Pressure, average: keyof StallAverages, share = 1): Shortage[] {
  return (Object.keys(SHORTAGES) as Shortage[])
    .filter((name) => pressure[name][average] >= SHORTAGES[name].limit * share);
}

/** Returns whether the load may be why a program does not answer. Half of a limit is enough. */
export function isOverloaded(pressure: Pressure): boolean {
  return reached(pressure, "avg60", 0.5).length > 0;
}

/**
 * Returns the check. A minute of starvation counts if it explains a problem that has no other
 * cause. Otherwise it takes about five minutes, because a boot or a batch job causes pressure too.
 */
export function starvationCheck(
  { platform, state, read = pressureReader(platform) }: {
    readonly platform: Pick<Platform, "has">;
    readonly state: Pick<StateReader, "list">;
    readonly read?: () => Promise<Pressure>;
  },
): ProblemCheck {
  const hasSymptom = async () => {
    const others = (await currentProblems(state, { unconfirmed: true }))
      .filter(({ code }) => code !== "node.starved");
    return rootCauses(others).some(({ root }) =>
      root.isConfirmed && PROBLEM_TYPES["node.starved"].explains.includes(root.code)
    );
  };
  return {
    name: "runtime.StarvationCheckController",
    inputs: [],
    periodMs: { failing: 30_000, healthy: 60_000 },
    async find() {
      const pressure = await read();
      const recent = reached(pressure, "avg60");
      if (recent.length === 0) return [];
      // A container also waits for the other programs of its host, which is normal on a laptop.
      const lasting = platform.has.kernel ? reached(pressure, "avg300", AFTER_FIVE_MINUTES) : [];
      const names = await hasSymptom() ? recent : recent.filter((name) => lasting.includes(name));
      return names.map((subject): Problem => {
        const { what, remedy } = SHORTAGES[subject];
        const detail = `${what} ${Math.round(pressure[subject].avg60)}% of the time`;
        return {
          code: "node.starved",
          subject,
          detail,
          remedy: platform.has.kernel ? remedy : advice("starved.host"),
        };
      });
    },
  };
}

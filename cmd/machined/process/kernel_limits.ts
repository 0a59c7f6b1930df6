/** Reports the limits of the kernel that the machine has almost reached, or has recently hit. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { type Advice, advice, type Problem } from "$lib/problems/mod.ts";
import type { ProblemCheck } from "$lib/resources/mod.ts";

/** Each `file` is below /proc, and the function beside it reads a number from its text. */
interface Limit {
  readonly subject: string;
  /** The lowest of the sysctls is the limit. */
  readonly usage?: {
    readonly file: string;
    readonly sysctls: readonly string[];
    used(text: string): number;
  };
  /** A counter since the boot. */
  readonly failures?: { readonly file: string; readonly what: string; count(text: string): number };
  /** Default: to double the sysctl. */
  readonly remedy?: Advice;
}

/** Returns a column of a table in /proc/net/stat, which has a row for each CPU. */
function column(text: string, name: string): number[] {
  const [names = [], ...rows] = text.trim().split("\n").map((line) => line.trim().split(/\s+/));
  return rows.map((row) => parseInt(row[names.indexOf(name)] ?? "0", 16));
}

function total(text: string, name: string): number {
  return column(text, name).reduce((sum, value) => sum + value, 0);
}

/** Each row repeats the size of the whole table. */
function entries(text: string): number {
  return column(text, "entries")[0] ?? 0;
}

function neighbours(version: 4 | 6, table: string): Limit {
  return {
    subject: `IPv${version} neighbours`,
    usage: {
      file: `net/stat/${table}`,
      sysctls: [`net.ipv${version}.neigh.default.gc_thresh3`],
      used: entries,
    },
    failures: {
      file: `net/stat/${table}`,
      what: "neighbor entries refused",
      count: (text) => total(text, "table_fulls"),
    },
  };
}

const LIMITS: readonly Limit[] = [
  {
    subject: "tracked connections",
    usage: {
      file: "sys/net/netfilter/nf_conntrack_count",
      sysctls: ["net.netfilter.nf_conntrack_max"],
      used: Number,
    },
    failures: {
      file: "net/stat/nf_conntrack",
      what: "connections dropped because the conntrack table was full",
      // A race between two packets counts as both a drop and a failed insertion.
      count: (text) =>
        total(text, "early_drop") + total(text, "drop") - total(text, "insert_failed"),
    },
  },
  neighbours(4, "arp_cache"),
  neighbours(6, "ndisc_cache"),
  {
    subject: "open files",
    usage: {
      file: "sys/fs/file-nr",
      sysctls: ["fs.file-max"],
      used: (text) => parseInt(text),
    },
  },
  {
    subject: "threads",
    usage: {
      file: "loadavg",
      sysctls: ["kernel.threads-max", "kernel.pid_max"],
      used: (text) => Number(/\/(\d+)/.exec(text)?.[1]),
    },
  },
  {
    subject: "memory",
    failures: {
      file: "vmstat",
      what: "processes OOM-killed",
      count: (text) => Number(/^oom_kill (\d+)$/m.exec(text)?.[1]),
    },
    remedy: advice("kernel.outOfMemory"),
  },
];

const ALMOST_FULL = 0.9;
/** A counter of failures is reported for this time after it has risen. */
const RECENT_MS = 3_600_000;

type Read = (file: string) => Promise<string>;

async function lowestSysctl(names: readonly string[], read: Read) {
  const sysctls = await Promise.all(
    names.map(async (name) => {
      const value = Number(await read(`sys/${name.replaceAll(".", "/")}`));
      return { name, value };
    }),
  );
  // A missing file and the value 0 both mean that there is no limit.
  return sysctls.filter(({ value }) => value > 0).sort((a, b) => a.value - b.value)[0];
}

/** Returns the check. It is only for machines: in a container, most numbers are the host's. */
export function kernelLimitCheck(
  { proc = "/proc", clock = systemClock }: {
    readonly proc?: string;
    readonly clock?: Pick<Clock, "monotonic">;
  } = {},
): ProblemCheck {
  // A file is missing until its module is loaded.
  const read: Read = (file) => Deno.readTextFile(`${proc}/${file}`).catch(() => "");
  const rises = new Map<string, { readonly count: number; readonly atMs: number }>();

  async function recentFailures({ subject, failures }: Limit): Promise<string[]> {
    if (!failures) return [];
    const count = failures.count(await read(failures.file));
    const nowMs = clock.monotonic();
    if (count > (rises.get(subject)?.count ?? 0)) rises.set(subject, { count, atMs: nowMs });
    const rise = rises.get(subject);
    if (!rise || nowMs - rise.atMs >= RECENT_MS) return [];
    const minutes = Math.floor((nowMs - rise.atMs) / 60_000);
    return [`${failures.what}: ${rise.count} since boot, most recently ${minutes} min ago`];
  }

  async function examine(limit: Limit): Promise<Problem[]> {
    const { subject, usage } = limit;
    const facts = await recentFailures(limit);
    const used = usage ? usage.used(await read(usage.file)) : 0;
    const sysctl = await lowestSysctl(usage?.sysctls ?? [], read);
    if (sysctl && used >= ALMOST_FULL * sysctl.value) {
      facts.unshift(`${used} of ${sysctl.value} ${subject} in use`);
    }
    if (facts.length === 0) return [];
    const remedy = sysctl
      ? advice("sysctl.raise", { sysctl: sysctl.name, value: 2 * sysctl.value })
      : limit.remedy;
    return [{ code: "kernel.limit", subject, detail: facts.join("; "), ...remedy && { remedy } }];
  }

  return {
    name: "kernel.LimitCheckController",
    inputs: [],
    periodMs: { failing: 60_000, healthy: 60_000 },
    find: async () => (await Array.fromAsync(LIMITS, examine)).flat(),
  };
}

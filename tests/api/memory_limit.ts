/** The memory limit of a node's daemon, for a process of a test. */
import { memoryOf } from "../bench/_process.ts";

/** Where each version of control groups has the memory controller, and its files. */
const VERSIONS = [
  {
    own: /^\d+:memory:(.*)$/m,
    root: "/sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
  },
  { own: /^0::(.*)$/m, root: "/sys/fs/cgroup", limit: "memory.max" },
] as const;

/** A control group below that of this process, if the host allows one. */
export class MemoryGroup implements AsyncDisposable {
  private constructor(readonly path: string | undefined) {}

  /** Creates a group in which the kernel kills a process that needs more than `limitBytes`. */
  static async create(limitBytes: number): Promise<MemoryGroup> {
    const groups = await Deno.readTextFile("/proc/self/cgroup");
    for (const { own, root, limit } of VERSIONS) {
      const parent = own.exec(groups)?.[1];
      if (parent === undefined) continue;
      const path = `${root}${parent}/test-${crypto.randomUUID()}`;
      try {
        await Deno.mkdir(path);
        await Deno.writeTextFile(`${path}/${limit}`, String(limitBytes), { create: false });
        return new MemoryGroup(path);
      } catch {
        await Deno.remove(path).catch(() => {});
      }
    }
    return new MemoryGroup(undefined);
  }

  /** Returns a command that runs the command after it in the group, with the same process ID. */
  get launcher(): string[] {
    if (this.path === undefined) return [];
    return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', `${this.path}/cgroup.procs`];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.path !== undefined) await Deno.remove(this.path);
  }
}

/** Returns the memory of a process that the kernel cannot reclaim, in MiB. */
export async function anonymousMib(pid: number): Promise<number> {
  return memoryOf(await Deno.readTextFile(`/proc/${pid}/smaps_rollup`)).anonymousKb / 1024;
}

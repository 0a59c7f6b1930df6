/** Finds a CNI plugin that hangs. The kubelet logs nothing about it for four minutes. */
import { readdir } from "node:fs/promises";
import { parseProcessStat, type ProcessStat } from "$lib/procfs/mod.ts";
import { CNI_PLUGINS } from "../disk/overlays.ts";

/**
 * A plugin that runs longer than this counts as hanging. It normally needs less than a second, or a
 * few seconds on an emulated machine.
 */
const HANG_SECONDS = 45;
/** The kernel cuts the name of a process to this length (TASK_COMM_LEN minus one). */
const NAME_BYTES = 15;

/** Returns the path of a plugin for which containerd has waited too long. */
export async function hangingPlugin(): Promise<string | undefined> {
  const processes = new Map<number, ProcessStat>();
  for (const pid of (await readdir("/proc")).filter(Number)) {
    const stat = parseProcessStat(await Deno.readTextFile(`/proc/${pid}/stat`).catch(() => ""));
    if (stat) processes.set(stat.pid, stat);
  }
  const now = parseFloat(await Deno.readTextFile("/proc/uptime"));
  const awaited = [...processes.values()].filter(({ ppid, startTime }) =>
    processes.get(ppid)?.command === "containerd" && now - startTime > HANG_SECONDS
  ).map(({ command }) => command);
  const name = (await readdir(CNI_PLUGINS)).find((one) =>
    awaited.includes(one.slice(0, NAME_BYTES))
  );
  return name && `${CNI_PLUGINS}/${name}`;
}

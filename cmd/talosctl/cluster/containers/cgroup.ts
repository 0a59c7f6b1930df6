/** The control group with all processes of a cluster. Removing it ends them, also after a crash. */
import { basename, dirname, join } from "node:path";
import { pollUntil } from "$lib/clock/mod.ts";
import { parseMounts } from "$lib/procfs/mod.ts";
import { cacheKey } from "../state.ts";

/** The file in the directory of a cluster that has the path of its group. */
const RECORD = "cgroup";
const NEEDED_CONTROLLERS = ["cpu", "memory", "pids"];
const END_MS = 60_000;
const POLL_MS = 50;

/**
 * Returns the nearest group that gives controllers to its children, or else `own`. A group with
 * processes cannot, and the settings of the host's groups are never changed.
 *
 * @param enabled returns `cgroup.subtree_control` of a group
 */
export function parentGroup(own: string, enabled: (group: string) => string): string {
  for (let group = own;; group = dirname(group)) {
    const names = enabled(group).trim().split(" ");
    if (NEEDED_CONTROLLERS.every((name) => names.includes(name))) return group;
    if (group === "/") return own;
  }
}

function findParent(): string {
  const mounts = parseMounts(Deno.readTextFileSync("/proc/self/mounts"));
  const top = mounts.find(({ type }) => type === "cgroup2")?.target ?? "/sys/fs/cgroup";
  const own = /^0::(\/.*)$/m.exec(Deno.readTextFileSync("/proc/self/cgroup"))?.[1] ?? "/";
  const enabled = (group: string) =>
    Deno.readTextFileSync(join(top, group, "cgroup.subtree_control"));
  return join(top, parentGroup(own, enabled));
}

/** Creates the group of the cluster in `directory`, replacing an older one. Returns its path. */
export async function createGroup(directory: string): Promise<string> {
  await removeGroup(directory);
  const group = join(findParent(), `talos-${cacheKey(directory)}`);
  await Deno.writeTextFile(join(directory, RECORD), group);
  // The user may have deleted the directory of an earlier cluster.
  await removeGroup(directory);
  await Deno.mkdir(group);
  await Deno.chmod(group, 0o755);
  const offered = (await Deno.readTextFile(join(group, "cgroup.controllers"))).match(/\w+/g) ?? [];
  const enable = offered.map((name) => `+${name}`).join(" ");
  await Deno.writeTextFile(join(group, "cgroup.subtree_control"), enable);
  return group;
}

/** Returns the path of the group of the cluster in `directory`, or undefined if there is none. */
export async function findGroup(directory: string): Promise<string | undefined> {
  const group = await Deno.readTextFile(join(directory, RECORD)).catch(() => "");
  // A damaged record must not lead to the processes of others.
  if (!/^talos-[0-9a-f]{16}$/.test(basename(group))) return undefined;
  return await Deno.stat(group).then(() => group, () => undefined);
}

/** Kills all processes of the cluster in `directory` and removes its group, if it has one. */
export async function removeGroup(directory: string): Promise<void> {
  const group = await findGroup(directory);
  if (group === undefined) return;
  await killGroup(group);
  const isEmpty = async () =>
    !(await Deno.readTextFile(join(group, "cgroup.events"))).includes("populated 1");
  if (!await pollUntil(isEmpty, { pauseMs: POLL_MS, limitMs: END_MS })) {
    throw new Error(
      `Cannot stop the processes in "${group}": they are still running after SIGKILL; try again`,
    );
  }
  await removeTree(group);
}

/** Sends SIGKILL to all processes in a group and below it. */
export async function killGroup(group: string): Promise<void> {
  await Deno.writeTextFile(join(group, "cgroup.kill"), "1");
}

async function removeTree(group: string): Promise<void> {
  for (const { name, isDirectory } of await Array.fromAsync(Deno.readDir(group))) {
    if (isDirectory) await removeTree(join(group, name));
  }
  await Deno.remove(group);
}

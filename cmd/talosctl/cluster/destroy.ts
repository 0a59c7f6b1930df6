import { join } from "node:path";
import { statIfPresent } from "$lib/files/mod.ts";
import { withoutContext as withoutKubeContext } from "$lib/kube/kubeconfig.ts";
import { changeTalosconfig, openTalosconfig, withoutContext } from "$lib/talosconfig/mod.ts";
import { endProcess, readPs, startedAt } from "$lib/process/mod.ts";
import { changeKubeconfig } from "../kubernetes/kubeconfig.ts";
import { removeGroup } from "./containers/cgroup.ts";
import { readPid } from "./host_process.ts";
import { NODE_FILES } from "./qemu.ts";
import { type ClusterState, type ContextPlace, DamagedStateError, findState } from "./state.ts";

/**
 * Ends a cluster's processes, removes its context from the talosconfig and deletes its directory.
 * Also cleans up after an interrupted `create`, or with a damaged state. Returns false if there was
 * no such cluster.
 */
export async function destroyCluster(
  directory: string,
  say: (line: string) => void,
): Promise<boolean> {
  if (!await statIfPresent(directory)) return false;
  const state = await findState(directory).catch((error) => {
    if (!(error instanceof DamagedStateError)) throw error;
    say(
      "the state file is corrupted: remove the cluster's contexts from your talosconfig and " +
        "kubeconfig manually",
    );
    return undefined;
  });
  for (const process of state?.processes ?? []) await endProcess(process);
  await removeGroup(directory);
  await endUnrecorded(directory, state);
  say(
    "stopped " +
      `${state?.nodes.map(({ name }) => name).join(", ") || "the cluster (no nodes on record)"}`,
  );
  if (state?.talosconfig) await removeContext(state.talosconfig);
  if (state?.kubeconfig) await removeKubeContext(state.kubeconfig);
  await Deno.remove(directory, { recursive: true });
  return true;
}

/** Ends each QEMU that the state does not list. Its PID file names the process. */
async function endUnrecorded(directory: string, state: ClusterState | undefined): Promise<void> {
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    if (!isDirectory) continue;
    const node = join(directory, name);
    const pid = await readPid(join(node, NODE_FILES.pid));
    if (pid === undefined || state?.processes.some((known) => known.pid === pid)) continue;
    // The ID may have been reused: end the process only if it uses our files.
    if (!(await readPs(pid, "args")).includes(node)) continue;
    const started = await startedAt(pid);
    if (started !== undefined) await endProcess({ role: "qemu", pid, started });
  }
}

async function removeContext({ path, context }: ContextPlace): Promise<void> {
  if (!await statIfPresent(path)) return;
  if (!(await openTalosconfig(Deno, path)).find(context)) return;
  await changeTalosconfig(Deno, path, (config) => withoutContext(config, context));
}

async function removeKubeContext({ path, context }: ContextPlace): Promise<void> {
  if (!await statIfPresent(path)) return;
  await changeKubeconfig(path, (text) => withoutKubeContext(text, context));
}

import { join } from "node:path";
import { withoutContext as withoutKubeContext } from "$lib/kube/kubeconfig.ts";
import { changeTalosconfig, openTalosconfig, withoutContext } from "$lib/talosconfig/mod.ts";
import { endProcess, readPs, startedAt } from "$lib/process/mod.ts";
import { statIfPresent } from "../files.ts";
import type { HostFiles } from "../host.ts";
import { changeKubeconfig } from "../commands/kubeconfig.ts";
import { removeGroup } from "./containers/cgroup.ts";
import { readPid } from "./host_process.ts";
import { NODE_FILES } from "./qemu.ts";
import { type ClusterState, type ContextPlace, DamagedStateError, findState } from "./state.ts";

/**
 * Ends a cluster's processes, removes its context from the talosconfig and deletes its directory. Also cleans
 * up after an interrupted `create`, or with a damaged state. Returns false if there was no such cluster.
 */
export async function destroyCluster(
  files: HostFiles,
  directory: string,
  say: (line: string) => void,
): Promise<boolean> {
  if (!await statIfPresent(files, directory)) return false;
  const state = await findState(files, directory).catch((error) => {
    if (!(error instanceof DamagedStateError)) throw error;
    say(
      "the cluster's state is damaged: remove its contexts from talosconfig and kubeconfig yourself",
    );
    return undefined;
  });
  for (const process of state?.processes ?? []) await endProcess(process);
  await removeGroup(directory);
  await endUnrecorded(files, directory, state);
  say(`stopped ${state?.nodes.map(({ name }) => name).join(", ") || "nothing that was recorded"}`);
  if (state?.talosconfig) await removeContext(files, state.talosconfig);
  if (state?.kubeconfig) await removeKubeContext(files, state.kubeconfig);
  await files.remove(directory, { recursive: true });
  return true;
}

/** Ends each QEMU that the state does not list. Its PID file names the process. */
async function endUnrecorded(
  files: HostFiles,
  directory: string,
  state: ClusterState | undefined,
): Promise<void> {
  for await (const { name, isDirectory } of files.readDir(directory)) {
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

async function removeContext(
  files: HostFiles,
  { path, context }: ContextPlace,
): Promise<void> {
  if (!await statIfPresent(files, path)) return;
  if (!(await openTalosconfig(files, path)).find(context)) return;
  await changeTalosconfig(files, path, (config) => withoutContext(config, context));
}

async function removeKubeContext(
  files: HostFiles,
  { path, context }: ContextPlace,
): Promise<void> {
  if (!await statIfPresent(files, path)) return;
  await changeKubeconfig(files, path, (text) => withoutKubeContext(text, context));
}

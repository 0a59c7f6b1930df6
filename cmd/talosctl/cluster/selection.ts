/** Finds the local cluster that `--name` and `--state` select. */
import type { Candidate } from "$lib/cli/mod.ts";
import type { Session } from "../session.ts";
import { clusterDirectory, stateRoot } from "./state.ts";

/** Returns the name and the directory of the cluster that the flags select. */
export function selectedCluster(session: Session): { name: string; directory: string } {
  const name = String(session.globals.name);
  return { name, directory: clusterDirectory(rootOf(session), name) };
}

function rootOf({ globals, host }: Pick<Session, "globals" | "host">): string {
  return String(globals.state) || stateRoot(host);
}

export async function clusterNames(
  session: Pick<Session, "globals" | "host">,
): Promise<Candidate[]> {
  const entries = await Array.fromAsync(Deno.readDir(rootOf(session)));
  return entries.map(({ name }) => ({ value: name }))
    .sort((a, b) => a.value < b.value ? -1 : 1);
}

/** The commands with which the user can revert what a stopped run has left. */
import { shellWord } from "$lib/text/mod.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import { type KeptChange, lastKept } from "./spread.ts";
import type { Member } from "./state.ts";
import { type Step, undoArguments } from "./step.ts";

/**
 * Returns the commands that revert these steps, which are sorted with the newest first. Steps with
 * the same `undoArguments` share a command. It takes their nodes in turn, whereas separate commands
 * would reboot them together.
 *
 * @param flags the flags that select the cluster
 */
export async function undoCommands(
  done: readonly Step[],
  members: readonly Member[],
  flags: readonly string[] = [],
): Promise<string[]> {
  const commands: string[] = [];
  for (const [host, steps] of Map.groupBy(done, ({ host }) => host)) {
    const member = members.find(({ name }) => name === host);
    const [edit, ...earlier] = steps.flatMap((step) => step.kind === "configure" ? step.edit : []);
    // With several changes of one node, as in an upgrade of Kubernetes, the order matters.
    if (!member || !edit || earlier.length > 0) continue;
    const history = await readChanges(member.client()).catch(() => []);
    const change = lastKept(host, history, Date.now());
    if (change && change.fields[0] === edit.fields[0]) {
      commands.push(...restoreCommand(change, members, flags));
    }
  }
  for (const [args, steps] of Map.groupBy(done, undoArguments)) {
    if (args === undefined) continue;
    // A node that has got a release and then extensions can return only one step.
    const hosts = new Set(steps.map(({ host }) => host));
    commands.push(...command(args, [...hosts], members, flags));
  }
  return commands;
}

/** Returns the command that gives a node its configuration from before a change, if it has that. */
export function restoreCommand(
  { host, previous }: KeptChange,
  members: readonly Member[],
  flags: readonly string[] = [],
): string[] {
  if (previous === undefined) return [];
  return command(`config-history restore ${previous}`, [host], members, flags);
}

/** Returns one command for these hosts, or none if the run no longer knows any of them. */
function command(
  args: string,
  hosts: readonly string[],
  members: readonly Member[],
  flags: readonly string[],
): string[] {
  const addresses = hosts.flatMap((host) =>
    members.find(({ name }) => name === host)?.address ?? []
  );
  if (addresses.length === 0) return [];
  const words = ["talosctl", ...flags, "-n", addresses.join(",")].map(shellWord);
  return [`${words.join(" ")} ${args}`];
}

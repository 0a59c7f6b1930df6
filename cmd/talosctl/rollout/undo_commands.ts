/** The commands with which the user can revert what a stopped run has left. */
import { shellWord } from "$lib/text/mod.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import { type KeptChange, lastKept } from "./spread.ts";
import type { Member } from "./state.ts";
import { hasNothingToUndo, type Step, undoArguments } from "./step.ts";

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
  const changes = done.filter((step) => !hasNothingToUndo(step));
  const version = versionCommand(changes, members, flags);
  const commands: string[] = [];
  for (const [host, steps] of Map.groupBy(changes, ({ host }) => host)) {
    const member = members.find(({ name }) => name === host);
    const change = member && await changeToRestore(member, steps, version.length > 0);
    if (change) commands.push(...restoreCommand(change, members, flags));
  }
  // A configuration names versions, so the order of the run has to be reversed exactly.
  const isVersionNewest = previousKubernetes(changes.find(({ kind }) => kind === "configure"));
  if (isVersionNewest) commands.unshift(...version);
  else commands.push(...version);
  for (const [args, steps] of Map.groupBy(done, undoArguments)) {
    if (args === undefined) continue;
    // A node that has got a release and then extensions can return only one step.
    const hosts = new Set(steps.map(({ host }) => host));
    commands.push(...command(args, [...hosts], members, flags));
  }
  return commands;
}

function previousKubernetes(step: Step | undefined): string | undefined {
  return step?.kind === "configure" ? step.previousKubernetes : undefined;
}

/**
 * Returns the command that gives Kubernetes its previous version, in the right order and with its
 * checks. Only a control plane may say which version that was.
 */
function versionCommand(
  steps: readonly Step[],
  members: readonly Member[],
  flags: readonly string[],
): string[] {
  const controlPlanes = members.filter((member) => member.isControlPlane).map(({ name }) => name);
  const oldest = steps.filter(({ host }) => controlPlanes.includes(host))
    .flatMap((step) => previousKubernetes(step) ?? []).at(-1);
  if (oldest === undefined) return [];
  const words = ["talosctl", ...flags, "upgrade-k8s", "--to", oldest, "--downgrade"];
  return [words.map(shellWord).join(" ")];
}

/**
 * Returns the change in the history of a node that the steps of a run have made.
 *
 * @param skipsVersions whether another command reverts the versions of Kubernetes
 */
async function changeToRestore(
  member: Member,
  steps: readonly Step[],
  skipsVersions: boolean,
): Promise<KeptChange | undefined> {
  const edits = steps.filter((step) => step.kind === "configure");
  const [own, ...earlier] = edits.filter((step) => !skipsVersions || !step.previousKubernetes);
  if (!own || earlier.length > 0) return undefined;
  const history = await readChanges(member.client()).catch(() => []);
  const kept = history.filter(({ state }) => state === "kept");
  const newerCount = edits.indexOf(own);
  const change = lastKept(member.name, kept.slice(0, kept.length - newerCount), Date.now());
  return change?.fields[0] === own.edit.fields[0] ? change : undefined;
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

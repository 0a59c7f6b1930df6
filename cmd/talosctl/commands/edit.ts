import { join } from "node:path";
import { type Candidate, flag, UsageError } from "$lib/cli/mod.ts";
import type { Client } from "../client/client.ts";
import { DialError } from "../client/endpoints.ts";
import { failureOf } from "../client/errors.ts";
import { TrialError } from "../nodes/config_verdict.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import {
  applyConfig,
  type ApplyMode,
  chosenMode,
  MODE_FLAGS,
  type NodeConfig,
  PARALLEL,
  readConfig,
  refusalText,
  textToChange,
} from "../nodes/machine_configs.ts";
import type { NodeTexts } from "../preflight/checks.ts";
import { CONFIG_RUN_FLAGS } from "../rollout/flags.ts";
import { command, type Session } from "../session.ts";
import { resourceIds } from "./_completion.ts";
import { configureNodes } from "./_configure.ts";

export const editCommand = command({
  description: `Change a node's machine configuration in your editor

Opens $TALOS_EDITOR or $EDITOR, falling back to vi (Notepad on Windows). If the node rejects your
changes, the editor reopens with the reason in a comment.

Examples:
  talosctl edit machineconfig`,
  args: { usage: "<type> [<id>]", min: 1, max: 2 },
  flags: {
    namespace: flag.string('resource namespace; only "config" can be changed'),
    ...MODE_FLAGS,
  },
  async run({ namespace, ...flags }, session: Session, [type = "", id = ""]) {
    requireMachineConfig(namespace, type, id);
    const mode = chosenMode(flags);
    const client = await session.changingClient();
    const { checkChange } = await import("../preflight/direct.ts");
    // A dry run leaves the earlier nodes as they are, so their changes are checked again.
    const unapplied: NodeTexts[] = [];
    for (const name of client.nodeNames) {
      const node = () => client.forNode(name);
      await editOne(session, node, mode, async (before, after) => {
        await checkChange(session, client, [...unapplied, { name, before, after }], mode);
        await applyConfig(session, node(), after, mode);
        if (mode.dryRun) unapplied.push({ name, before, after });
      });
    }
  },
  complete: changeableNames,
});

const MACHINE_CONFIG = /^(mcs?|machineconfigs?(\.config(\.talos(\.dev)?)?)?)$/i;

/** @throws {Error} unless the arguments name the only resource that users can change */
function requireMachineConfig(namespace: string, type: string, id: string): void {
  const other = [
    MACHINE_CONFIG.test(type) ? "" : type,
    id === "v1alpha1" ? "" : id,
    namespace === "config" ? "" : namespace,
  ].find(Boolean);
  if (other) throw new Error(`Cannot change "${other}": only machineconfig is editable`);
}

async function editOne(
  session: Session,
  node: () => Client,
  mode: ApplyMode,
  apply: (running: string, text: string) => Promise<void>,
): Promise<void> {
  const config = await readConfig(node());
  const directory = await Deno.makeTempDir({ prefix: "talosctl-edit-" });
  const path = join(directory, `machineconfig-${config.node.replaceAll(/[^\w.-]/g, "_")}.yaml`);
  let unsaved = false;
  try {
    const before = await textToChange(config, mode);
    const subject = before === config.text
      ? config.node
      : `${config.node} (saved for the next boot)`;
    let text = before;
    for (let fault: string | undefined;;) {
      const edited = await openEditor(session, path, editorHeader(subject, fault), text);
      const skipped = whySkipped(edited, before);
      unsaved = skipped === undefined;
      if (skipped !== undefined) return session.out.line(`Nothing to apply: ${skipped}.`);
      if (fault !== undefined && edited === text) throw new Error(fault);
      text = edited;
      const running = await readConfig(node());
      const now = await textToChange(running, mode);
      if (now !== before && now !== text) {
        throw new Error(
          `Cannot apply your edits: the configuration on ${config.node} changed while the editor ` +
            "was open. Run the command again and redo your edits",
        );
      }
      try {
        await apply(running.text, text);
        unsaved = false;
        return;
      } catch (error) {
        session.signal.throwIfAborted();
        // After a rollback the node may be rebooting, so the editor does not open again.
        if (error instanceof TrialError) throw error;
        fault = session.out.withCluster(refusalText(error));
      }
    }
  } finally {
    if (unsaved) session.out.note(`your edits were saved to "${path}"`);
    else await Deno.remove(directory, { recursive: true });
  }
}

function whySkipped(edited: string, before: string): string | undefined {
  if (!hasContent(edited)) return "the file is empty";
  return edited === before ? "no changes detected" : undefined;
}

const DEFAULT_EDITOR = Deno.build.os === "windows" ? "notepad" : "vi";

/** Exit code of a shell that does not find a program. */
const NOT_FOUND = 127;

/** Returns the edited text. @throws {Error} if the editor fails, which is how users cancel */
async function openEditor(
  session: Session,
  path: string,
  header: string,
  text: string,
): Promise<string> {
  const { host } = session;
  const editor = host.env.TALOS_EDITOR || host.env.EDITOR || DEFAULT_EDITOR;
  await writeWhole(path, header + text, SECRET);
  const code = await session.edit(editor, path);
  if (code === NOT_FOUND) {
    throw new Error(`Cannot edit: editor "${editor}" not found; set TALOS_EDITOR or EDITOR`);
  }
  if (code !== 0) throw new Error(`Cannot edit: the editor "${editor}" exited with code ${code}`);
  return withoutHeader(await readText(path), header);
}

const END =
  "# ---- the configuration starts below this line; line numbers in errors count from here";

/**
 * Returns the comment above a configuration in the editor, with the reason if it was refused
 * before.
 */
export function editorHeader(node: string, fault?: string): string {
  const lines = [`Editing the machine configuration for node ${node}`];
  if (fault !== undefined) {
    lines.push("Your changes were not applied:", ...fault.trimEnd().split("\n"));
  }
  return `${lines.map((line) => `# ${line}`.trimEnd()).join("\n")}\n${END}\n`;
}

/** Removes the header. If its last line was deleted, removes the remaining lines of the header. */
export function withoutHeader(edited: string, header: string): string {
  const lines = edited.split("\n");
  const end = lines.findIndex((line) => line.trimEnd() === END);
  if (end >= 0) return lines.slice(end + 1).join("\n");
  const known = new Set(header.split("\n").filter((line) => line !== ""));
  const first = lines.findIndex((line) => !known.has(line.trimEnd()));
  return first < 0 ? "" : lines.slice(first).join("\n");
}

/** Returns whether the text contains more than comments. */
export function hasContent(text: string): boolean {
  return text.split("\n").some((line) => !/^\s*(#|$)/.test(line));
}

/** Completes the arguments of `edit` and `patch`: the machine configuration, then its IDs. */
async function changeableNames(
  session: Session,
  args: readonly string[],
): Promise<Candidate[]> {
  if (args.length === 0) return [{ value: "machineconfig" }];
  return args.length === 1 ? await resourceIds(session, args[0] ?? "") : [];
}

export const patchCommand = command({
  description: `Update fields in a node's machine configuration

A patch is either a partial configuration, which is merged into the node's, or a JSON patch
(RFC 6902). You can write both in JSON or YAML. All other lines, including comments, are preserved.

Examples:
  talosctl patch machineconfig --patch '{machine: {time: {servers: [10.0.0.1]}}}'`,
  args: { usage: "<type> [<id>]", min: 1, max: 2 },
  flags: {
    namespace: flag.string('resource namespace; only "config" can be changed'),
    patch: flag.repeated("patch to apply (JSON, YAML or @FILE); can be repeated", {
      short: "p",
    }),
    patchFile: flag.repeated("read a patch from this file; can be repeated"),
    ...MODE_FLAGS,
    ...CONFIG_RUN_FLAGS,
    parallel: PARALLEL,
  },
  async run(
    { namespace, patch, patchFile, ...flags },
    session: Session,
    [type = "", id = ""],
  ) {
    if (patch.some(Boolean) === patchFile.some(Boolean)) {
      throw new UsageError("specify exactly one of --patch and --patch-file");
    }
    requireMachineConfig(namespace, type, id);
    const mode = chosenMode(flags);
    const { applyPatch } = await import("$lib/config/mod.ts");
    const { readPatches } = await import("../patches.ts");
    const named = patchFile.filter(Boolean).map((path) => `@${path}`);
    const steps = await readPatches([...patch, ...named]);
    const client = await session.changingClient();
    const textOf = async (running: NodeConfig | undefined) => {
      if (!running) {
        throw new Error("Cannot apply the patch: the node's configuration could not be read");
      }
      return applyPatch(await textToChange(running, mode), steps);
    };
    const patchOne = async (name: string, mode: ApplyMode) => {
      // Read it again, to keep what other clients have changed since the checks.
      const config = await readConfig(client.forNode(name));
      const before = await textToChange(config, mode);
      if (before !== config.text) {
        session.out.note(`${config.node}: patching the configuration saved for the next boot`);
      }
      const text = applyPatch(before, steps);
      if (text === before) return session.out.text("Nothing to apply: no changes detected.");
      await applyConfig(session, client.forNode(name), text, mode);
      if (!mode.dryRun) session.out.text(`patched ${type} on node ${config.node}`);
    };
    const send = async (some: Client, mode: ApplyMode) => {
      const attempt = (name: string) =>
        patchOne(name, mode).catch((error) => {
          if (error instanceof DialError || session.signal.aborted) throw error;
          if (some.nodes.length === 0) throw error;
          some.failures.push({ ...failureOf(name, error), node: name });
        });
      if (flags.parallel) await Promise.all(some.nodeNames.map(attempt));
      else await Array.fromAsync(some.nodeNames, attempt);
    };
    await configureNodes(session, client, { mode, textOf, send }, flags);
  },
  complete: changeableNames,
});

import {
  type Command,
  complete,
  completionLines,
  completionScript,
  exactly,
  oneOf,
  SHELLS,
} from "$lib/cli/mod.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import { command, type MakeProgram, type Session } from "../session.ts";

export const completionCommand = command({
  description: `Print a tab completion script for bash, fish or zsh

Load the script in your shell to complete commands, flags, nodes and resource names.

Examples:
  source <(talosctl completion bash)
  talosctl completion zsh > "\${fpath[1]}/_talosctl"
  talosctl completion fish > ~/.config/fish/completions/talosctl.fish`,
  args: exactly("SHELL"),
  async run(_flags, session: Session, [name = ""]) {
    session.out.write(completionScript(oneOf("shell", name, SHELLS), "talosctl"));
  },
  complete: () => Promise.resolve(SHELLS.map((value) => ({ value }))),
});

/** The shell gets suggestions within this time, or none. */
const COMPLETION_MS = 3_000;

/** Called by the completion scripts with the words typed so far. */
export function completeCommand(talosctl: MakeProgram): Command<Session> {
  return command({
    summary: "Print completions for the last word on a command line",
    args: { usage: "-- <word>...", min: 0, max: Infinity, allowsEmpty: true },
    async run(_flags, session: Session, words) {
      const host = { ...session.host, isCompleting: true };
      const program = talosctl({ out: () => {}, err: () => {} }, host);
      const completion = complete(program, words.length === 0 ? [""] : words);
      const found = await unlessAborted(completion, AbortSignal.timeout(COMPLETION_MS))
        .catch(() => ({ candidates: [], files: false }));
      session.out.write(completionLines(found));
    },
  });
}

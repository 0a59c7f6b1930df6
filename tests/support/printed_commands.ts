/** Lets tests compare printed commands without knowing temporary paths and context names. */

interface Streams {
  readonly stdout: string;
  readonly stderr: string;
}

const SELECTOR = / --(context|folder|kubeconfig|talosconfig) (?:'[^']*'|\S+)/g;
const LEADING_SELECTORS = new RegExp(`\\b(talosctl|kubectl)((?:${SELECTOR.source})+)`, "g");

/**
 * Removes the flags that select the cluster from the commands in an output, except for the talosctl
 * flags that are in `args`. tests/spec/selection_test.ts checks the complete commands.
 */
export function withoutImplicitFlags<T extends Streams>(args: readonly string[], run: T): T {
  const isGiven = (name: string) => args.some((word) => word.split("=")[0] === `--${name}`);
  const shorten = (text: string) =>
    text.replace(LEADING_SELECTORS, (_, program: string, flags: string) => {
      if (program === "kubectl") return program;
      return program + flags.replace(SELECTOR, (flag, name) => isGiven(name) ? flag : "");
    });
  return { ...run, stdout: shorten(run.stdout), stderr: shorten(run.stderr) };
}

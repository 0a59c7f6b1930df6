/**
 * The commands that talosctl shows in advice. Users paste them, so a node must not be able to
 * write one: a command in the text of a node counts only if it has one of these forms.
 */
import { COPY_VAR } from "$lib/text/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "./problem.ts";
import { isWorkerProblem } from "./workers.ts";

/** A word that is neither a flag nor special for a shell. */
const WORD = String.raw`\w[\w.:/@=+-]*`;
const IS_WORD = new RegExp(`^${WORD}$`);

/** A command in quotes, or else all that follows the name of one of the two programs. */
const COMMAND = /(["'`])((?:talosctl|kubectl) (?:(?!\1)[^])*)\1|(?:talosctl|kubectl)[^]*/gi;

/** What replaces a command that is not in the tables. */
export const OMITTED = "[unknown command omitted]";

/**
 * The advice of workers that the tables of problems lack. `{subject}` is any word, and `{node}` is
 * the worker's own name in Kubernetes. Each command only reads, or changes only that worker.
 */
const FURTHER_ADVICE = [
  '"talosctl processes --sort rss"',
  '"talosctl stats -k"',
  '"talosctl dmesg --boot -1"',
  '"talosctl get {subject}"',
  '"talosctl logs -k {subject}"',
  '"talosctl restart -k {subject}"',
  '"kubectl -n kube-system get configmap coredns -o yaml"',
  '"kubectl -n kube-system get pods -l k8s-app=kube-dns"',
  '"kubectl delete node {node}"',
  ...["label", "annotate", "taint"].flatMap((verb) => [
    `"kubectl ${verb} node {node} {subject}"`,
    `"kubectl ${verb} node {node} --overwrite {subject}"`,
  ]),
  `${COPY_VAR}, "talosctl reset --reboot --system-labels-to-wipe EPHEMERAL", ` +
  '"talosctl reset --graceful=false --reboot --system-labels-to-wipe EPHEMERAL"',
];

/** With one of these labels, a Node counts as that of a control plane. */
const ROLE_LABEL = /--overwrite node-role\.kubernetes\.io\/(control-plane|master)\b/;

let workerForms: readonly RegExp[] | undefined;

function compileWorkerForms(): RegExp[] {
  const remedies = Object.entries(PROBLEM_TYPES).filter(([code]) => isWorkerProblem(code))
    .map(([, { remedy }]) => remedy);
  return [...remedies, ...FURTHER_ADVICE]
    .flatMap((text) => [...text.matchAll(/"((?:talosctl|kubectl) [^"]*)"/g)])
    .map(([, command = ""]) => {
      const pattern = command.replace(/[.*+?^$()|[\]\\]/g, "\\$&")
        .replaceAll("{subject}", WORD).replace("{node}", `(?<node>${WORD})`);
      return new RegExp(`^${pattern}$`);
    });
}

/**
 * Whether a worker may advise this command.
 *
 * @param isOwnNode whether a name in Kubernetes can be that of the worker
 */
export function isWorkerCommand(command: string, isOwnNode: (name: string) => boolean): boolean {
  workerForms ??= compileWorkerForms();
  return !ROLE_LABEL.test(command) && workerForms.some((form) => {
    const match = form.exec(command);
    const node = match?.groups?.node;
    return match !== null && (node === undefined || isOwnNode(node));
  });
}

/** Replaces each command in a text. `replace` gets undefined for one without quotes around it. */
export function replaceCommands(
  text: string,
  replace: (command: string | undefined, found: string) => string,
): string {
  return text.replace(COMMAND, (found, _quote, command) => replace(command, found));
}

/** Removes all commands from a text that should have none, such as a name. */
export function withoutCommands(text: string): string {
  return replaceCommands(text, () => OMITTED);
}

/** Returns the remedy in the table, with a subject that a node has chosen. */
export function tableRemedy(code: ProblemCode, subject: string): string {
  const word = IS_WORD.test(subject) ? subject : "NAME";
  return PROBLEM_TYPES[code].remedy.replace(
    /"[^"]*"|\{subject\}/g,
    (part) => part === "{subject}" ? withoutCommands(subject) : part.replaceAll("{subject}", word),
  );
}

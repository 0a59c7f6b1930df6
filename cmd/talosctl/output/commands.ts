/**
 * Makes the commands that talosctl prints select the cluster it has used, so that a pasted command
 * never acts on another one.
 *
 * Many commands arrive as text in a node's error, and a node cannot know how the user selected its
 * cluster. So the flags are added when a message is printed, to each command that is in quotes.
 */
import { shellWord } from "$lib/text/mod.ts";

/** How a command has selected its cluster. Paths are absolute. */
export interface NamedCluster {
  readonly folder?: string | undefined;
  /** Undefined for the default file. */
  readonly talosconfig?: string | undefined;
  readonly context?: string | undefined;
  readonly endpoints?: readonly string[];
  /** The address of the node that the command has called with `--insecure`. */
  readonly maintenanceNode?: string | undefined;
  readonly kubectlFlags?: readonly string[] | undefined;
}

/** With these placeholders, a pasted command fails instead of using the default cluster. */
export const UNKNOWN_KUBECTL_FLAGS = ["--context", "CONTEXT"] as const;
const UNKNOWN_FOLDER = "FOLDER";
const UNKNOWN_NODE = "ADDRESS";

const WORKS_ON_FOLDER = /^(plan|render|serve|sync|gen talosconfig)( |$)/;
const CALLS_NO_NODE = /^(cluster|completion|config(?! new)|gen|images|machineconfig|validate)( |$)/;
const HAS_SELECTOR = / --(context|folder|insecure|kubeconfig|talosconfig)\b/;
/** A node that advises these means itself, but without `-n` they would erase the default node. */
const ERASES_NODE = /^(reset|etcd leave)( |$)/;

/** Text marked by `quoted()`. In a diagnosis it can wrap, but never into the next labeled row. */
const QUOTATION = /“(?:[^”\n]|\n {4})*”/;
/** A hunk of a diff, which has to show the configuration as it is. */
export const DIFF_HUNK = /@@ -\d.*(?:\n[ +\\-].*)*/;
export const QUOTED_COMMAND = /(["'])((?:talosctl|kubectl) .*?)\1/;
/** Only commands match with groups, so those inside a quotation or a diff are skipped. */
const MESSAGE_PART = new RegExp(
  [QUOTATION, DIFF_HUNK, QUOTED_COMMAND].map(({ source }) => source).join("|"),
  "g",
);

/** Returns the flags with which talosctl calls the nodes of a cluster. */
export function clusterFlags(cluster: NamedCluster): string[] {
  const { folder, talosconfig, context, endpoints } = cluster;
  return Object.entries({ folder, talosconfig, context, endpoints: endpoints?.join(",") })
    .flatMap(([name, value]) => value ? [`--${name}`, value] : []);
}

/** Adds the flags that select `cluster` to a command line, unless it already selects one. */
export function commandFor(cluster: NamedCluster, line: string): string {
  return line.split(" && ").map((command) => {
    const [, program, rest] = /^(talosctl|kubectl) (.*)$/.exec(command) ?? [];
    if (rest === undefined || HAS_SELECTOR.test(command)) return command;
    const flags = program === "kubectl"
      ? cluster.kubectlFlags ?? UNKNOWN_KUBECTL_FLAGS
      : talosctlFlags(cluster, rest);
    return [program, ...flags.map(shellWord), rest].join(" ");
  }).join(" && ");
}

function talosctlFlags(cluster: NamedCluster, words: string): readonly string[] {
  if (WORKS_ON_FOLDER.test(words)) return ["--folder", cluster.folder ?? UNKNOWN_FOLDER];
  if (CALLS_NO_NODE.test(words)) return [];
  if (cluster.maintenanceNode !== undefined) {
    return words.startsWith("-n ") ? ["--insecure"] : ["--insecure", "-n", cluster.maintenanceNode];
  }
  const nodeFlags = ERASES_NODE.test(words) ? ["-n", UNKNOWN_NODE] : [];
  return [...clusterFlags(cluster), ...nodeFlags];
}

/** Applies `commandFor()` to each quoted command in a message. */
export function messageFor(cluster: NamedCluster, message: string): string {
  const replace = (match: string, quote: string | undefined, line: string): string => {
    if (quote === undefined) return match;
    const command = commandFor(cluster, line);
    // A path in single quotes would seem to end the command.
    const outer = command.includes("'") ? '"' : quote;
    return `${outer}${command}${outer}`;
  };
  return message.replace(MESSAGE_PART, replace);
}

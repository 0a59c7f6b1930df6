/**
 * The text of advice: sentences, and commands that stay data until they are printed. Users paste
 * these commands, so each value in one is checked first, wherever it has come from.
 */
import { shellWord } from "$lib/text/mod.ts";

/**
 * Where a command of talosctl has to run: on the node that has the problem, on a control plane, or
 * on the Node in the argument `node`. `none` is for a command that chooses its nodes itself.
 */
export type CommandTarget = "node" | "controlPlane" | "namedNode" | "none";

export interface Command {
  readonly program: "talosctl" | "kubectl";
  /** The words after the program. `{name}` stands for an argument. */
  readonly words: readonly string[];
  readonly target: CommandTarget;
}

/** A sentence without a command, or the parts of one with commands. `{name}` is an argument. */
export type Wording = string | readonly (string | Command)[];

/** Returns a command of talosctl, by default for the node that has the problem. */
export function talosctl(words: string, target: CommandTarget = "node"): Command {
  return { program: "talosctl", words: words.split(" "), target };
}

export function kubectl(words: string): Command {
  return { program: "kubectl", words: words.split(" "), target: "none" };
}

/** A name in Kubernetes. Those of roles can have capitals and colons. */
const NAME = String.raw`[a-zA-Z\d][\w.:-]*`;
/** The key of a label, an annotation or a taint. */
const KEY = String.raw`[a-zA-Z\d][\w./-]*`;

/** Where a network setting is changed that is not from the configuration, by its origin. */
export const ORIGIN_PLACES = {
  kernel: "in the kernel arguments",
  platform: "in the metadata of the platform",
  dhcp: "on the DHCP server",
  router: "on the router that announces it",
} as const;

const WORD = String.raw`\w[\w.:/@=+-]*`;
const ADDRESS = String.raw`[\da-fA-F:][\da-fA-F.:]*`;

/**
 * The forms of arguments that concern only the node that has the problem. talosctl accepts no
 * others from a worker.
 */
const OWN_FORMS = {
  /** The name of its Node. For a worker, a control plane has to confirm it. */
  ownNode: NAME,
  ownService: NAME,
  /** `<namespace>/<pod>:<container>`. */
  ownContainer: `${NAME}/${NAME}`,
  /** A key in its configuration, such as a flag or a sysctl. */
  ownSetting: WORD,
  /** A number or an address for its configuration. */
  ownValue: ADDRESS,
  /** Where it has got one of its network settings from. */
  place: Object.values(ORIGIN_PLACES).join("|"),
} as const;

/** The forms of arguments. None lets a value choose a flag, or run a command in a shell. */
const FORMS = {
  ...OWN_FORMS,
  /** Any single word, such as a service, a path in the configuration, or an image. */
  word: WORD,
  name: NAME,
  /** Several kinds of objects, with commas between them. */
  kinds: `${NAME}(,${NAME})*`,
  /** `<kind>/<name>`. */
  object: `${NAME}/${NAME}`,
  number: String.raw`\d+`,
  address: ADDRESS,
  /** Names or addresses of nodes, for a sentence. */
  nodes: String.raw`[\w:[][\w.:\]-]*(, [\w:[][\w.:\]-]*)*`,
  /** What removes taints with kubectl: each key with a `-` after it. */
  taintRemovals: `${KEY}-( ${KEY}-)*`,
  /** What sets or removes one label, annotation or taint with kubectl. */
  metadataChange: String.raw`${KEY}-|--overwrite ${KEY}([=:][\w.:/@=+-]*)?`,
  metadataVerb: "label|annotate|taint",
} as const;

export type ArgumentKind = keyof typeof FORMS;

/** Whether an argument of this kind concerns only the node that has the problem. */
export function isOwnKind(kind: ArgumentKind | undefined): boolean {
  return kind !== undefined && Object.hasOwn(OWN_FORMS, kind);
}

const PATTERNS = new Map(
  Object.entries(FORMS).map(([kind, form]) => [kind, new RegExp(`^(${form})$`)]),
);

/** The longest argument: a container has three names of Kubernetes. */
export const MAX_ARGUMENT_LENGTH = 512;

/** What is printed in place of an argument that does not have its form. */
const PLACEHOLDER = "NAME";
const UNKNOWN_ADDRESS = "ADDRESS";

/** A name or an address, with or without a port. */
const HOST = /^[\w:[][\w.:%\]-]*$/;

export function isValidArgument(kind: ArgumentKind, value: string): boolean {
  return value.length <= MAX_ARGUMENT_LENGTH && PATTERNS.get(kind)?.test(value) === true;
}

/** A wording with the values of its arguments, and the form that each has to have. */
export interface Phrase {
  readonly wording: Wording;
  readonly kinds: Readonly<Record<string, ArgumentKind>>;
  readonly args: Readonly<Record<string, string>>;
}

/** How talosctl reaches the nodes. Without these values, a command names no node. */
export interface Targets {
  /** The value of `--nodes` for the node that has the problem. */
  readonly node?: string | undefined;
  readonly controlPlane?: string | undefined;
  /** The value of `--nodes` for the Node in the argument `node`. */
  readonly namedNode?: string | undefined;
  /** The flags that select the cluster, such as `--context`. */
  readonly flags?: readonly string[];
}

export function wordingParts(wording: Wording): readonly (string | Command)[] {
  return typeof wording === "string" ? [wording] : wording;
}

/** Returns a phrase as the user reads it, with each command in double quotes. */
export function phraseText({ wording, kinds, args }: Phrase, targets: Targets = {}): string {
  const checkedValue = (_: string, name: string) => {
    const kind = kinds[name];
    const value = args[name] ?? "";
    return kind !== undefined && isValidArgument(kind, value) ? value : PLACEHOLDER;
  };
  const fill = (text: string) => text.replace(/\{(\w+)\}/g, checkedValue);
  return wordingParts(wording)
    .map((part) =>
      typeof part === "string"
        ? fill(part)
        : commandText({ ...part, words: part.words.map(fill) }, targets)
    )
    .join("");
}

/** Returns the value of `-n` for a command, or undefined if the command gets no such flag. */
function nodeFlagValue(target: CommandTarget, targets: Targets): string | undefined {
  if (target === "none") return undefined;
  const node = targets[target];
  // Without any node, a command for a named one would act on the default node.
  if (!node) return target === "namedNode" ? UNKNOWN_ADDRESS : undefined;
  // The address can be that of a Node, which its kubelet writes.
  return HOST.test(node) ? node : UNKNOWN_ADDRESS;
}

function commandText({ program, words, target }: Command, targets: Targets): string {
  const node = nodeFlagValue(target, targets);
  // Maintenance mode forwards no calls, so it has no endpoints.
  const usesContext = program === "talosctl" && !words.includes("--insecure");
  const flags = [...usesContext ? targets.flags ?? [] : [], ...node ? ["-n", node] : []];
  const line = [program, ...flags.map(shellWord), ...words].join(" ");
  return target === "controlPlane" && !node ? `"${line}" on a control plane node` : `"${line}"`;
}

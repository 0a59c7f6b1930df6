/**
 * Advice that replaces the remedy of a code, because the facts allow a better one. A node sends
 * only its name and its arguments, and talosctl makes the text from its own copy of these tables.
 */
import { CLUSTER_ADVICE } from "./advice_cluster.ts";
import { KUBERNETES_ADVICE } from "./advice_kubernetes.ts";
import { MACHINE_ADVICE } from "./advice_machine.ts";
import { POD_ADVICE } from "./advice_pods.ts";
import { WORKLOAD_ADVICE } from "./advice_workloads.ts";
import { IMAGE_PROBLEMS } from "./images.ts";
import type { AdviceType } from "./type.ts";
import { MAX_ARGUMENT_LENGTH, type Phrase, phraseText, type Targets } from "./wording.ts";

/** A failed pull also causes problems with other codes, which then get the remedy of its code. */
const PULL_ADVICE = Object.fromEntries(
  Object.entries(IMAGE_PROBLEMS).map((
    [code, { remedy }],
  ): [string, AdviceType] => [code, { text: remedy, givenBy: "anyNode" }]),
) as Record<keyof typeof IMAGE_PROBLEMS, AdviceType>;

const TABLES = {
  ...PULL_ADVICE,
  ...MACHINE_ADVICE,
  ...POD_ADVICE,
  ...KUBERNETES_ADVICE,
  ...CLUSTER_ADVICE,
  ...WORKLOAD_ADVICE,
};

/** The stable name of a piece of advice, such as `service.restart`. */
export type AdviceName = keyof typeof TABLES;

export const ADVICE_TYPES: Readonly<Record<AdviceName, AdviceType>> = TABLES;

/** A row of the tables, with the values of its arguments. They are checked when it is printed. */
export interface Advice {
  readonly name: AdviceName;
  readonly args: Readonly<Record<string, string>>;
}

/** The parameters of `advice()` after the name: one object if the row has arguments. */
type ArgumentsOf<Name extends AdviceName> = typeof TABLES[Name] extends { args: infer Kinds }
  ? [args: { readonly [key in keyof Kinds]: string | number }]
  : [];

/** Returns advice for the `remedy` of a problem. */
export function advice<Name extends AdviceName>(name: Name, ...values: ArgumentsOf<Name>): Advice {
  const [args = {}] = values as [Record<string, string | number>?];
  const entries = Object.entries(args).map(([key, value]) => [key, String(value)]);
  return { name, args: Object.fromEntries(entries) };
}

/** Returns the advice that another process has sent, or undefined if this release lacks its row. */
export function readAdvice(sent: unknown): Advice | undefined {
  const { name, args } = (sent ?? {}) as { name?: unknown; args?: Record<string, unknown> };
  if (typeof name !== "string" || !Object.hasOwn(TABLES, name)) return undefined;
  const entries = Object.keys(ADVICE_TYPES[name as AdviceName].args ?? {}).map((key) => {
    const value = args?.[key];
    return [key, typeof value === "string" && value.length <= MAX_ARGUMENT_LENGTH ? value : ""];
  });
  return { name: name as AdviceName, args: Object.fromEntries(entries) };
}

/** Returns the remedy of a failed pull as advice, or undefined for any other problem. */
export function pullAdvice({ code }: { readonly code: string }): Advice | undefined {
  return Object.hasOwn(PULL_ADVICE, code) ? readAdvice({ name: code }) : undefined;
}

export function advicePhrase({ name, args }: Advice): Phrase {
  const { text, args: kinds = {} } = ADVICE_TYPES[name];
  return { wording: text, kinds, args };
}

/** Returns advice as the user reads it. An argument that is not valid is printed as `NAME`. */
export function adviceText(given: Advice, targets?: Targets): string {
  return phraseText(advicePhrase(given), targets);
}

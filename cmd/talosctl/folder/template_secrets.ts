/** Follows secrets through the functions of templates, so that their results are hidden, too. */
import type { Functions } from "./template_functions.ts";

/**
 * The functions that cannot disguise a secret. They return a boolean, a length, unchanged
 * arguments, or an unchanged part of one.
 */
const UNCHANGING = new Set([
  ...["default", "eq", "hasKey", "index", "last", "ne", "not"],
  ...["coalesce", "first", "len", "list", "required", "ternary"],
]);

/** A shorter secret is hidden only as a whole word, so it may be missed inside a longer result. */
const RECOGNIZABLE_LENGTH = 6;

function textsIn(value: unknown): string[] {
  if (typeof value === "string" || typeof value === "number") return [String(value)];
  return Object.values(value ?? {}).flatMap(textsIn);
}

/** Whether hiding `secret` also hides it in `result`. */
function isRecognizable(secret: string, result: string): boolean {
  return secret.length >= RECOGNIZABLE_LENGTH &&
    secret.split("\n").every((line) => result.includes(line.trim()));
}

export class TemplateSecrets {
  /** The values that output must not contain. Each template can add some. */
  readonly hidden: Set<string>;
  /** All hidden values, and the results that merely contain one, such as the YAML of a mapping. */
  readonly #derived: Set<string>;

  constructor(decrypted: readonly string[]) {
    this.hidden = new Set(decrypted);
    this.#derived = new Set(decrypted);
  }

  hide(value: string): void {
    if (value === "") return;
    this.hidden.add(value);
    this.#derived.add(value);
  }

  /** Calls a template function. If an argument is secret, the result is tracked as secret, too. */
  call(name: string, run: Functions[string], args: unknown[]): unknown {
    const secrets = textsIn(args).filter((text) => text !== "" && this.#derived.has(text));
    if (secrets.length === 0 || UNCHANGING.has(name)) return run(...args);
    if (name === "printf" && secrets.includes(String(args[0]))) {
      // Hide a secret format and each verb in it, because the errors of printf quote them.
      this.hide(String(args[0]));
      for (const [verb] of String(args[0]).matchAll(/%[0-]?\d*./g)) this.hide(verb);
    }
    const result = run(...args);
    for (const text of textsIn(result)) {
      if (secrets.every((secret) => isRecognizable(secret, text))) this.#derived.add(text);
      else this.hide(text);
    }
    return result;
  }
}

/** The part of Go's text/template that patches use, with the option `missingkey=error`. */
import { isMapping } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  entries,
  FUNCTIONS,
  type Functions,
  isTrue,
  OTHER_WORDS,
  print,
  VARIADIC,
} from "./template_functions.ts";
import type { TemplateSecrets } from "./template_secrets.ts";

/** The variables by name, including the dot (`.`). A block's scope inherits from the outer one. */
type Scope = Record<string, { value: unknown }>;
type Code<T = unknown> = (scope: Scope) => T;

const STRING = /"(?:[^"\\\n]|\\.)*"|`[^`]*`/.source;
const ACTION = new RegExp(`(?:/\\*.*?\\*/|((?:${STRING}|[^"\`])*?))(?:\\s-}}\\s*|}})`, "sy");
const TOKEN = new RegExp(`${STRING}|:=|\\)[.\\p{L}\\w]*|-?[$.\\p{L}\\w]+|\\S`, "gu");

/** What a template can reach besides its data. */
export interface TemplateContext {
  /** The environment variables that the user has allowed templates to read. */
  readonly env: ReadonlyMap<string, string>;
  readonly secrets: TemplateSecrets;
}

/** The words that an error message may quote. */
const KNOWN_WORDS = new Set([...Object.keys(FUNCTIONS), ...OTHER_WORDS]);

function unexpected(token: string): Error {
  const isHarmless = KNOWN_WORDS.has(token) || /^(\W|}}|:=)$/.test(token);
  return new Error(`unexpected ${isHarmless ? token : "text in {{ }}"}`);
}

function readVariable({ env, secrets }: TemplateContext, name: string): string {
  if (!/^\w+$/.test(name)) throw new Error("expected an environment variable name");
  const value = env.get(name);
  if (value === undefined) {
    throw new Error(
      `templates are not allowed to read ${name}; if everyone who can edit the cluster folder ` +
        `may see its value, add --allow-env ${name}`,
    );
  }
  secrets.hide(value);
  return value;
}

/** Returns the text of a template for `data`. @throws {SyntaxError} that names the line */
export function renderTemplate(source: string, data: unknown, context: TemplateContext): string {
  const functions = { ...FUNCTIONS, env: (name: unknown) => readVariable(context, String(name)) };
  const compiler = new Compiler(source, functions, context.secrets);
  try {
    const code = compiler.block();
    compiler.expect(undefined);
    return code({ ".": { value: data }, "$": { value: data } });
  } catch (error) {
    const line = source.slice(0, compiler.place).split("\n").length;
    throw new SyntaxError(`line ${line}: ${messageOf(error)}`);
  }
}

/** Compiles a whole template before it runs, so that errors in unused branches are found, too. */
class Compiler {
  /** The offset of the action that is being compiled or run. */
  place = 0;
  #next = 0;
  /** The remaining tokens of the current action. */
  #tokens: string[] = [];

  constructor(
    readonly source: string,
    readonly functions: Functions,
    readonly secrets: TemplateSecrets,
  ) {}

  /** Compiles up to `else`, `end` or the end of the text. */
  block(): Code<string> {
    const parts: Code<string>[] = [];
    while (this.#next < this.source.length) {
      const text = this.#advance();
      parts.push(() => text);
      const [word] = this.#tokens;
      if (word === "else" || word === "end") break;
      if (word === "if" || word === "with" || word === "range") parts.push(this.#control());
      else if (word !== undefined) {
        const { names, value } = this.#statement();
        parts.push((scope) => {
          const result = value(scope);
          return names.length > 0 ? "" : print(result ?? "<no value>");
        });
      }
    }
    return (scope) => parts.map((part) => part(scope)).join("");
  }

  expect(wanted: string | undefined): void {
    const found = this.#tokens.shift();
    if (found !== wanted) throw found ? unexpected(found) : new Error(`${wanted} is missing`);
  }

  /** Reads the next action, and returns the text before it. */
  #advance(): string {
    const [all, text = "", open] = /^(.*?)({{-\s|{{|$)/s.exec(this.source.slice(this.#next))!;
    this.place = ACTION.lastIndex = this.#next += all.length;
    if (!open) return text;
    const action = ACTION.exec(this.source);
    if (!action) throw new Error("missing }} or closing quote");
    this.#next = ACTION.lastIndex;
    this.#tokens = action[1] === undefined ? [] : action[1].match(TOKEN) ?? ["}}"];
    return open === "{{" ? text : text.trimEnd();
  }

  #take(token: string): boolean {
    return this.#tokens[0] === token && Boolean(this.#tokens.shift());
  }

  #control(): Code<string> {
    const word = this.#tokens.shift();
    const place = this.place;
    const { names, value } = this.#statement();
    const body = this.block();
    let otherwise: Code<string> = () => "";
    const hasElse = this.#take("else");
    if (hasElse && word !== "range" && this.#tokens[0] === word) otherwise = this.#control();
    else {
      if (hasElse) this.expect(undefined);
      if (hasElse) otherwise = this.block();
      if (this.#tokens.length === 0) this.place = place;
      this.expect("end");
      this.expect(undefined);
    }
    return (outer) => {
      const scope: Scope = Object.create(outer);
      const found = value(scope);
      const at = (value: unknown) => body(Object.assign(Object.create(scope), { ".": { value } }));
      if (!isTrue(found)) return otherwise(scope);
      if (word !== "range") return word === "if" ? body(scope) : at(found);
      return entries(found).map((pair) => {
        names.forEach((name, i) => scope[name]!.value = pair.at(i - names.length));
        return at(pair[1]);
      }).join("");
    };
  }

  /** Compiles the rest of an action: a pipeline that may set variables. */
  #statement(): { names: string[]; value: Code } {
    const { place } = this;
    const head = /^\$\w* (, \$\w+ )?:?=/.exec(this.#tokens.join(" "))?.[0].split(" ") ?? [];
    const names = this.#tokens.splice(0, head.length).filter((token) => token.startsWith("$"));
    const pipeline = this.#pipeline();
    this.expect(undefined);
    const value: Code = (scope) => {
      this.place = place;
      const value = pipeline(scope);
      for (const name of names) {
        if (head.includes(":=")) scope[name] = { value };
        else variable(scope, name).value = value;
      }
      return value;
    };
    return { names, value };
  }

  #pipeline(...piped: Code[]): Code {
    const isCall = piped.length > 0 || /^(?!(true|false|nil)$)[a-z]/i.test(this.#tokens[0] ?? "");
    const code = isCall ? this.#call(piped) : this.#operand();
    return this.#take("|") ? this.#pipeline(code) : code;
  }

  #call(piped: Code[]): Code {
    const name = this.#tokens.shift() ?? "";
    const known = ["and", "or", ...Object.keys(this.functions)];
    if (!known.includes(name)) {
      const what = KNOWN_WORDS.has(name) ? `"${name}"` : "the function";
      throw new Error(`${what} is not supported; use if, with, range, ${known.sort().join(", ")}`);
    }
    const args: Code[] = [];
    while (/^[^|)]/.test(this.#tokens[0] ?? "")) args.push(this.#operand());
    args.push(...piped);
    const call = this.functions[name];
    const wanted = call?.length ?? 1;
    if (args.length < wanted || args.length > wanted && !VARIADIC.includes(name)) {
      throw new Error(`wrong number of arguments for ${name}: want ${wanted}, got ${args.length}`);
    }
    return (scope) => {
      const values = [];
      for (const arg of args) {
        values.push(arg(scope));
        if (!call && isTrue(values.at(-1)) === (name === "or")) break;
      }
      try {
        return call ? this.secrets.call(name, call, values) : values.at(-1);
      } catch (error) {
        throw new Error(`${name}: ${messageOf(error)}`);
      }
    };
  }

  #operand(): Code {
    let token = this.#tokens.shift() ?? "}}";
    if (/^(["`]|(-?(0|[1-9]\d*)(\.\d+)?|true|false|nil)$)/.test(token)) {
      const value = literal(token);
      return () => value;
    }
    // Go calls a function without arguments in this place, as in `default list .Data.disks`.
    if (token === "list") return () => [];
    if (!/^[($.]/.test(token)) throw unexpected(token);
    const inner = token === "(" ? this.#pipeline() : undefined;
    if (inner && !this.#tokens[0]?.startsWith(")")) this.expect(")");
    if (inner) token = this.#tokens.shift()!;
    // In topf, the address is an object with the method `String`. Here it is already a string.
    token = token.replace(/\.IP\.String$/, ".IP");
    const [name, ...keys] = token === "." ? [] : token.split(".");
    return (scope) =>
      keys.reduce((value, key) => {
        if (isMapping(value) && Object.hasOwn(value, key)) return value[key];
        const others = Object.keys(isMapping(value) ? value : {}).join(", ") || "none";
        throw new Error(`${token}: there is no key "${key}"; available keys: ${others}`);
      }, inner ? inner(scope) : variable(scope, name || ".").value);
  }
}

function literal(token: string): unknown {
  if (token[0] === "`") return token.slice(1, -1);
  try {
    return JSON.parse(token.replace(/^nil/, "null"));
  } catch {
    // Drop the error of the parser, because it would quote the string, which can be a secret.
    throw new Error("a string has an invalid escape sequence or a control character");
  }
}

function variable(scope: Scope, name: string): Scope[string] {
  if (scope[name]) return scope[name];
  throw new Error(`${name} is not defined`);
}

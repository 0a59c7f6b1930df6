/** Parses manifests from the configuration and from web servers. */
import { Composer, type CST, Lexer, Parser, type ScalarTag } from "yaml";
import { yamlValue } from "$lib/yaml_faults/mod.ts";
import { type KubeObject, kubeObject } from "$lib/kube/mod.ts";
import { runWorker } from "../../config/worker.ts";

/** Name of the worker, by which the program selects this task. */
const MANIFEST_WORKER = "manifest";

export interface ManifestRequest {
  readonly text: string;
  readonly where: string;
}

/** Result of the worker: the objects, or why there are none. */
export type ManifestReply = readonly KubeObject[] | { readonly fault: string };

/** Maximum length of a text that is parsed on the main thread, which takes less than a second. */
const INLINE_LENGTH = 64 * 1024;
/**
 * Time limit of the worker. Large manifests take seconds, and a minute on an emulated processor.
 */
const LIMIT_MS = 120_000;

/**
 * Like `parseManifest`, but parses a large text in a worker with the program at `workerUrl`, so
 * that it does not block the event loop.
 *
 * @throws {SyntaxError} with `where` and the reason
 */
export async function readManifest(
  text: string,
  where: string,
  workerUrl: string = Deno.mainModule,
): Promise<readonly KubeObject[]> {
  if (text.length <= INLINE_LENGTH) return parseManifest(text, where);
  const request: ManifestRequest = { text, where };
  const reply = await runWorker<ManifestReply>(MANIFEST_WORKER, request, workerUrl, LIMIT_MS) ??
    { fault: `Cannot read manifest "${where}": parsing timed out after ${LIMIT_MS / 1000} s` };
  if ("fault" in reply) throw new SyntaxError(reply.fault);
  return reply;
}

/**
 * Maximum number of lexical tokens in a document. The largest CustomResourceDefinitions have about
 * 100,000.
 */
const MAX_DOCUMENT_TOKENS = 400_000;
/** Maximum number of lexical tokens in a manifest. A large one of 4 MB has 600,000. */
const MAX_TOKENS = 2_000_000;
/** Maximum size of a request to the API server. */
const MAX_OBJECT_LENGTH = 3 * 1024 * 1024;

/** kubectl reads `0644` as octal, like YAML 1.1. Manifests have file modes in this form. */
const OCTAL: ScalarTag = {
  tag: "tag:yaml.org,2002:int",
  default: true,
  test: /^[-+]?0[0-7]+$/,
  resolve: (digits) => parseInt(digits, 8),
};

/** kubectl also reads the other words for booleans in YAML 1.1. */
const YES_OR_NO: ScalarTag = {
  tag: "tag:yaml.org,2002:bool",
  default: true,
  test: /^(?:yes|Yes|YES|on|On|ON|no|No|NO|off|Off|OFF)$/,
  resolve: (word) => /^(yes|on)$/i.test(word),
};

/**
 * Parses the objects in a stream of YAML documents. Replaces a `List` by its items. Limits the
 * memory that a text from a web server can take: one of 1 MB could take 600 MB.
 *
 * @throws {SyntaxError} with `where` and the reason
 */
export function parseManifest(text: string, where: string): KubeObject[] {
  const composer = new Composer({
    // The check for duplicate keys takes quadratic time, and the API server does it anyway.
    uniqueKeys: false,
    merge: true,
    prettyErrors: false,
    logLevel: "error",
    customTags: (tags) => [OCTAL, YES_OR_NO, ...tags],
  });
  const objects: KubeObject[] = [];
  let index = 0;
  // Only one document is in the parser's memory at a time.
  for (const document of composer.compose(boundedTokens(text, where))) {
    index++;
    const [error] = document.errors;
    // The message of the parser quotes the text, which may contain secrets.
    if (error) throw invalid(text, where, error.pos[0]);
    const prefix = `Cannot read manifest "${where}": `;
    const value = yamlValue(document, text, prefix, { maxAliasCount: 100 });
    if (value === null || value === undefined) continue;
    for (const object of objectsOf(value, `manifest "${where}", document ${index}`)) {
      if (lengthLeft(object, MAX_OBJECT_LENGTH) < 0) {
        throw new SyntaxError(
          `Cannot read manifest "${where}": ${object.kind} ${object.metadata.name} is larger than 3 MiB`,
        );
      }
      objects.push(object);
    }
  }
  return objects;
}

/**
 * Yields the parser's tokens. Stops at the first error, because each takes more memory than its
 * text.
 */
function* boundedTokens(text: string, where: string): Generator<CST.Token, void> {
  const parser = new Parser();
  let total = 0;
  let start = 0;
  for (const lexeme of new Lexer().lex(text)) {
    const isLarge = lexeme.length > MAX_OBJECT_LENGTH;
    if (++total > MAX_TOKENS || total - start > MAX_DOCUMENT_TOKENS || isLarge) {
      throw new SyntaxError(
        `Cannot read manifest "${where}": the file contains ${
          isLarge ? "a value that is too large" : "too many values"
        }`,
      );
    }
    for (const token of parser.next(lexeme)) {
      if (token.type === "error") throw invalid(text, where, token.offset);
      if (token.type === "document") start = total;
      yield token;
    }
  }
  yield* parser.end();
}

function invalid(text: string, where: string, offset: number): SyntaxError {
  let line = 1;
  for (let at = text.indexOf("\n"); at >= 0 && at < offset; at = text.indexOf("\n", at + 1)) line++;
  return new SyntaxError(`Cannot read manifest "${where}": line ${line} is not valid YAML`);
}

function objectsOf(value: unknown, where: string): KubeObject[] {
  const { kind, items } = value as { kind?: unknown; items?: unknown };
  if (typeof kind === "string" && kind.endsWith("List") && Array.isArray(items)) {
    return items.map((item) => kubeObject(item, where));
  }
  return [kubeObject(value, where)];
}

/**
 * Subtracts the approximate length of `value` in JSON from `left`. Stops below 0: with aliases, a
 * small text can describe a value whose JSON does not fit into memory.
 */
function lengthLeft(value: unknown, left: number): number {
  if (typeof value === "string") return left - value.length;
  if (typeof value !== "object" || value === null) return left - 1;
  for (const [key, item] of Object.entries(value)) {
    left = lengthLeft(item, left - 1 - (Array.isArray(value) ? 0 : key.length));
    if (left < 0) break;
  }
  return left;
}

/** The client configuration, and changes of its contexts. */
import { Buffer } from "node:buffer";
import { isDeepStrictEqual } from "node:util";
import {
  Document,
  isAlias,
  isMap,
  isNode,
  isScalar,
  isSeq,
  type Node,
  Pair,
  parseDocument,
  YAMLMap,
} from "yaml";
import { yamlFault } from "$lib/yaml_faults/mod.ts";
import { base64 } from "$lib/text/mod.ts";

/** Access to a cluster. `ca`, `crt` and `key` are base64 of PEM, as in the file. */
export interface Context {
  readonly endpoints: readonly string[];
  readonly nodes: readonly string[];
  readonly ca?: string;
  readonly crt?: string;
  readonly key?: string;
}

/** Larger files are rejected before parsing them. */
const MAX_CHARS = 1 << 20;

/**
 * The client configuration. Immutable: editing returns a new one with the same comments and
 * unknown keys.
 */
export class Talosconfig {
  readonly #document: Document;

  private constructor(document: Document) {
    this.#document = document;
  }

  static empty(): Talosconfig {
    return Talosconfig.parse('context: ""\ncontexts: {}\n');
  }

  /**
   * Parses the YAML of a file.
   * @throws {SyntaxError} naming the invalid part
   */
  static parse(text: string): Talosconfig {
    if (text.length > MAX_CHARS) fail(`the file is larger than ${MAX_CHARS >> 20} MiB`);
    // The library's check for duplicate keys is quadratic. checkKeys() is not.
    const document: Document = parseDocument(text, { uniqueKeys: false, logLevel: "error" });
    const fault = yamlFault(document, text);
    if (fault) fail(fault);
    if (document.contents === null || isEmptyScalar(document.contents)) {
      document.contents = document.createNode({ context: "", contexts: {} });
    }
    if (!isMap(document.contents)) fail("the file is not a YAML mapping");
    const other = otherKind(document.contents);
    if (other) fail(`the file looks like ${other}`);
    const contexts = member(document, document.contents, "contexts");
    if (contexts !== undefined && !isMap(contexts) && !isEmptyScalar(contexts)) {
      fail("contexts is not a mapping");
    }
    checkKeys(document.contents);
    checkKeys(contexts);
    const config = new Talosconfig(document);
    for (const name of config.names) config.find(name);
    return config;
  }

  /** Name of the current context. Empty when none is selected. */
  get current(): string {
    return scalarText(member(this.#document, this.#document.contents, "context"), "context");
  }

  /** Names of all contexts in the order of the file. */
  get names(): string[] {
    const contexts = member(this.#document, this.#document.contents, "contexts");
    return isMap(contexts) ? contexts.items.map(({ key }) => keyText(key)) : [];
  }

  /** Returns a context, or undefined. Adds the legacy key `target` to the endpoints. */
  find(name: string): Context | undefined {
    const contexts = member(this.#document, this.#document.contents, "contexts");
    const context = member(this.#document, contexts, name);
    if (context === undefined) return undefined;
    if (!isMap(context)) return fail(`context ${JSON.stringify(name)} is not a mapping`);
    checkKeys(context);
    const at = (key: string): unknown => member(this.#document, context, key);
    const where = (key: string): string => `contexts.${name}.${key}`;
    const credential = (key: "ca" | "crt" | "key"): { [key: string]: string } => {
      const text = scalarText(at(key), where(key));
      return text === "" ? {} : { [key]: text };
    };
    const target = scalarText(at("target"), where("target"));
    return {
      endpoints: [...texts(this.#document, at("endpoints"), where("endpoints"))]
        .concat(target === "" ? [] : [target]),
      nodes: texts(this.#document, at("nodes"), where("nodes")),
      ...credential("ca"),
      ...credential("crt"),
      ...credential("key"),
    };
  }

  /**
   * Returns the named or the current context.
   * @throws {Error} if it does not exist
   */
  select(name?: string): Context {
    const found = this.find(name || this.current);
    if (found) return found;
    throw new Error(
      name
        ? `the talosconfig has no context ${JSON.stringify(name)}`
        : `the current context ${JSON.stringify(this.current)} does not exist`,
    );
  }

  /** Returns a copy changed by `change`. The root is always a mapping. */
  edit(change: (root: YAMLMap, document: Document) => void): Talosconfig {
    const copy = this.#document.clone();
    if (isMap(copy.contents)) change(copy.contents, copy);
    return new Talosconfig(copy);
  }

  /** Returns the YAML. Long base64 values stay on one line. */
  toString(): string {
    return this.#document.toString({ lineWidth: 0 });
  }
}

/** Returns the text of a key: `123:` is "123". */
function keyText(key: unknown): string {
  return isScalar(key) ? scalarText(key, "a key") : String(key);
}

/**
 * Returns the value of `key` with aliases resolved. Undefined when `map` is not a mapping or does
 * not contain it.
 */
function member(document: Document, map: unknown, key: string): unknown {
  if (!isMap(map)) return undefined;
  const value = map.items.find((pair) => keyText(pair.key) === key)?.value ?? undefined;
  return isAlias(value) ? value.resolve(document) : value;
}

/** Guesses the kind of file from its keys. Returns undefined if it may be a talosconfig. */
function otherKind({ items }: YAMLMap): string | undefined {
  const keys = items.map(({ key }) => keyText(key));
  if (keys.includes("current-context")) return "a kubeconfig";
  if (keys.length === 0 || keys.includes("context") || keys.includes("contexts")) return undefined;
  return keys.includes("machine") ? "a machine configuration" : "another kind of YAML file";
}

function checkKeys(map: unknown): void {
  const seen = new Set<string>();
  for (const { key } of isMap(map) ? map.items : []) {
    const text = keyText(key);
    if (seen.has(text)) fail(`duplicate key ${JSON.stringify(text)}`);
    seen.add(text);
  }
}

function texts(document: Document, node: unknown, where: string): string[] {
  if (node === undefined || isEmptyScalar(node)) return [];
  if (!isSeq(node)) return fail(`${where} is not a list`);
  return node.items.map((item) =>
    scalarText(isAlias(item) ? item.resolve(document) : item, `an entry in ${where}`)
  );
}

function scalarText(node: unknown, where: string): string {
  if (node === undefined || isEmptyScalar(node)) return "";
  if (!isScalar(node)) return fail(`${where} is not a string`);
  return typeof node.value === "string" ? node.value : node.source ?? String(node.value);
}

function isEmptyScalar(node: unknown): boolean {
  return node === null || (isScalar(node) && node.value === null);
}

function fail(state: string): never {
  throw new SyntaxError(`Cannot read talosconfig: ${state}`);
}

/** The CA and the client certificate in PEM. */
export interface Credentials {
  readonly ca: string;
  readonly crt: string;
  readonly key: string;
}

/**
 * Decodes the PEM texts in a context. `name` is for errors.
 * @throws {Error} naming a part that is missing or not PEM
 */
export function credentials(name: string, context: Context): Credentials {
  const part = (key: "ca" | "crt" | "key"): string => {
    const encoded = context[key];
    if (!encoded) throw new Error(`Cannot use context "${name}": its "${key}" field is missing`);
    const pem = Buffer.from(encoded, "base64").toString("utf8");
    if (!pem.includes("-----BEGIN ")) {
      throw new Error(`Cannot use context "${name}": its "${key}" field is not base64-encoded PEM`);
    }
    return pem;
  };
  return { ca: part("ca"), crt: part("crt"), key: part("key") };
}

/** Returns a context with these PEM texts. */
export function contextOf(
  pem: Credentials,
  targets: { endpoints?: readonly string[]; nodes?: readonly string[] } = {},
): Context {
  return {
    endpoints: targets.endpoints ?? [],
    nodes: targets.nodes ?? [],
    ca: base64(pem.ca),
    crt: base64(pem.crt),
    key: base64(pem.key),
  };
}

/** Adds or replaces a context and makes it current. */
export function addContext(config: Talosconfig, name: string, context: Context): Talosconfig {
  return config.edit((root, document) => {
    const { endpoints, nodes, ca, crt, key } = context;
    const value = { endpoints, ...(nodes.length ? { nodes } : {}), ca, crt, key };
    put(contextsOf(root, document), name, document.createNode(value, { keepUndefined: false }));
    put(root, "context", document.createNode(name));
  });
}

/**
 * Makes a context current.
 * @throws {Error} when it does not exist
 */
export function useContext(config: Talosconfig, name: string): Talosconfig {
  config.select(name);
  return config.edit((root, document) => put(root, "context", document.createNode(name)));
}

/**
 * Removes a context. If that leaves no current context, the first of the others becomes current.
 */
export function withoutContext(config: Talosconfig, name: string): Talosconfig {
  const left = config.edit((root, document) => {
    drop(contextsOf(root, document), name);
    if (config.current === name) put(root, "context", document.createNode(""));
  });
  const [first] = left.names;
  return left.current === "" && first !== undefined ? useContext(left, first) : left;
}

/** Replaces the endpoints of the current context. */
export function setEndpoints(config: Talosconfig, endpoints: readonly string[]): Talosconfig {
  return editCurrent(config, (context, document) => {
    put(context, "endpoints", document.createNode(endpoints));
    // The legacy key would add another endpoint.
    drop(context, "target");
  });
}

/** Replaces the nodes of the current context. Removes the key when there are none. */
export function setNodes(config: Talosconfig, nodes: readonly string[]): Talosconfig {
  return editCurrent(config, (context, document) => {
    if (nodes.length) put(context, "nodes", document.createNode(nodes));
    else drop(context, "nodes");
  });
}

/** A context that was renamed because its name already existed. */
export interface Rename {
  readonly from: string;
  readonly to: string;
}

/**
 * Adds the contexts of `added` to `base`. Appends an index to existing names (`foo-1`) unless
 * `overwrite` is set. Uses the same index again if an earlier merge has added the same context. The
 * current context of `added` becomes current.
 */
export function mergeTalosconfig(
  base: Talosconfig,
  added: Talosconfig,
  options: { overwrite?: boolean } = {},
): { config: Talosconfig; renames: Rename[] } {
  const names = new Map<string, string>();
  const used = new Set<string>();
  const isFree = (to: string, from: string) =>
    !used.has(to) &&
    (base.find(to) === undefined || (to !== from && isSame(base, to, added, from)));
  for (const name of added.names) {
    let to = name;
    for (let i = 1; !options.overwrite && !isFree(to, name); i++) to = `${name}-${i}`;
    used.add(to);
    names.set(name, to);
  }
  const config = base.edit((root, document) => {
    const contexts = contextsOf(root, document);
    for (const [from, to] of names) put(contexts, to, contextNode(added, from));
    const current = names.get(added.current);
    if (current !== undefined) put(root, "context", document.createNode(current));
  });
  const renames = [...names].map(([from, to]) => ({ from, to })).filter(({ from, to }) =>
    from !== to
  );
  return { config, renames };
}

/** Compares all keys of two contexts, also unknown ones. */
function isSame(base: Talosconfig, name: string, added: Talosconfig, other: string): boolean {
  const valueOf = (config: Talosconfig, name: string): unknown =>
    contextNode(config, name).toJS(new Document());
  return isDeepStrictEqual(valueOf(base, name), valueOf(added, other));
}

/** Returns the node of a context with its comments but without anchors. */
function contextNode(config: Talosconfig, name: string): Node {
  let copy: Node | undefined;
  config.edit((root, document) => {
    const node = member(document, member(document, root, "contexts"), name);
    copy = standalone(document, node, `context "${name}"`);
  });
  if (!copy) throw new TypeError(`Cannot merge context "${name}": it is empty`);
  return copy;
}

function editCurrent(
  config: Talosconfig,
  change: (context: YAMLMap, document: Document) => void,
): Talosconfig {
  config.select();
  return config.edit((root, document) => {
    const context = member(document, contextsOf(root, document), config.current);
    if (isMap(context)) change(context, document);
  });
}

/** Returns the mapping of contexts in block style. Creates it if necessary. */
function contextsOf(root: YAMLMap, document: Document): YAMLMap {
  const found = member(document, root, "contexts");
  const contexts = isMap(found) ? found : new YAMLMap();
  if (contexts !== found) put(root, "contexts", contexts);
  contexts.flow = false;
  return contexts;
}

function put(map: YAMLMap, key: string, value: Node): void {
  const pair = map.items.find((item) => keyText(item.key) === key);
  if (!pair) map.set(key, value);
  else {
    if (isNode(pair.value) && !isAlias(pair.value)) {
      value.comment ??= pair.value.comment ?? null;
      value.commentBefore ??= pair.value.commentBefore ?? null;
    }
    pair.value = value;
  }
}

function drop(map: YAMLMap, key: string): void {
  const index = map.items.findIndex((item) => keyText(item.key) === key);
  if (index >= 0) map.items.splice(index, 1);
}

/** Maximum number of aliases in a node, to stop files that expand to an excessive size. */
const MAX_ALIASES = 100;

/**
 * Copies `root` and replaces aliases by their values, so that it can be moved to another
 * document. It does not change `document`, which would resolve its aliases incorrectly
 * afterwards.
 * @throws {RangeError} when there are too many or recursive aliases
 */
export function standalone(document: Document, root: unknown, what: string): Node | undefined {
  let aliases = 0;
  const copy = (node: unknown): unknown => {
    if (isAlias(node)) {
      if (++aliases > MAX_ALIASES) {
        throw new RangeError(`Cannot merge ${what}: it uses more than ${MAX_ALIASES} YAML aliases`);
      }
      return copy(node.resolve(document));
    }
    if (!isNode(node)) return node;
    const clone = node.clone() as Node;
    if (!isAlias(clone)) delete clone.anchor;
    if (isMap(node) && isMap(clone)) {
      clone.items = node.items.map(({ key, value }) => new Pair(copy(key), copy(value)));
    } else if (isSeq(node) && isSeq(clone)) clone.items = node.items.map(copy);
    return clone;
  };
  const made = copy(root);
  return isNode(made) ? made : undefined;
}

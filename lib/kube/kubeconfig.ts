/**
 * Reads and merges kubeconfig files.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { accessOf, mergeKubeconfig } from "$lib/kube/kubeconfig.ts";
 *
 * const added = "kind: Config\nclusters: [{name: c, cluster: {server: https://c:6443}}]\n";
 * const merged = mergeKubeconfig("", added, {
 *   onConflict: () => Promise.resolve("rename"),
 * });
 * assert((await merged).text.includes("https://c:6443"));
 * assert(typeof accessOf === "function");
 * ```
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { type Document, isMap, isSeq, parseDocument, stringify, type YAMLMap, YAMLSeq } from "yaml";
import { yamlFault } from "$lib/yaml_faults/mod.ts";

/** The named parts of a kubeconfig, as called in messages. */
export type Component = "cluster" | "auth info" | "context";

/** How to handle an entry of another cluster that has the same name. */
export type NameConflictAction = "overwrite" | "rename";

/** An entry that was renamed because its name already existed. */
export interface Rename {
  readonly component: Component;
  readonly from: string;
  readonly to: string;
}

export interface MergeOptions {
  readonly onConflict: (component: Component, name: string) => Promise<NameConflictAction>;
  /** New name of the merged context. Empty: keep its name. */
  readonly contextName?: string;
}

/**
 * The lists of a kubeconfig. An entry has its values under `key`, and a node may set only `fields`.
 */
const LISTS = {
  clusters: { key: "cluster", fields: ["server", "certificate-authority-data"] },
  users: { key: "user", fields: ["client-certificate-data", "client-key-data"] },
  contexts: { key: "context", fields: ["cluster", "namespace", "user"] },
} as const;

/** An entry of a list, such as a user with its certificate. */
interface NamedEntry {
  readonly name: string;
  readonly values: Readonly<Record<string, string>>;
}

/** The content of a kubeconfig from a node. */
type NodeKubeconfig = { readonly [K in keyof typeof LISTS]: readonly NamedEntry[] } & {
  readonly current: string;
};

/**
 * Returns the kubeconfig that a node sent, with only the fields that `kubectl` needs to access the
 * cluster. Refuses others, because they can make it run commands, read files or use a proxy.
 * @throws {Error} naming a refused field
 */
export function checkedKubeconfig(text: string): string {
  const { current, ...lists } = readNodeKubeconfig(text);
  const entries = (list: keyof typeof LISTS) =>
    lists[list].map(({ name, values }) => ({ name, [LISTS[list].key]: values }));
  const file = {
    apiVersion: "v1",
    kind: "Config",
    clusters: entries("clusters"),
    users: entries("users"),
    contexts: entries("contexts"),
    "current-context": current,
  };
  return stringify(file, { lineWidth: 0 });
}

function readNodeKubeconfig(text: string): NodeKubeconfig {
  const file = parseKubeconfig(text).toJS() as unknown;
  const top = fieldsOf("it", file, [...Object.keys(LISTS), ...TOP_FIELDS]);
  const entries = (list: keyof typeof LISTS): NamedEntry[] => {
    const items = top[list] ?? [];
    if (!Array.isArray(items)) throw refusal(`"${list}" is not a list`);
    const { key, fields } = LISTS[list];
    return items.map((item: unknown, index) => {
      const where = `${list}[${index}]`;
      const entry = fieldsOf(where, item, ["name", key]);
      const values = Object.entries(fieldsOf(`${where}.${key}`, entry[key], fields));
      return {
        name: plainText(`${where}.name`, entry.name),
        values: Object.fromEntries(
          values.map(([field, value]) => [field, plainText(`${where}.${key}.${field}`, value)]),
        ),
      };
    });
  };
  const clusters = entries("clusters");
  for (const { values: { server = "" } } of clusters) {
    if (!server.startsWith("https://")) throw refusal(`"${server}" is not an https URL`);
  }
  const users = entries("users");
  const contexts = entries("contexts");
  for (const { values: { cluster, user } } of contexts) {
    // Otherwise kubectl would send the token of another cluster's user to the server of this one.
    for (const [list, name] of [[clusters, cluster], [users, user]] as const) {
      if (name === undefined || list.some((entry) => entry.name === name)) continue;
      throw refusal(`a context refers to "${name}", which the node did not send`);
    }
  }
  return {
    clusters,
    users,
    contexts,
    current: plainText("current-context", top["current-context"] ?? ""),
  };
}

/** Further fields that the file may have. Only the current context is used. */
const TOP_FIELDS = ["apiVersion", "kind", "current-context", "preferences"];

/** Returns the fields of a mapping. @throws {Error} if it has others than `known` */
function fieldsOf(where: string, value: unknown, known: readonly string[]): Plain {
  if (value === undefined || value === null) return {};
  if (typeof value !== "object" || Array.isArray(value)) throw refusal(`${where} is not a mapping`);
  const other = Object.keys(value).find((field) => !known.includes(field));
  if (other !== undefined) {
    throw refusal(`${where} has the field ${JSON.stringify(other)}, which a node must not set`);
  }
  return value as Plain;
}

/** @throws {Error} unless `value` is a string without control characters */
function plainText(where: string, value: unknown): string {
  if (typeof value === "string" && !/\p{Cc}/u.test(value)) return value;
  throw refusal(`${where} is not plain text`);
}

function refusal(cause: string): Error {
  return new Error(`Cannot use the node's kubeconfig: ${cause}`);
}

/**
 * Merges the kubeconfig `added` of a node into `base` and selects its current context. Updates the
 * entries of the same cluster, which has the same server and CA. Keeps order and comments of
 * `base`.
 * @throws {SyntaxError} when one of them is not a kubeconfig
 * @throws {Error} when `added` has fields that a node must not set
 */
export async function mergeKubeconfig(
  base: string,
  added: string,
  options: MergeOptions,
): Promise<{ text: string; renames: Rename[]; context: string }> {
  const into = parseKubeconfig(base.trim() === "" ? "apiVersion: v1\nkind: Config\n" : base);
  const merge = new Merge(into, readNodeKubeconfig(added), options);
  await merge.clusters();
  await merge.users();
  const context = await merge.contexts();
  if (context !== "") into.set("current-context", context);
  return { text: into.toString({ lineWidth: 0 }), renames: merge.renames, context };
}

/**
 * Adds the entries of a node's kubeconfig to a document: clusters first, then users, then contexts.
 */
class Merge {
  readonly renames: Rename[] = [];
  readonly #clusterItems: YAMLMap[];
  readonly #userItems: YAMLMap[];
  readonly #contextItems: YAMLMap[];
  /** Maps the names in the node's file to their names in the document. */
  readonly #clusterNames = new Map<string, string>();
  readonly #userNames = new Map<string, string>();
  /** The clusters that the document had already. */
  readonly #knownClusters = new Set<string>();

  constructor(
    readonly into: Document,
    readonly file: NodeKubeconfig,
    readonly options: MergeOptions,
  ) {
    this.#clusterItems = entriesOf(into, "clusters").items;
    this.#userItems = entriesOf(into, "users").items;
    this.#contextItems = entriesOf(into, "contexts").items;
  }

  async clusters(): Promise<void> {
    const items = this.#clusterItems;
    for (const { name, values } of this.file.clusters) {
      const same = items.filter((item) => isSameCluster(item, values)).map(nameOf);
      const known = same.includes(name) ? name : same[0];
      const to = known ?? await this.#nameFor("cluster", items, name);
      if (known === undefined) put(this.into, items, { name: to, cluster: values });
      else this.#knownClusters.add(to);
      this.#clusterNames.set(name, to);
    }
  }

  async users(): Promise<void> {
    const items = this.#userItems;
    for (const { name, values } of this.file.users) {
      const context = this.file.contexts.find((one) => one.values.user === name);
      const cluster = this.#clusterNames.get(context?.values.cluster ?? "") ?? "";
      const same = this.#contextsOf(cluster)
        .map((item) => String(valueIn(item, "context", "user")))
        .filter((user) => isNumbered(user, name));
      const known = same.includes(name) ? name : same[0];
      const to = known ?? await this.#nameFor("auth info", items, name);
      put(this.into, items, { name: to, user: values });
      this.#userNames.set(name, to);
    }
  }

  /** Returns the name of the current context of the node's file, or an empty string. */
  async contexts(): Promise<string> {
    const { contextName = "" } = this.options;
    const items = this.#contextItems;
    let current = "";
    for (const { name, values } of this.file.contexts) {
      const { cluster = "", user = "" } = values;
      const context = {
        ...values,
        cluster: this.#clusterNames.get(cluster) ?? cluster,
        user: this.#userNames.get(user) ?? user,
      };
      const wanted = contextName || name;
      const same = this.#contextsOf(context.cluster)
        .filter((item) => valueIn(item, "context", "user") === context.user).map(nameOf);
      const known = same.includes(wanted) ? wanted : contextName === "" ? same[0] : undefined;
      const to = known ?? await this.#nameFor("context", items, wanted);
      // An existing context of the same user stays as it is, with the namespace that was chosen.
      if (known === undefined) put(this.into, items, { name: to, context });
      if (name === this.file.current) current = to;
    }
    return current;
  }

  /**
   * Returns the existing contexts of a cluster, or none if the document did not contain the
   * cluster.
   */
  #contextsOf(cluster: string): YAMLMap[] {
    if (!this.#knownClusters.has(cluster)) return [];
    return this.#contextItems.filter((item) => valueIn(item, "context", "cluster") === cluster);
  }

  /** Returns the name for a new entry. Asks if another cluster has an entry of that name. */
  async #nameFor(component: Component, items: readonly YAMLMap[], name: string): Promise<string> {
    if (!items.some((item) => nameOf(item) === name)) return name;
    if (await this.options.onConflict(component, name) === "overwrite") return name;
    const to = freeName(items, name);
    this.renames.push({ component, from: name, to });
    return to;
  }
}

/** Returns whether an entry has the server and the CA of `cluster`. */
function isSameCluster(item: YAMLMap, cluster: NamedEntry["values"]): boolean {
  return LISTS.clusters.fields.every((field) => valueIn(item, "cluster", field) === cluster[field]);
}

function valueIn(item: unknown, ...path: readonly string[]): unknown {
  return isMap(item) ? item.getIn(path) : undefined;
}

/** Returns whether `name` is `original` or one of the names that freeName() derives from it. */
function isNumbered(name: string, original: string): boolean {
  return name === original ||
    (name.startsWith(`${original}-`) && /^\d+$/.test(name.slice(original.length + 1)));
}

function freeName(items: readonly YAMLMap[], name: string): string {
  const taken = new Set(items.map(nameOf));
  for (let index = 1;; index++) if (!taken.has(`${name}-${index}`)) return `${name}-${index}`;
}

/** Replaces the entry with the same name, or appends it. */
function put(document: Document, items: YAMLMap[], entry: Plain): void {
  const node = document.createNode(entry) as unknown as YAMLMap;
  const index = items.findIndex((item) => nameOf(item) === entry.name);
  if (index >= 0) items[index] = node;
  else items.push(node);
}

/** Removes a context, and its cluster and user unless other contexts use them. */
export function withoutContext(kubeconfig: string, name: string): string {
  const document = parseKubeconfig(kubeconfig);
  const contexts = entriesOf(document, "contexts").items;
  const gone = contexts.find((item) => nameOf(item) === name);
  if (!gone) return kubeconfig;
  const left = contexts.filter((item) => item !== gone);
  setEntries(document, "contexts", left);
  for (const [key, field] of [["clusters", "cluster"], ["users", "user"]] as const) {
    const referred = gone.getIn(["context", field]);
    if (left.some((item) => isMap(item) && item.getIn(["context", field]) === referred)) continue;
    const kept = entriesOf(document, key).items.filter((item) => nameOf(item) !== referred);
    setEntries(document, key, kept);
  }
  if (document.get("current-context") === name) document.set("current-context", "");
  return document.toString({ lineWidth: 0 });
}

function setEntries(document: Document, key: string, items: YAMLMap[]): void {
  entriesOf(document, key).items = items;
}

/** URL, CA and client certificate for a Kubernetes API, in PEM. */
export interface KubeAccess {
  readonly url: string;
  readonly ca: string;
  readonly client: { readonly crt: string; readonly key: string };
}

/**
 * Returns the access of the current context. The certificates must be in the file itself.
 * @throws {Error} naming a missing part
 */
export function accessOf(kubeconfig: string): KubeAccess {
  const file = parseKubeconfig(kubeconfig).toJS() as Plain;
  const current = text(file["current-context"], "current-context");
  const context = named(file, "contexts", current, "context");
  const cluster = named(file, "clusters", text(context.cluster, "cluster"), "cluster");
  const user = named(file, "users", text(context.user, "user"), "user");
  return {
    url: text(cluster.server, "server"),
    ca: pem(cluster, "certificate-authority-data"),
    client: { crt: pem(user, "client-certificate-data"), key: pem(user, "client-key-data") },
  };
}

function named(file: Plain, list: string, name: string, key: string): Plain {
  const entries = Array.isArray(file[list]) ? file[list] as Plain[] : [];
  const found = entries.find((entry) => entry?.name === name)?.[key];
  if (typeof found === "object" && found !== null) return found as Plain;
  throw new Error(`Cannot use kubeconfig: ${key} "${name}" was not found`);
}

function text(value: unknown, what: string): string {
  if (typeof value === "string" && value !== "") return value;
  throw new Error(`Cannot use kubeconfig: it has no ${what}`);
}

function pem(from: Plain, key: string): string {
  const plain = Buffer.from(text(from[key], key), "base64").toString("utf8");
  if (plain.includes("-----BEGIN ")) return plain;
  throw new Error(`Cannot use kubeconfig: its ${key} is not base64-encoded PEM`);
}

/** Replaces the URL of all clusters in a kubeconfig. */
export function withServer(kubeconfig: string, url: string): string {
  const document = parseKubeconfig(kubeconfig);
  for (const entry of entriesOf(document, "clusters").items) {
    const cluster: unknown = entry.get("cluster");
    if (isMap(cluster)) cluster.set("server", url);
  }
  return document.toString({ lineWidth: 0 });
}

/** A mapping of plain values. */
export type Plain = Readonly<Record<string, unknown>>;

/**
 * Parses a kubeconfig and keeps its comments.
 * @throws {SyntaxError} when it is invalid
 */
/**
 * Returns the name of a context whose cluster has a CA certificate in `ca`, in PEM format. Prefers
 * the current context. @throws {SyntaxError} if the text is not a kubeconfig
 */
export function contextWithCa(kubeconfig: string, ca: string): string | undefined {
  const file = parseKubeconfig(kubeconfig).toJS() as UserKubeconfig | null;
  const wanted = certificatesIn(ca);
  const clusters = (file?.clusters ?? []).filter(({ cluster }) => {
    const trusted = Buffer.from(cluster?.["certificate-authority-data"] ?? "", "base64");
    return certificatesIn(trusted.toString()).some((one) => wanted.includes(one));
  });
  const names = (file?.contexts ?? [])
    .filter(({ context }) => clusters.some(({ name }) => name === context?.cluster))
    .map(({ name }) => String(name));
  return names.find((name) => name === file?.["current-context"]) ?? names[0];
}

/** The fields of a user's kubeconfig that tell which cluster a context belongs to. */
interface UserKubeconfig {
  readonly "current-context"?: string;
  readonly clusters?: readonly { name: string; cluster?: Record<string, string> }[];
  readonly contexts?: readonly { name: string; context?: Record<string, string> }[];
}

/** Returns the base64 text of each certificate in a PEM bundle. */
function certificatesIn(bundle: string): string[] {
  return bundle.replace(/\s/g, "").match(/(?<=-BEGINCERTIFICATE-----)[^-]+/g) ?? [];
}

function parseKubeconfig(text: string): Document {
  const document = parseDocument(text, { uniqueKeys: false, logLevel: "error" });
  const fault = yamlFault(document, text);
  if (fault) throw new SyntaxError(`Cannot read kubeconfig: ${fault}`);
  if (document.contents !== null && !isMap(document.contents)) {
    throw new SyntaxError("Cannot read kubeconfig: it is not a mapping");
  }
  return document;
}

/**
 * Returns the list of named entries `key`. Creates it in block style when it is absent or empty.
 */
function entriesOf(document: Document, key: string): YAMLSeq<YAMLMap> {
  const found = document.get(key);
  if (isSeq(found) && found.items.length > 0) return found as YAMLSeq<YAMLMap>;
  const made = new YAMLSeq<YAMLMap>();
  document.set(key, made);
  return made;
}

/** Returns the name of an entry, or an empty string. */
export function nameOf(entry: unknown): string {
  const name = isMap(entry) ? entry.get("name") : undefined;
  return typeof name === "string" ? name : "";
}

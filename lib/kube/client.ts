/** Calls to the Kubernetes API. */
import {
  type CallOptions,
  HttpError,
  readStart,
  SecureHttp,
  type SecureTarget,
  UnreachableError,
} from "$lib/http/mod.ts";
import { ByteBuffer, chunksOf } from "./bytes.ts";
import { ObjectTooLargeError } from "./limits.ts";
import {
  type KubeList,
  type ListOptions,
  ListTooLargeError,
  parse,
  type ParseOptions,
  readList,
} from "./lists.ts";
import {
  describeObject,
  groupPath,
  hasReason,
  KubeError,
  type KubeObject,
  type ObjectLocation,
  objectPath,
  query,
  type ResourceType,
  withKubeErrors,
} from "./objects.ts";
import type { Metadata } from "./types.ts";
import { type KubeEvent, watchObjects, type WatchOptions } from "./watch.ts";

/** Selects a part of a list. */
interface KubePage {
  readonly limit: string;
  readonly continue?: string;
}

/** Number of objects per page, to limit the size of a response. */
const PAGE = "250";
/** A page with more JSON, or whose objects take more memory, is requested again with fewer. */
const PAGE_LIMITS = { maxBytes: 8 * 1024 * 1024, maxMemory: 4 * 1024 * 1024 } as const;
/** The token for the next page contains the name of an object, and has to fit into a URL. */
const MAX_TOKEN_LENGTH = 4_096;

/**
 * Yields the pages of a list, which `read` requests. If the list's version expires, the remaining
 * pages have newer objects. They keep the first page's version, so that a watch misses no change.
 */
export async function* pages<L extends Pick<KubeList<unknown>, "metadata">>(
  read: (page: KubePage) => Promise<L>,
): AsyncGenerator<L, void> {
  const readNext = (token: string) => read({ limit: PAGE, continue: token });
  let page = await read({ limit: PAGE });
  const { resourceVersion } = page.metadata;
  yield page;
  while (page.metadata.continue) {
    page = await readNext(page.metadata.continue).catch((error) => readNext(renewedToken(error)));
    yield { ...page, metadata: { ...page.metadata, resourceVersion } };
  }
}

/** Returns the token that the API server offers for an expired one. @throws any other error */
function renewedToken(error: unknown): string {
  const response = hasReason(error, "Expired") ? (error as KubeError).cause : undefined;
  const token = response instanceof HttpError && JSON.parse(response.body).metadata?.continue;
  if (!token) throw error;
  return token;
}

/** Yields the objects of a type. Only one page is in memory at a time. */
export async function* eachObject<T>(
  kube: Pick<KubeClient, "list">,
  type: ResourceType,
  select: Parameters<KubeClient["list"]>[1] = {},
  call: KubeCall = {},
): AsyncGenerator<T, void> {
  for await (const page of pages((part) => kube.list<T>(type, { ...select, ...part }, call))) {
    yield* page.items;
  }
}

/**
 * A column or a row of a table. See
 * https://kubernetes.io/docs/reference/using-api/api-concepts/#receiving-resources-as-tables.
 */
interface TablePart {
  readonly name?: string;
  readonly cells?: readonly unknown[];
}

export type PatchKind = "merge" | "strategic" | "json";

const PATCH_TYPES: Readonly<Record<PatchKind, string>> = {
  merge: "application/merge-patch+json",
  strategic: "application/strategic-merge-patch+json",
  json: "application/json-patch+json",
};

const JSON_TYPE = { "content-type": "application/json" };

/** The limit is long, because the TLS handshake of a busy API server alone can take ten seconds. */
const TIMEOUT_MS = 30_000;

/** Options of every call. Default timeout: 30 s. */
export interface KubeCall
  extends Pick<CallOptions, "signal" | "timeoutMs" | "attempts">, ParseOptions {}

/** Options for listing objects. */
export type ListCall<T> = KubeCall & Pick<ListOptions<T>, "onObject">;

/**
 * A client for one API server. Throws a KubeError when the server rejects a request, and an
 * UnreachableError when it does not respond. The objects that it returns are truncated to the
 * limits in `limits.ts`.
 */
export class KubeClient implements Disposable {
  readonly #http: SecureHttp;
  readonly #discovery: Discovery;

  constructor(target: SecureTarget) {
    this.#http = new SecureHttp(target, TIMEOUT_MS);
    this.#discovery = new Discovery(this.#http);
  }

  /** Resolves when the API server is ready. */
  async ready(call: KubeCall = {}): Promise<void> {
    await withKubeErrors("use the API server", () => this.#http.text("GET", "/readyz", call));
  }

  /** Returns the version of the API server, such as `v1.37.3`. */
  async version(call: KubeCall = {}): Promise<string> {
    const read = () => this.#object<{ readonly gitVersion: string }>("GET", "/version", call);
    return (await withKubeErrors("read the API server's version", read)).gitVersion;
  }

  /** Returns the labels of each series of one of the API server's metrics. */
  async metric(name: string, call: KubeCall = {}): Promise<Record<string, string>[]> {
    const series: Record<string, string>[] = [];
    await withKubeErrors("read the API server's metrics", async () => {
      const lines = this.#http.lines("GET", "/metrics", { ...call, idleMs: TIMEOUT_MS });
      for await (const line of lines) {
        if (!line.startsWith(`${name}{`)) continue;
        const labels = line.matchAll(/(\w+)="([^"]*)"/g).map(([, key, value]) => [key, value]);
        series.push(Object.fromEntries(labels));
      }
    });
    return series;
  }

  /** Returns the types of an API version, or none if the server does not have it. */
  async types(apiVersion: string, { signal }: KubeCall = {}): Promise<ResourceType[]> {
    return [...(await this.#discovery.load(apiVersion, signal)).values()];
  }

  /** Returns the type of a kind, or undefined if the server does not have it. */
  typeOf(
    apiVersion: string,
    kind: string,
    { signal }: KubeCall = {},
  ): Promise<ResourceType | undefined> {
    return this.#discovery.find(apiVersion, kind, signal);
  }

  async find<T = KubeObject>(
    type: ResourceType,
    place: ObjectLocation,
    call: KubeCall = {},
  ): Promise<T | undefined> {
    const path = objectPath(type, place);
    try {
      return await withKubeErrors(`read ${path}`, () => this.#object<T>("GET", path, call));
    } catch (error) {
      if (hasReason(error, "NotFound")) return undefined;
      throw error;
    }
  }

  /** Returns the start of a subresource that is not JSON, such as the answer of a proxy. */
  async text(type: ResourceType, place: ObjectLocation, call: KubeCall = {}): Promise<string> {
    const path = objectPath(type, place);
    return await withKubeErrors(
      `read ${path}`,
      () => this.#http.read("GET", path, call, readStart),
    );
  }

  /**
   * Returns the objects of a type in a namespace. Default: in all namespaces. A page of large
   * objects has fewer than `limit`.
   */
  async list<T = KubeObject>(
    type: ResourceType,
    select: {
      namespace?: string;
      labelSelector?: string;
      fieldSelector?: string;
      limit?: string;
      continue?: string;
      resourceVersion?: string;
      resourceVersionMatch?: "Exact";
    } = {},
    call: ListCall<T> = {},
  ): Promise<KubeList<T>> {
    const { namespace, ...selectors } = select;
    const path = objectPath(type, namespace === undefined ? {} : { namespace });
    return await this.#list(path, selectors, call);
  }

  /** Returns only the metadata of the objects of a type in a namespace. */
  async listMetadata(
    type: ResourceType,
    { namespace, ...page }: KubePage & { readonly namespace: string },
    call: KubeCall = {},
  ): Promise<KubeList<{ readonly metadata: Metadata }>> {
    const accept = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    const path = objectPath(type, { namespace });
    return await this.#list(path, { ...page }, { ...call, headers: { accept } });
  }

  /**
   * Returns the columns that `kubectl get` shows, by their names. They are small even if the
   * objects are large.
   */
  async table(
    type: ResourceType,
    page: KubePage,
    call: KubeCall = {},
  ): Promise<KubeList<Readonly<Record<string, unknown>>>> {
    const { items: parts, metadata } = await this.#list<TablePart>(
      objectPath(type, {}),
      { includeObject: "None", ...page },
      { ...call, headers: { accept: "application/json;as=Table;v=v1;g=meta.k8s.io" } },
    );
    const columns = parts.flatMap(({ name }) => name ?? []);
    const rows = parts.map(({ cells }) => cells).filter((cells) => cells !== undefined);
    const items = rows.map((cells) =>
      Object.fromEntries(columns.map((column, index) => [column, cells[index]]))
    );
    return { items, metadata };
  }

  /**
   * Yields the existing objects, then each change until `signal` is aborted. The API server may
   * end the watch earlier.
   */
  watch(type: ResourceType, options: WatchOptions): AsyncGenerator<KubeEvent, void> {
    return watchObjects(this.#http, type, options);
  }

  /**
   * Applies an object on the server side. Without `force`, changing a field of another manager
   * throws `Conflict`.
   *
   * @throws {Error} when the API server does not know the kind yet
   */
  async apply(
    object: KubeObject,
    options: { manager: string; force?: boolean; dryRun?: boolean } & KubeCall,
  ): Promise<KubeObject> {
    const { apiVersion, kind, metadata } = object;
    const { manager, force, dryRun, ...call } = options;
    const type = await this.#discovery.find(apiVersion, kind, call.signal);
    const what = `apply ${describeObject(object)}`;
    if (!type) {
      throw new Error(
        `Cannot ${what}: the API server does not recognize kind "${kind}" in "${apiVersion}"`,
      );
    }
    const { name, namespace } = metadata;
    const path = objectPath(type, namespace === undefined ? { name } : { name, namespace });
    const parameters = query({
      fieldManager: manager,
      force: force ? "true" : undefined,
      dryRun: dryRun ? "All" : undefined,
    });
    return await withKubeErrors(
      what,
      () =>
        this.#object<KubeObject>("PATCH", path + parameters, {
          ...call,
          headers: { "content-type": "application/apply-patch+yaml" },
          body: JSON.stringify(object),
        }),
    );
  }

  /** Creates an object, or triggers an action such as `pods/<name>/eviction`. */
  async create<T = KubeObject>(
    type: ResourceType,
    place: ObjectLocation,
    object: unknown,
    { dryRun, ...call }: { dryRun?: boolean } & KubeCall = {},
  ): Promise<T> {
    const path = objectPath(type, place) + query({ dryRun: dryRun ? "All" : undefined });
    const body = JSON.stringify(object);
    return await withKubeErrors(
      `create an object in ${path}`,
      () => this.#object<T>("POST", path, { ...call, headers: JSON_TYPE, body }),
    );
  }

  /** Changes some fields of an object. */
  async patch<T = KubeObject>(
    type: ResourceType,
    place: ObjectLocation,
    patch: unknown,
    { kind = "merge", manager, ...call }: { kind?: PatchKind; manager?: string } & KubeCall = {},
  ): Promise<T> {
    const path = objectPath(type, place);
    return await withKubeErrors(
      `patch ${path}`,
      () =>
        this.#object<T>("PATCH", path + query({ fieldManager: manager }), {
          ...call,
          headers: { "content-type": PATCH_TYPES[kind] },
          body: JSON.stringify(patch),
        }),
    );
  }

  /** Deletes an object if it exists. Throws `Conflict` if it has another UID than `uid`. */
  async delete(
    type: ResourceType,
    place: ObjectLocation,
    options: { propagationPolicy?: "Background"; uid?: string | undefined } & KubeCall = {},
  ): Promise<void> {
    const { propagationPolicy, uid, ...call } = options;
    const path = objectPath(type, place);
    const body = JSON.stringify({ propagationPolicy, preconditions: uid && { uid } });
    const request = propagationPolicy || uid ? { ...call, headers: JSON_TYPE, body } : call;
    try {
      await withKubeErrors(`delete ${path}`, () => this.#http.text("DELETE", path, request));
    } catch (error) {
      if (!hasReason(error, "NotFound")) throw error;
    }
  }

  /** Deletes the objects of a namespace that have these labels. */
  async deleteAll(
    type: ResourceType,
    { namespace, labelSelector }: { namespace: string; labelSelector: string },
    call: KubeCall = {},
  ): Promise<void> {
    const path = objectPath(type, { namespace }) + query({ labelSelector });
    await withKubeErrors(`delete ${path}`, () => this.#http.text("DELETE", path, call));
  }

  [Symbol.dispose](): void {
    this.#http[Symbol.dispose]();
  }

  async #object<T>(method: string, path: string, call: KubeCall & CallOptions): Promise<T> {
    using json = new ByteBuffer();
    await this.#http.read(method, path, call, async ({ body }) => {
      for await (const chunk of chunksOf(body ?? [])) json.append(chunk);
    });
    return parse<T>(json.bytes, call);
  }

  /** Reads a list or one of its pages, whichever objects it has. */
  async #list<T>(
    path: string,
    parameters: Readonly<Record<string, string | undefined>>,
    call: ListCall<T> & CallOptions,
  ): Promise<KubeList<T>> {
    const limit = Number(parameters["limit"] ?? 0);
    const options = limit > 1 ? { ...call, ...PAGE_LIMITS } : call;
    const consume = ({ body }: Response) => readList<T>(body ?? [], options);
    let list: KubeList<T>;
    try {
      list = await withKubeErrors(
        `list ${path}`,
        () => this.#http.read("GET", path + query(parameters), call, consume),
      );
    } catch (error) {
      const cause = error instanceof UnreachableError ? error.cause : undefined;
      if (!(cause instanceof ListTooLargeError || cause instanceof ObjectTooLargeError)) {
        throw error;
      }
      if (cause instanceof ObjectTooLargeError || limit <= 1) {
        throw new Error(`Cannot list ${path}: ${cause.message}`, { cause });
      }
      const fewer = Math.max(1, Math.min(cause.fitting, limit - 1));
      return await this.#list(path, { ...parameters, limit: `${fewer}` }, call);
    }
    // The names of Events and of certificate requests can have any length.
    const canContinue = (list.metadata.continue ?? "").length <= MAX_TOKEN_LENGTH;
    if (canContinue || limit === 0) return list;
    return await this.#list(path, { ...parameters, limit: undefined }, call);
  }
}

/**
 * Keeps a client and its connection for repeated calls, because each TLS handshake is work for a
 * slow API server. Replaces the client when the target changes.
 */
export class KubeConnection<C extends Disposable, Target = SecureTarget> implements Disposable {
  #last: { readonly key: string; readonly client: C } | undefined;

  constructor(readonly open: (target: Target) => C) {}

  /** Returns the client for a target. */
  to(target: Target): C {
    const key = JSON.stringify(target);
    if (this.#last?.key !== key) {
      this[Symbol.dispose]();
      this.#last = { key, client: this.open(target) };
    }
    return this.#last.client;
  }

  [Symbol.dispose](): void {
    this.#last?.client[Symbol.dispose]();
    this.#last = undefined;
  }
}

interface ResourceList {
  readonly resources: readonly {
    readonly name: string;
    readonly kind: string;
    readonly namespaced: boolean;
  }[];
}

/** Asks the API server for the types of each API group. */
class Discovery {
  readonly #groups = new Map<string, ReadonlyMap<string, ResourceType>>();

  constructor(readonly http: Pick<SecureHttp, "json">) {}

  /**
   * Returns the type of a kind. Does not remember missing kinds, because they may be added later.
   */
  async find(
    apiVersion: string,
    kind: string,
    signal?: AbortSignal,
  ): Promise<ResourceType | undefined> {
    const known = this.#groups.get(apiVersion)?.get(kind);
    if (known) return known;
    const group = await this.load(apiVersion, signal);
    this.#groups.set(apiVersion, group);
    return group.get(kind);
  }

  /** Returns the types of an API version by their kinds. */
  async load(apiVersion: string, signal?: AbortSignal): Promise<Map<string, ResourceType>> {
    const types = new Map<string, ResourceType>();
    try {
      const { resources } = await withKubeErrors(
        `list the kinds in "${apiVersion}"`,
        () => this.http.json<ResourceList>("GET", groupPath(apiVersion), signal ? { signal } : {}),
      );
      for (const { name, kind, namespaced } of resources) {
        // A subresource such as `deployments/scale` has a kind of another group.
        if (!name.includes("/")) types.set(kind, { apiVersion, plural: name, namespaced });
      }
    } catch (error) {
      // The API server responds to an unknown group like to any unknown path.
      if (!(error instanceof KubeError) || error.status !== 404) throw error;
    }
    return types;
  }
}

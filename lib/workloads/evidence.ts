/** Reads the Events and the logs that say why pods and other objects fail. */
import {
  eachObject,
  excerptOf,
  type KubeCall,
  type KubeClient,
  LOG_LINES,
  logLines,
  MAX_NAME_LENGTH,
  ownerOf,
  type OwnerReference,
  type Pod,
  type PodFailure,
  quotable,
  repeatsError,
  repeatsItself,
  TYPES,
  workloadId,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { NamespaceCache } from "./namespace_cache.ts";
import type { SkippedObjects } from "./skipped.ts";

type Kube = Pick<KubeClient, "list" | "text">;

export interface KubeEvent {
  readonly metadata: { readonly namespace?: string; readonly creationTimestamp: string };
  readonly involvedObject: Partial<OwnerReference>;
  readonly reason?: string;
  readonly message?: string;
  readonly count?: number;
  readonly firstTimestamp?: string | null;
  readonly lastTimestamp?: string | null;
  /** Newer clients record repetitions here instead. */
  readonly series?: { readonly count?: number; readonly lastObservedTime?: string };
}

export const EVENT_FIELDS = {
  metadata: { namespace: true, creationTimestamp: true },
  involvedObject: { apiVersion: true, kind: true, uid: true, name: true },
  reason: true,
  message: true,
  count: true,
  firstTimestamp: true,
  lastTimestamp: true,
  series: true,
} as const;

export interface EventSummary {
  readonly reason: string;
  readonly message: string;
  /** When it was first and last seen, in milliseconds since 1970. */
  readonly firstMs: number;
  readonly atMs: number;
}

export function summarizeEvent(event: KubeEvent): EventSummary {
  const { metadata, reason = "", message = "", firstTimestamp, lastTimestamp, series } = event;
  const firstMs = Date.parse(firstTimestamp ?? metadata.creationTimestamp);
  const atMs = Date.parse(series?.lastObservedTime ?? lastTimestamp ?? metadata.creationTimestamp);
  // The copy keeps the quotes from holding on to the longer strings that they are slices of.
  const quotes = structuredClone({ reason: quotable(reason), message: quotable(message) });
  return { ...quotes, firstMs, atMs };
}

/** Returns the newest events first, with one for each topic, such as each type of probe. */
function newestByTopic(events: readonly EventSummary[]): EventSummary[] {
  const newestFirst = events.toSorted((a, b) => b.atMs - a.atMs);
  const topics = Map.groupBy(newestFirst, (one) => `${one.reason} ${one.message.split(" ", 1)}`);
  return [...topics.values()].flatMap(([newest]) => newest ?? []).slice(0, MAX_TOPICS);
}

/** How many warnings are read in one namespace, and how many are kept for one object. */
const MAX_EVENTS = 5_000;
const MAX_TOPICS = 5;
/** The API server goes through all Events in a namespace to find those of one object. */
const MAX_EVENT_SEARCHES = 24;
/** Each log is a call through the API server to a kubelet, which may be down. */
const MAX_LOGS = 12;
const LOG_MS = 2_000;
const LOG_BYTES = 256 * 1024;
const FEW_LINES = 100;

type LogSource = NonNullable<PodFailure["log"]>;

interface Output {
  readonly excerpt: string[];
  readonly isLooping: boolean;
  readonly repeatsError: boolean;
}

/** The Events and the logs that one request has read. */
export class Evidence {
  readonly #warnings = new NamespaceCache((namespace) => this.#readWarnings(namespace));
  readonly #outputs = new Map<string, Promise<Output>>();
  #searches = 0;

  constructor(readonly kube: Kube, readonly call: KubeCall, readonly skipped: SkippedObjects) {}

  /** Returns the warnings for a UID, `Kind/name` or a prefix such as `web-`, the newest first. */
  async warnings(namespace: string, key = ""): Promise<readonly EventSummary[]> {
    return (await this.#warnings.get(namespace)).get(key) ?? [];
  }

  /** Returns an object's newest warning, or else its newest Event of any type. */
  async event(namespace: string, uid = ""): Promise<EventSummary | undefined> {
    const [warning] = await this.warnings(namespace, uid);
    return warning ?? newestByTopic((await this.search(namespace, uid)).reverse())[0];
  }

  /** Returns some of an object's Events of any type, or none once too many were searched for. */
  async search(namespace: string, uid = ""): Promise<EventSummary[]> {
    if (this.#searches++ >= MAX_EVENT_SEARCHES) return [];
    const select = { namespace, fieldSelector: `involvedObject.uid=${uid}`, limit: "50" };
    const call = { ...this.call, fields: EVENT_FIELDS, timeoutMs: LOG_MS };
    return await this.kube.list<KubeEvent>(TYPES.events, select, call)
      .then(({ items }) => items.map(summarizeEvent), () => []);
  }

  async #readWarnings(namespace: string): Promise<Map<string, EventSummary[]>> {
    const warnings = new Map<string, EventSummary[]>();
    const select = { namespace, fieldSelector: "type=Warning" };
    const call = { ...this.call, fields: EVENT_FIELDS };
    let count = 0;
    try {
      for await (const event of eachObject<KubeEvent>(this.kube, TYPES.events, select, call)) {
        if (++count > MAX_EVENTS) throw new Error(`there are more than ${MAX_EVENTS} warnings`);
        const { kind = "", uid = "", name = "" } = event.involvedObject;
        // No object has such a name, so the Event explains nothing.
        if ([kind, uid, name].some(({ length }) => length > MAX_NAME_LENGTH)) continue;
        const warning = summarizeEvent(event);
        for (const key of [uid, `${kind}/${name}`, name.slice(0, name.lastIndexOf("-") + 1)]) {
          warnings.set(key, newestByTopic([warning, ...warnings.get(key) ?? []]));
        }
      }
    } catch (error) {
      this.skipped.add(namespace, `Events in ${namespace}`, messageOf(error));
    }
    return warnings;
  }

  /** Returns what a container's log shows. It reads one pod per workload. */
  output(pod: Pod, log: LogSource): Promise<Output> {
    const key = `${workloadId(ownerOf(pod))} ${log.container}`;
    const known = this.#outputs.get(key);
    if (known || this.#outputs.size >= MAX_LOGS) return known ?? Promise.resolve(outputOf(""));
    const output = this.#readLog(pod, log, LOG_LINES).catch(() => "").then(outputOf);
    this.#outputs.set(key, output);
    return output;
  }

  async #readLog(pod: Pod, log: LogSource, lines: number): Promise<string> {
    const { name, namespace = "" } = pod.metadata;
    const query = new URLSearchParams({
      container: log.container,
      previous: `${log.isPrevious}`,
      tailLines: `${lines}`,
      limitBytes: `${LOG_BYTES}`,
    });
    const place = { namespace, name, subresource: `log?${query}` };
    const text = await this.kube.text(TYPES.pods, place, { ...this.call, timeoutMs: LOG_MS });
    // The byte limit cuts off the end of the log, which matters most.
    const isCut = lines > FEW_LINES && new Blob([text]).size >= LOG_BYTES;
    return isCut ? await this.#readLog(pod, log, FEW_LINES) : text;
  }
}

export function outputOf(text: string): Output {
  const lines = logLines(text);
  const excerpt = structuredClone(excerptOf(lines));
  return { excerpt, isLooping: repeatsItself(lines), repeatsError: repeatsError(lines) };
}

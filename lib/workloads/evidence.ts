/** Reads the Events, the logs and the Services that say why pods fail. */
import {
  eachObject,
  type KubeCall,
  type KubeClient,
  LOG_LINES,
  MAX_NAME_LENGTH,
  ownerOf,
  type Pod,
  quotable,
  TYPES,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { NamespaceCache } from "./namespace_cache.ts";
import { CalledServices } from "./services.ts";
import type { SkippedObjects } from "./skipped.ts";

type Kube = Pick<KubeClient, "list" | "find" | "text">;

interface KubeEvent {
  readonly metadata: { readonly creationTimestamp: string };
  readonly involvedObject: {
    readonly kind?: string;
    readonly uid?: string;
    readonly name?: string;
  };
  readonly reason?: string;
  readonly message?: string;
  readonly lastTimestamp?: string | null;
}

const EVENT_FIELDS = {
  metadata: { creationTimestamp: true },
  involvedObject: { kind: true, uid: true, name: true },
  reason: true,
  message: true,
  lastTimestamp: true,
} as const;

interface Warning {
  readonly reason: string;
  readonly message: string;
  /** When it was first and last seen, in milliseconds since 1970. */
  readonly firstMs: number;
  readonly atMs: number;
}

/** How many warnings are read in one namespace. */
const MAX_EVENTS = 5_000;
/** Each log is a call through the API server to a kubelet, which may be down. */
const MAX_LOGS = 12;
const LOG_MS = 2_000;

/** The Events, the logs and the Services that one request has read. */
export class Evidence {
  readonly services: CalledServices;
  readonly #warnings = new NamespaceCache((namespace) => this.#readWarnings(namespace));
  readonly #outputs = new Map<string, Promise<string[]>>();

  constructor(readonly kube: Kube, readonly call: KubeCall, readonly skipped: SkippedObjects) {
    this.services = new CalledServices(kube, call);
  }

  /** Returns the newest warning for a UID, `Kind/name`, or a prefix of names such as `web-`. */
  async warning(namespace: string, key = ""): Promise<Warning | undefined> {
    return (await this.#warnings.get(namespace)).get(key);
  }

  async #readWarnings(namespace: string): Promise<Map<string, Warning>> {
    const newest = new Map<string, Warning>();
    // "Back-off restarting failed container" is the newest warning of many pods, and says nothing.
    const select = { namespace, fieldSelector: "type=Warning,reason!=BackOff" };
    const call = { ...this.call, fields: EVENT_FIELDS };
    let count = 0;
    try {
      for await (const event of eachObject<KubeEvent>(this.kube, TYPES.events, select, call)) {
        if (++count > MAX_EVENTS) throw new Error(`there are more than ${MAX_EVENTS} warnings`);
        this.#addWarning(newest, event);
      }
    } catch (error) {
      this.skipped.add(namespace, `the Events in ${namespace}`, messageOf(error));
    }
    return newest;
  }

  #addWarning(newest: Map<string, Warning>, event: KubeEvent): void {
    const { metadata, involvedObject, reason = "", message = "" } = event;
    const { kind = "", uid = "", name = "" } = involvedObject;
    // No object has such a name, so the Event explains nothing.
    if ([kind, uid, name].some(({ length }) => length > MAX_NAME_LENGTH)) return;
    const firstMs = Date.parse(metadata.creationTimestamp);
    const atMs = event.lastTimestamp ? Date.parse(event.lastTimestamp) : firstMs;
    // The copy keeps the quotes from holding on to the longer strings that they are slices of.
    const quotes = structuredClone({ reason: quotable(reason), message: quotable(message) });
    const warning = { ...quotes, firstMs, atMs };
    const prefix = name.slice(0, name.lastIndexOf("-") + 1);
    for (const key of [uid, `${kind}/${name}`, prefix]) {
      if (atMs >= (newest.get(key)?.atMs ?? 0)) newest.set(key, warning);
    }
  }

  /** Returns the last lines in the output of a container. It reads one pod per workload. */
  output(pod: Pod, log: { container: string; isPrevious: boolean }): Promise<string[]> {
    const key = `${ownerOf(pod)} ${log.container}`;
    const known = this.#outputs.get(key);
    if (known || this.#outputs.size >= MAX_LOGS) return known ?? Promise.resolve([]);
    const { name, namespace = "" } = pod.metadata;
    const query = new URLSearchParams({
      container: log.container,
      previous: `${log.isPrevious}`,
      tailLines: `${LOG_LINES}`,
      limitBytes: "16384",
    });
    const place = { namespace, name, subresource: `log?${query}` };
    const output = this.kube.text(TYPES.pods, place, { ...this.call, timeoutMs: LOG_MS })
      .then((text) => text.trimEnd().split("\n").slice(-LOG_LINES).map(quotable), () => []);
    this.#outputs.set(key, output);
    return output;
  }
}

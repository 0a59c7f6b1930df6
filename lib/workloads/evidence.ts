/** Reads the Events, the logs and the Services that say why pods fail. */
import {
  eachObject,
  type KubeCall,
  type KubeClient,
  LOG_LINES,
  MAX_NAME_LENGTH,
  type Oversized,
  ownerOf,
  type Pod,
  quotable,
  TYPES,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { CalledServices } from "./services.ts";
import type { SkippedObjects } from "./skipped.ts";

type Kube = Pick<KubeClient, "list" | "find" | "text">;

interface KubeEvent extends Oversized {
  readonly metadata: { readonly name: string; readonly creationTimestamp: string };
  readonly involvedObject: {
    readonly kind?: string;
    readonly uid?: string;
    readonly name?: string;
  };
  readonly reason?: string;
  readonly message?: string;
  readonly lastTimestamp?: string | null;
}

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
  readonly #warnings = new Map<string, Promise<Map<string, Warning>>>();
  readonly #outputs = new Map<string, Promise<string[]>>();

  constructor(readonly kube: Kube, readonly call: KubeCall, readonly skipped: SkippedObjects) {
    this.services = new CalledServices(kube, call);
  }

  /** Returns the newest warning for a UID, `Kind/name`, or a prefix of names such as `web-`. */
  async warning(namespace: string, key = ""): Promise<Warning | undefined> {
    const warnings = this.#warnings.get(namespace) ?? this.#readWarnings(namespace);
    this.#warnings.set(namespace, warnings);
    return (await warnings).get(key);
  }

  async #readWarnings(namespace: string): Promise<Map<string, Warning>> {
    const newest = new Map<string, Warning>();
    // "Back-off restarting failed container" is the newest warning of many pods, and says nothing.
    const select = { namespace, fieldSelector: "type=Warning,reason!=BackOff" };
    let count = 0;
    try {
      for await (const event of eachObject<KubeEvent>(this.kube, TYPES.events, select, this.call)) {
        this.#addWarning(newest, namespace, event);
        if (++count >= MAX_EVENTS) break;
      }
    } catch (error) {
      this.skipped.add(namespace, `the Events in ${namespace}`, messageOf(error));
    }
    return newest;
  }

  #addWarning(newest: Map<string, Warning>, namespace: string, event: KubeEvent): void {
    const { metadata, involvedObject, reason = "", message = "" } = event;
    const { kind = "", uid = "", name = "" } = involvedObject;
    const id = `Event ${namespace}/${metadata.name}`;
    if ([kind, uid, name].some(({ length }) => length > MAX_NAME_LENGTH)) {
      return this.skipped.add(namespace, id, "no object can have the name in its involvedObject");
    }
    this.skipped.addIfOversized(namespace, id, event);
    const firstMs = Date.parse(metadata.creationTimestamp);
    const atMs = event.lastTimestamp ? Date.parse(event.lastTimestamp) : firstMs;
    const warning = { reason: quotable(reason), message: quotable(message), firstMs, atMs };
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

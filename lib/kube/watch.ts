/** Follows the changes of Kubernetes objects. */
import type { SecureHttp } from "$lib/http/mod.ts";
import { parse } from "./lists.ts";
import {
  KubeError,
  type KubeObject,
  objectPath,
  query,
  type ResourceType,
  withKubeErrors,
} from "./objects.ts";

export interface KubeEvent {
  readonly type: "ADDED" | "MODIFIED" | "DELETED";
  readonly object: KubeObject;
}

export interface WatchOptions {
  readonly signal: AbortSignal;
  readonly namespace?: string;
  readonly fieldSelector?: string;
  readonly labelSelector?: string;
  /**
   * Only yield changes after this version. By default, the existing objects come first as
   * `ADDED`.
   */
  readonly resourceVersion?: string;
  /** Whether the objects are kept whole, as in `KubeCall`. */
  readonly isWhole?: boolean | undefined;
}

/** Duration after which the API server ends a watch. The caller then starts another one. */
const WATCH_SECONDS = 300;
/** The connection is lost when a watch is silent for longer than its duration. */
const IDLE_MS = (WATCH_SECONDS + 30) * 1000;

/**
 * Yields events of a type until `signal` is aborted or the API server ends the watch.
 * @throws {KubeError}
 */
export async function* watchObjects(
  http: Pick<SecureHttp, "lines">,
  type: ResourceType,
  options: WatchOptions,
): AsyncGenerator<KubeEvent, void> {
  const { signal, namespace, isWhole, ...selectors } = options;
  const path = objectPath(type, namespace === undefined ? {} : { namespace });
  const parameters = query({ watch: "true", timeoutSeconds: String(WATCH_SECONDS), ...selectors });
  const lines = http.lines("GET", path + parameters, { signal, idleMs: IDLE_MS });
  try {
    while (!signal.aborted) {
      const { value, done } = await withKubeErrors(`watch ${path}`, () => lines.next());
      if (done) return;
      const event = parse<{ type: string; object: KubeObject }>(value, { isWhole });
      if (event.type === "ERROR") throw faultOf(path, event.object);
      if (event.type !== "BOOKMARK") yield event as KubeEvent;
    }
  } finally {
    // The caller can stop before the end. The request would otherwise stay open.
    await lines.return();
  }
}

function faultOf(path: string, { code, reason, message }: KubeObject): KubeError {
  return new KubeError(Number(code), String(reason), `Cannot watch ${path}: ${message}`);
}

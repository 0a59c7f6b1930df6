/** The objects that a probe creates in Kubernetes. */
import { PROBE_NAME, PROBE_NAMESPACE, type ResourceType } from "$lib/kube/mod.ts";
import type { ProbeContext } from "./context.ts";

/**
 * This label holds the UID of the Node that has created an object. The name of the Node can be too
 * long for a label.
 */
const NODE_LABEL = "talos.dev/probe-node";
const RUN_LABEL = "talos.dev/probe";
const REMOVAL_MS = 10_000;

/** Names the objects of one run of a probe, and deletes them afterwards. */
export class ProbeObjects implements AsyncDisposable {
  /** The IDs of the runs in progress. A trial and `talosctl why` can probe at the same time. */
  static readonly #running = new Set<string>();

  readonly #id = crypto.randomUUID().slice(0, 5);
  readonly place = { namespace: PROBE_NAMESPACE, name: `${PROBE_NAME}-${this.#id}` };
  readonly select = { namespace: PROBE_NAMESPACE, labelSelector: `${RUN_LABEL}=${this.#id}` };
  readonly labels: Readonly<Record<string, string>>;

  /**
   * @param types the types of objects to delete. Include dependent objects, because the garbage
   * collector may not work.
   */
  constructor(
    readonly context: Pick<ProbeContext, "kube" | "node">,
    readonly types: readonly ResourceType[],
  ) {
    this.labels = { [NODE_LABEL]: context.node.metadata.uid ?? "", [RUN_LABEL]: this.#id };
    ProbeObjects.#running.add(this.#id);
  }

  /**
   * Deletes the objects of this run, and those that this node's earlier runs have left after a
   * crash or a failure of the API server.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    ProbeObjects.#running.delete(this.#id);
    const signal = AbortSignal.timeout(REMOVAL_MS);
    for (const type of this.types) {
      const labelSelector = [
        `${NODE_LABEL}=${this.labels[NODE_LABEL]}`,
        ...[...ProbeObjects.#running].map((id) => `${RUN_LABEL}!=${id}`),
      ].join();
      await this.context.kube.deleteAll(type, { ...this.select, labelSelector }, { signal });
    }
  }
}

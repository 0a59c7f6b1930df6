/** Collects the manifests that the control planes have had. A URL may serve others by now. */
import { parse } from "yaml";
import { pollUntil } from "$lib/clock/mod.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import { EXTRAS, Manifest, VERSION_MANIFEST } from "$lib/resources/mod.ts";
import { type Resource, ResourceService } from "$proto/resource/resource_pb.ts";
import { NodesError } from "../client/errors.ts";
import { type Member, POLL_MS } from "./state.ts";

/** Those of the system, and those of the user. */
const KINDS = [Manifest.namespace, EXTRAS].map((namespace) => ({ namespace, type: Manifest.type }));
const READ_MS = 30_000;

export class ManifestLog {
  /** The objects by their manifest's text. A text can be large, so it's parsed once, on demand. */
  readonly #texts = new Map<string, KubeObject[] | undefined>();

  /**
   * Adds the manifests that a control plane has now, and returns their number.
   *
   * @throws {Error} if it does not answer
   */
  async read(member: Member): Promise<number> {
    const client = member.client().asControlPlane();
    let count = 0;
    for (const kind of KINDS) {
      const answers = client.stream(ResourceService.method.list, kind, { timeoutMs: READ_MS });
      for await (const { message: { resource } } of answers) {
        this.#add(resource);
        if (resource) count++;
      }
    }
    if (client.failures.length > 0) throw new NodesError(client.failures);
    return count;
  }

  /**
   * Runs `work`, and adds all manifests that a control plane has meanwhile. After a failed trial,
   * the node itself no longer has them.
   */
  async during(member: Member, work: () => Promise<void>): Promise<void> {
    const ended = new AbortController();
    const signal = AbortSignal.any([member.client().signal, ended.signal]);
    const watches = KINDS.map((kind) => {
      const watch = async () => {
        const client = member.client().withSignal(signal).asControlPlane();
        const events = client.stream(ResourceService.method.watch, kind, { follow: true });
        for await (const { message } of events) this.#add(message.resource);
      };
      // The watch ends when the node reboots.
      const watchOnce = () => watch().then(() => false, () => false);
      return pollUntil(watchOnce, { pauseMs: POLL_MS, signal }).catch(() => {});
    });
    try {
      await work();
    } finally {
      ended.abort();
      await Promise.all(watches);
    }
  }

  /** Returns the objects of all manifests, except for the manifests that `other` also has. */
  objects(other?: ManifestLog): KubeObject[] {
    const texts = [...this.#texts.keys()].filter((text) => !other || !other.#texts.has(text));
    return texts.flatMap((text) => {
      const objects: KubeObject[] = this.#texts.get(text) ?? parse(text) ?? [];
      this.#texts.set(text, objects);
      return objects;
    });
  }

  #add(resource: Resource | undefined): void {
    // The record of a version has to outlast the undo of an upgrade.
    if (!resource?.spec || resource.metadata?.id === VERSION_MANIFEST) return;
    const text = new TextDecoder().decode(resource.spec.yaml);
    if (!this.#texts.has(text)) this.#texts.set(text, undefined);
  }
}

/** Keeps copies of the manifests' objects as they were before a rollout. */
import { systemClock } from "$lib/clock/mod.ts";
import {
  type KubeCall,
  type KubeClient,
  KubeError,
  type KubeObject,
  type ResourceType,
  TYPES,
} from "$lib/kube/mod.ts";

/** Kubernetes rounds its timestamps down to seconds. */
const SECOND_MS = 1_000;

type Api = Pick<KubeClient, "typeOf" | "list" | "find">;

/** Where an object is in the API. */
export interface ObjectRef {
  readonly type: ResourceType;
  readonly place: { readonly name: string; readonly namespace?: string };
}

export interface ObjectCopy extends ObjectRef {
  /** Undefined if the object didn't exist. */
  readonly object: KubeObject | undefined;
}

export function groupOf(apiVersion: string): string {
  return apiVersion.includes("/") ? apiVersion.split("/")[0]! : "";
}

/** Identifies an object of a manifest, whichever version of its API that uses. */
export function objectKey({ apiVersion, kind, metadata }: KubeObject): string {
  return JSON.stringify([
    groupOf(apiVersion),
    kind,
    metadata.namespace || "default",
    metadata.name,
  ]);
}

/** Returns undefined if the API server doesn't serve the object's kind. */
export async function locateObject(
  kube: Pick<Api, "typeOf">,
  { apiVersion, kind, metadata: { name, namespace } }: KubeObject,
  call: KubeCall,
): Promise<ObjectRef | undefined> {
  const group = groupOf(apiVersion);
  // Nodes apply an object with a removed beta version in the current one.
  const type = await kube.typeOf(apiVersion, kind, call) ??
    (group === "" ? undefined : await kube.typeOf(`${group}/v1`, kind, call));
  if (!type) return undefined;
  return { type, place: type.namespaced ? { name, namespace: namespace || "default" } : { name } };
}

/**
 * We only learn which objects a URL contains once a node has it, and the node applies them right
 * away. So the snapshot notes etcd's revision, and later reads each object at that revision. That
 * works until the next compaction removes it, which by default takes at least five minutes.
 */
export class ManifestSnapshot {
  readonly #copies = new Map<string, ObjectCopy>();

  private constructor(readonly resourceVersion: string) {}

  /** Call this before the first change. */
  static async start(kube: Api, call: KubeCall): Promise<ManifestSnapshot> {
    const { metadata } = await kube.list(TYPES.namespaces, { limit: "1" }, call);
    // Objects from the rollout must have a later creation time than the pods that they may adopt.
    await systemClock.sleep(SECOND_MS, call.signal);
    return new ManifestSnapshot(metadata.resourceVersion);
  }

  /** Returns undefined if it isn't known what the object was like, or whether it existed. */
  get(object: KubeObject): ObjectCopy | undefined {
    return this.#copies.get(objectKey(object));
  }

  /**
   * Copies the objects that have no copy yet. Skips those that the API server refuses to return.
   *
   * @throws {Error} if the API server doesn't respond
   */
  async capture(kube: Api, objects: readonly KubeObject[], call: KubeCall): Promise<void> {
    for (const object of objects) {
      if (this.get(object)) continue;
      try {
        const ref = await locateObject(kube, object, call);
        if (!ref) continue;
        this.#copies.set(objectKey(object), { ...ref, object: await this.#read(kube, ref, call) });
      } catch (error) {
        if (!(error instanceof KubeError)) throw error;
      }
    }
  }

  /** Only a list can ask for an exact revision. */
  async #read(kube: Api, { type, place }: ObjectRef, call: KubeCall) {
    const { name, ...scope } = place;
    const { items } = await kube.list(type, {
      ...scope,
      fieldSelector: `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`,
      resourceVersion: this.resourceVersion,
      resourceVersionMatch: "Exact",
    }, { ...call, isWhole: true });
    return items.find(({ metadata }) => metadata.name === name);
  }
}

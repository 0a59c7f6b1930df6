/** Follows the controller references of an object, whatever the kinds of its controllers. */
import {
  IDENTITY_FIELDS,
  type KubeCall,
  type KubeClient,
  type Metadata,
  type OwnerReference,
} from "$lib/kube/mod.ts";

/** An object in a chain of controllers, with the fields that many kinds have in common. */
export interface FoundOwner {
  readonly kind: string;
  /** The type's name in kubectl, such as `clusters.postgresql.cnpg.io`. */
  readonly resource: string;
  readonly metadata: Metadata;
  readonly spec?: { readonly replicas?: unknown; readonly suspend?: unknown };
  readonly status?: { readonly lastSuccessfulTime?: string };
}

const FIELDS = {
  metadata: {
    ...IDENTITY_FIELDS,
    ownerReferences: true,
    managedFields: { subresource: true, time: true },
  },
  spec: { replicas: true, suspend: true },
  status: { lastSuccessfulTime: true },
} as const;

const MAX_DEPTH = 4;
/** An aggregated API can hang. */
const LOOKUP_MS = 3_000;
/** Kubernetes doesn't validate references, and their fields become parts of a URL. */
const API_VERSION = /^([a-z\d][a-z\d.-]{0,252}\/)?[a-z\d]{1,63}$/;
const NAME = /^[a-zA-Z\d][\w.:-]{0,252}$/;

export function isValidReference(reference: Partial<OwnerReference>): reference is OwnerReference {
  const { apiVersion = "", kind = "", name = "" } = reference;
  return API_VERSION.test(apiVersion) && NAME.test(kind) && NAME.test(name);
}

/**
 * Returns an object's controller. A static pod's Node doesn't count.
 *
 * @param orOwner whether an owner that isn't marked as the controller will do
 */
export function controllerOf(
  { ownerReferences = [] }: Metadata,
  orOwner = false,
): OwnerReference | undefined {
  const owner = ownerReferences.find(({ controller }) => controller) ??
    (orOwner ? ownerReferences[0] : undefined);
  if (!owner || !isValidReference(owner) || owner.kind === "Node") return undefined;
  const { apiVersion = "", kind, name, uid } = owner;
  return { apiVersion, kind, name, uid };
}

export class Owners {
  constructor(readonly kube: Pick<KubeClient, "find" | "typeOf">, readonly call: KubeCall) {}

  /** Returns an object and its controllers, as far as they can be read in its namespace. */
  async chain(namespace: string, first: OwnerReference | undefined): Promise<FoundOwner[]> {
    const chain: FoundOwner[] = [];
    for (let next = first; next && chain.length < MAX_DEPTH;) {
      const found = await this.#find(namespace, next).catch(() => undefined);
      if (!found) break;
      chain.push(found);
      next = controllerOf(found.metadata);
    }
    return chain;
  }

  /** A tenant can refer to any object, so advice may name only those in its own namespace. */
  async #find(namespace: string, reference: OwnerReference): Promise<FoundOwner | undefined> {
    const { apiVersion = "", kind, name, uid } = reference;
    const signal = AbortSignal.any([AbortSignal.timeout(LOOKUP_MS), this.call.signal ?? []].flat());
    const type = await this.kube.typeOf(apiVersion, kind, { signal });
    if (!type?.namespaced) return undefined;
    const call = { signal, fields: FIELDS };
    const object = await this.kube.find<FoundOwner>(type, { namespace, name }, call);
    if (!object || object.metadata.uid !== uid) return undefined;
    const resource = [type.plural, ...apiVersion.split("/").slice(0, -1)].join(".");
    return { ...object, kind, resource };
  }
}

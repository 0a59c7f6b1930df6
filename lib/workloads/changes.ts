/**
 * Lists the recent changes of the objects that act on the pods of others. The times come from
 * `managedFields`, which records neither a deleted object nor a removed field. Secrets are not
 * read, because even their metadata can have a copy of their data.
 */
import { create } from "@bufbuild/protobuf";
import {
  hasReason,
  IDENTITY_FIELDS,
  type KubeCall,
  type KubeClient,
  type Labels,
  type LabelSelector,
  type ManagedFields,
  type Metadata,
  NamespaceShares,
  pages,
  quotable,
  type ResourceType,
  selects,
  TYPES,
  type Webhook,
} from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type ObjectChange, ObjectChangeSchema } from "$proto/cluster/cluster_pb.ts";
import { isCalledFor, type PodTraits, type SelectingObject } from "./selection.ts";
import { interleave, type SkippedObjects } from "./skipped.ts";
import { secondsSince } from "./workload.ts";

type Kube = Pick<KubeClient, "list" | "listMetadata">;

interface WatchedKind {
  readonly type: ResourceType;
  /** Whether more than the metadata is read, to see which pods an object selects. */
  readonly hasSelector?: true;
}

function clusterType(group: string, plural: string): ResourceType {
  return { apiVersion: `${group}.k8s.io/v1`, plural, namespaced: false };
}

function coreType(plural: string): ResourceType {
  return { apiVersion: "v1", plural, namespaced: true };
}

const ADMISSION = "admissionregistration";

/** The kinds by their names in kubectl. */
const KINDS = {
  mutatingwebhookconfiguration: { type: TYPES.mutatingWebhooks, hasSelector: true },
  validatingwebhookconfiguration: { type: TYPES.validatingWebhooks, hasSelector: true },
  mutatingadmissionpolicy: { type: clusterType(ADMISSION, "mutatingadmissionpolicies") },
  mutatingadmissionpolicybinding: {
    type: clusterType(ADMISSION, "mutatingadmissionpolicybindings"),
  },
  validatingadmissionpolicy: { type: clusterType(ADMISSION, "validatingadmissionpolicies") },
  validatingadmissionpolicybinding: {
    type: clusterType(ADMISSION, "validatingadmissionpolicybindings"),
  },
  priorityclass: { type: clusterType("scheduling", "priorityclasses") },
  runtimeclass: { type: clusterType("node", "runtimeclasses") },
  clusterrole: { type: clusterType("rbac.authorization", "clusterroles") },
  clusterrolebinding: { type: TYPES.clusterRoleBindings },
  namespace: { type: TYPES.namespaces },
  node: { type: TYPES.nodes },
  configmap: { type: TYPES.configMaps },
  service: { type: TYPES.services },
  daemonset: { type: TYPES.daemonSets },
  deployment: { type: TYPES.deployments },
  statefulset: { type: TYPES.statefulSets },
  networkpolicy: { type: TYPES.networkPolicies, hasSelector: true },
  resourcequota: { type: coreType("resourcequotas") },
  limitrange: { type: coreType("limitranges") },
} as const satisfies Record<string, WatchedKind>;

type Kind = keyof typeof KINDS;

const ALL_KINDS = Object.keys(KINDS) as Kind[];
/** What is read in the namespace of a failing workload. In kube-system, all kinds are. */
const TENANT_KINDS: readonly Kind[] = [
  "configmap",
  "service",
  "daemonset",
  "deployment",
  "statefulset",
  "networkpolicy",
  "resourcequota",
  "limitrange",
];

const SYSTEM = "kube-system";
const MAX_NAMESPACES = 8;
/** The pages of one list. Each has up to 250 objects. */
const MAX_PAGES = 4;
/** Concurrent lists for kube-system and the cluster. Each other namespace gets one. */
const AT_ONCE = 6;
const MAX_SELECTOR_LENGTH = 1_024;
const MAX_CHANGES = 200;
const MAX_AGE_SECONDS = 86_400;
const MAX_MEMORY = 16 * 1024 * 1024;

const FIELDS = {
  metadata: { ...IDENTITY_FIELDS, labels: true, managedFields: true },
  webhooks: true,
  spec: { podSelector: true },
} as const;

/** The managers that run the cluster itself. */
const SYSTEM_MANAGERS: readonly string[] = [
  "kubelet",
  "kube-apiserver",
  "kube-controller-manager",
  "kube-scheduler",
  "clusterrole-aggregation-controller",
  "flanneld",
  // The API server adds this entry to an object that has none.
  "before-first-apply",
  // A node reports the changes of its configuration itself.
  "talos",
  "talos-api-access",
  "Deno",
];
/** A program edits an object that has had so many edits, with less than this time between them. */
const CONSTANT_EDITS = { count: 20, meanMs: 600_000 } as const;

interface FoundObject {
  readonly kind: Kind;
  readonly name: string;
  /** Empty for an object of the cluster. */
  readonly namespace: string;
  readonly labels: Labels | undefined;
  readonly edit: { manager: string; timeMs: number; created: boolean } | undefined;
  readonly webhooks: readonly Webhook[] | undefined;
  readonly podSelector: LabelSelector | undefined;
}

/** Returns the last edit of an object that a person or a deployment tool may have made. */
function lastEdit(metadata: Metadata, nowMs: number): ManagedFields | undefined {
  const { generation = 0, creationTimestamp = "", managedFields = [] } = metadata;
  const meanMs = (nowMs - Date.parse(creationTimestamp)) / generation;
  const isEditedConstantly = generation >= CONSTANT_EDITS.count && meanMs < CONSTANT_EDITS.meanMs;
  const edits = managedFields.filter((entry) => {
    const { manager = "", subresource, time } = entry;
    if (!time || subresource === "status" || SYSTEM_MANAGERS.includes(manager)) return false;
    return manager.startsWith("kubectl") || !isEditedConstantly && !ownsOnlyAnnotations(entry);
  });
  return edits.toSorted((a, b) => Date.parse(a.time ?? "") - Date.parse(b.time ?? "")).at(-1);
}

/** Controllers keep their leases, heartbeats and notes in annotations. */
function ownsOnlyAnnotations({ fieldsV1 }: ManagedFields): boolean {
  return Object.keys(fieldsV1 ?? {}).join() === "f:metadata" &&
    Object.keys(fieldsV1?.["f:metadata"] ?? {}).join() === "f:annotations";
}

/** The objects that one request has read. */
export class ActingObjects {
  readonly #objects: readonly FoundObject[];
  readonly #namespaceLabels: ReadonlyMap<string, Labels | undefined>;

  private constructor(objects: readonly FoundObject[]) {
    this.#objects = objects;
    this.#namespaceLabels = new Map(
      objects.filter(({ kind }) => kind === "namespace")
        .map(({ name, labels }) => [name, labels]),
    );
  }

  /**
   * Reads the objects of the cluster, of kube-system and of the first `namespaces`. A list that
   * fails is named in `skipped`.
   */
  static async read(
    kube: Kube,
    namespaces: readonly string[],
    call: KubeCall,
    skipped: SkippedObjects,
  ): Promise<ActingObjects> {
    const tenants = [...new Set(namespaces)].filter((name) => name !== SYSTEM);
    const objects = new NamespaceShares<FoundObject>(
      MAX_MEMORY,
      (namespace) => skipped.add(namespace, "recent changes", "there are too many objects"),
    );
    const readKinds = async (namespace: string, kinds: Iterable<Kind>) => {
      for (const kind of kinds) {
        try {
          const found = listKind(kube, kind, namespace, { ...call, fields: FIELDS });
          for await (const object of found) objects.add(namespace, object);
        } catch (error) {
          // Older releases of Kubernetes lack some of the kinds.
          if (hasReason(error, "NotFound")) continue;
          skipped.add(namespace, "recent changes", messageOf(error));
        }
      }
    };
    // No namespace waits for another one, whose lists may be slow.
    const systemQueue = ALL_KINDS.values();
    await Promise.all([
      ...Array.from({ length: AT_ONCE }, () => readKinds(SYSTEM, systemQueue)),
      ...tenants.slice(0, MAX_NAMESPACES).map((namespace) => readKinds(namespace, TENANT_KINDS)),
    ]);
    return new ActingObjects(objects.items());
  }

  /**
   * Returns the changes, of each namespace the latest first.
   *
   * @param failing the pods of the failing workloads, each with the index to put into `selects`
   * @param systemReferences what the workloads of kube-system name
   */
  changes(
    failing: readonly (readonly [index: number, pods: PodTraits])[],
    systemReferences: ReadonlySet<string>,
    nowMs: number,
  ): ObjectChange[] {
    const changes = this.#objects.flatMap((object) => {
      const { kind, name, namespace, edit } = object;
      if (!edit || edit.created && kind === "namespace") return [];
      const ageSeconds = secondsSince(edit.timeMs, nowMs);
      if (ageSeconds > MAX_AGE_SECONDS) return [];
      const selected = failing.flatMap(([index, pods]) =>
        this.#selects(object, pods) ? [index] : []
      );
      // A ConfigMap that no pod uses is the state of a controller.
      const isUsedBySystem = namespace === SYSTEM && systemReferences.has(`${kind}/${name}`);
      if (kind === "configmap" && selected.length === 0 && !isUsedBySystem) return [];
      return create(ObjectChangeSchema, {
        kind,
        namespace,
        name: quotable(name),
        manager: quotable(edit.manager),
        ageSeconds,
        created: edit.created,
        selects: selected,
      });
    });
    const latestFirst = changes.sort((a, b) => a.ageSeconds - b.ageSeconds);
    return interleave(latestFirst, ({ namespace }) => namespace).slice(0, MAX_CHANGES);
  }

  /**
   * Returns the configurations whose webhooks are called for these pods, such as
   * `mutatingwebhookconfiguration/mesh`. If `message` names a webhook, only its one is returned.
   */
  webhookConfigurations(pods: PodTraits, message: string): string[] {
    const called = this.#objects.filter((object) => object.webhooks && this.#selects(object, pods));
    const named = called.filter(({ webhooks = [] }) =>
      webhooks.some(({ name }) => message.includes(`webhook "${name}"`))
    );
    return (named.length > 0 ? named : called)
      .map(({ kind, name }) => quotable(`${kind}/${name}`)).sort();
  }

  #selects(object: FoundObject, pods: PodTraits): boolean {
    const { kind, name, namespace, webhooks = [], podSelector = {} } = object;
    if (namespace !== "" && namespace !== pods.namespace) return false;
    switch (kind) {
      case "mutatingwebhookconfiguration":
      case "validatingwebhookconfiguration": {
        const labels = this.#namespaceLabels.get(pods.namespace) ?? {};
        return webhooks.some((webhook) => isCalledFor(webhook, pods, labels));
      }
      case "networkpolicy":
        return selects(podSelector, pods.labels);
      case "namespace":
        return name === pods.namespace;
      case "resourcequota":
      case "limitrange":
        return true;
      default:
        return pods.references.includes(`${kind}/${name}`);
    }
  }
}

async function* listKind(
  kube: Kube,
  kind: Kind,
  namespace: string,
  call: KubeCall,
): AsyncGenerator<FoundObject, void> {
  const { type, hasSelector }: WatchedKind = KINDS[kind];
  let pageCount = 0;
  const list = pages((page) =>
    hasSelector
      ? kube.list<SelectingObject>(type, { namespace, ...page }, call)
      : kube.listMetadata(type, { namespace, ...page }, call)
  );
  for await (const { items } of list) {
    yield* items.map((object) => reduce(kind, object));
    if (++pageCount >= MAX_PAGES) break;
  }
}

/** A longer selector of a NetworkPolicy is not kept, so the policy counts as selecting all pods. */
function isShort(selector: LabelSelector = {}): boolean {
  return JSON.stringify(selector).length <= MAX_SELECTOR_LENGTH;
}

/** Keeps little of an object, because a tenant can have many large ones. */
function reduce(kind: Kind, { metadata, webhooks, spec }: SelectingObject): FoundObject {
  const edit = lastEdit(metadata, Date.now());
  const timeMs = Date.parse(edit?.time ?? "");
  return {
    kind,
    name: metadata.name,
    namespace: metadata.namespace ?? "",
    labels: kind === "namespace" ? metadata.labels : undefined,
    edit: edit && {
      manager: edit.manager ?? "",
      timeMs,
      created: timeMs <= Date.parse(metadata.creationTimestamp ?? ""),
    },
    webhooks,
    podSelector: isShort(spec?.podSelector) ? spec?.podSelector : undefined,
  };
}

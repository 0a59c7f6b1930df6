/** COSI's State service, with which clients of Talos 1.x read resources. */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { isTombstone, type Kind, type Resource, sameKind } from "$lib/cosi/mod.ts";
import {
  type Catalog,
  CURRENT_ADDRESSES,
  KubernetesControlPlaneConfig,
  NodeAddress,
  specYaml,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import {
  EventType,
  type ListOptions,
  type ResourceSchema,
  type State,
  type WatchOptions,
} from "$proto/cosi/state_pb.ts";
import { type ApiResources, missing, readableTarget, watchError } from "./resources.ts";
import { componentSpec, talos1Spec, type WireSpec } from "./state_specs.ts";

/** The stored resources that answer a request, and how the client sees them. */
interface View {
  readonly stored: Kind;
  readonly shown: Kind;
  /** Returns the IDs under which a stored resource is shown, if any. */
  ids(id: string): readonly string[];
  spec(spec: unknown): WireSpec;
}

/** Talos 1.x has a type for each of these resources. Only the image is shown: no secret. */
const COMPONENTS: ReadonlyMap<string, string> = new Map([
  ["APIServerConfigs.kubernetes.talos.dev", "kube-apiserver"],
  ["ControllerManagerConfigs.kubernetes.talos.dev", "kube-controller-manager"],
  ["SchedulerConfigs.kubernetes.talos.dev", "kube-scheduler"],
]);

/** The ID under which the dashboard of 1.x looks for the addresses of a node. */
const ROUTED_ADDRESSES = "routed";

function viewOf(catalog: Catalog, { namespace, type }: Kind, context: HandlerContext): View {
  const component = COMPONENTS.get(type);
  if (component !== undefined) {
    return {
      stored: KubernetesControlPlaneConfig,
      shown: { namespace, type },
      ids: (id) => id === component ? [id] : [],
      spec: (spec) => componentSpec(component, spec as { image: string }),
    };
  }
  if (catalog.resolve(type).kind === "unknown") {
    // The code of Talos 1.x. Its dashboard and its health checks continue only after this one.
    const message = `Cannot read ${JSON.stringify(type)}: this node has no such type of resources`;
    throw new ConnectError(message, Code.PermissionDenied);
  }
  const { definition, kind } = readableTarget(catalog, { namespace, type }, context);
  const isAddress = sameKind(kind, NodeAddress);
  return {
    stored: sameKind(kind, { ...StaticPodStatus, namespace: "k8s" }) ? StaticPodStatus : kind,
    shown: kind,
    ids: (id) => isAddress && id === CURRENT_ADDRESSES ? [id, ROUTED_ADDRESSES] : [id],
    spec: (spec) => ({
      yamlSpec: specYaml(definition, spec),
      ...talos1Spec(definition, spec, catalog),
    }),
  };
}

/** Returns the messages for a stored resource. With `only`, at most that with this ID. */
function messages(
  view: View,
  resource: Resource,
  only?: string,
): MessageInitShape<typeof ResourceSchema>[] {
  const { id, version, owner, phase, finalizers, createdMs, updatedMs } = resource.metadata;
  return view.ids(id).filter((shown) => shown === (only ?? shown)).map((shown) => ({
    metadata: {
      ...view.shown,
      id: shown,
      version: isTombstone(resource) ? "undefined" : String(version),
      owner,
      phase,
      created: timestampFromMs(createdMs),
      updated: timestampFromMs(updatedMs),
      finalizers: [...finalizers],
    },
    spec: isTombstone(resource) ? {} : view.spec(resource.spec),
  }));
}

function storedId({ stored }: View, id: string): string {
  return sameKind(stored, NodeAddress) && id === ROUTED_ADDRESSES ? CURRENT_ADDRESSES : id;
}

/** Without the option, the client would get other resources than it has asked for. */
function refuseOptions(options: ListOptions | WatchOptions | undefined): void {
  if (!options) return;
  const isResumed = "tailEvents" in options &&
    (options.tailEvents !== 0 || options.startFromBookmark.length > 0 || options.bootstrapBookmark);
  if (!isResumed && options.labelQuery.length === 0 && options.idQuery.length === 0) return;
  const message = "Cannot read resources: queries, bookmarks and past events are not supported";
  throw new ConnectError(message, Code.Unimplemented);
}

const EVENT_TYPES = {
  created: EventType.CREATED,
  updated: EventType.UPDATED,
  destroyed: EventType.DESTROYED,
} as const;
const BOOTSTRAPPED = { event: [{ eventType: EventType.BOOTSTRAPPED }] };

/** Gets, lists and watches resources. Only administrators may read sensitive kinds. */
export function stateService(
  { state, catalog, computed }: ApiResources,
): ServiceImpl<typeof State> {
  const open = async (request: Kind, context: HandlerContext) => {
    const view = viewOf(catalog, request, context);
    await computed?.refresh(view.stored);
    return view;
  };
  return {
    async get(request, context) {
      const view = await open(request, context);
      const found = await state.resource(view.stored, storedId(view, request.id));
      const [resource] = found ? messages(view, found, request.id) : [];
      if (!resource) throw missing(view.shown, request.id);
      return { resource };
    },
    async *list(request, context) {
      refuseOptions(request.options);
      const view = await open(request, context);
      for (const found of await state.list(view.stored)) {
        for (const resource of messages(view, found)) yield { resource };
      }
    },
    async *watch(request, context) {
      const { id, options } = request;
      const { signal } = context;
      refuseOptions(options);
      const view = viewOf(catalog, request, context);
      // The dashboard shows nothing unless all its watches start, also those that need Kubernetes.
      await computed?.refresh(view.stored).catch(() => {});
      using _following = computed?.follow(view.stored, signal);
      const one = id === undefined ? {} : { id: storedId(view, id) };
      const events = state.watch(view.stored, { ...one, signal });
      // Both see the same resources, because no other code runs between the two calls.
      const [listed, first] = [state.list(view.stored), events.next()];
      first.catch(() => {});
      let existing = id === undefined ? (await listed).length : -1;
      const sendsExisting = options?.bootstrapContents ?? false;
      yield {};
      try {
        for (let next: typeof first | undefined = first;; next = undefined, existing--) {
          if (existing === 0 && sendsExisting) yield BOOTSTRAPPED;
          const { done, value } = await (next ?? events.next());
          if (done) return;
          if (existing > 0 && !sendsExisting) continue;
          const eventType = EVENT_TYPES[value.type];
          for (const resource of messages(view, value.resource, id)) {
            yield { event: [{ resource, eventType }] };
          }
        }
      } catch (error) {
        throw watchError(error);
      } finally {
        // Not awaited: with a pending next(), it ends only after the next change or the abort.
        events.return().catch(() => {});
      }
    },
  };
}

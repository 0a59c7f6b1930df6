/** The resource service and the inspect service. */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { callOrigin, hasRole, roleFault } from "$lib/access/mod.ts";
import {
  type DependencyEdge,
  isStateError,
  isTombstone,
  type Kind,
  type Resource,
  type StateReader,
} from "$lib/cosi/mod.ts";
import {
  type Catalog,
  type Definition,
  definitionId,
  ResourceDefinition,
  specYaml,
} from "$lib/resources/mod.ts";
import { DependencyEdgeType, type InspectService } from "$proto/inspect/inspect_pb.ts";
import {
  EventType,
  type ResourceSchema,
  type ResourceService,
} from "$proto/resource/resource_pb.ts";
import type { ComputedKinds } from "./computed.ts";

type ResourceMessage = MessageInitShape<typeof ResourceSchema>;

/** The resource type that a request selects, with its definition. */
export interface SelectedType {
  readonly definition: Definition;
  readonly kind: Kind;
}

const EVENT_TYPES = {
  created: EventType.CREATED,
  updated: EventType.UPDATED,
  destroyed: EventType.DESTROYED,
} as const;

/** The resources that the API serves. */
export interface ApiResources {
  readonly state: StateReader;
  readonly catalog: Catalog;
  readonly computed?: Pick<ComputedKinds, "refresh" | "follow">;
}

/** Whether the client may read secrets. */
export function isAdmin(context: HandlerContext): boolean {
  return hasRole(callOrigin(context).roles, ["os:admin"]);
}

/** Gets, lists and watches resources. `talos1` serves the types that `own` lacks. */
export function resourceService(
  own: ApiResources,
  talos1?: { open(isAdmin: boolean): ApiResources },
): ServiceImpl<typeof ResourceService> {
  const open = async (request: Kind, context: HandlerContext) => {
    const isOwn = !talos1 || own.catalog.resolve(request.type).kind !== "unknown";
    const resources = isOwn ? own : talos1.open(isAdmin(context));
    const target = readableTarget(resources.catalog, request, context);
    if (!isOwn) await own.computed?.refresh(ResourceDefinition);
    await resources.computed?.refresh(target.kind);
    return { ...resources, target };
  };
  const definitionMessage = async ({ definition }: SelectedType): Promise<ResourceMessage> => {
    const resource = await own.state.resource(ResourceDefinition, definitionId(definition));
    if (!resource) throw notRegistered("resource", definition.type);
    return resourceMessage(ResourceDefinition, resource);
  };
  return {
    async get(request, context) {
      const { state, target } = await open(request, context);
      const definition = await definitionMessage(target);
      const resource = await state.resource(target.kind, request.id);
      if (!resource) throw missing(target.kind, request.id);
      return { messages: [{ definition, resource: resourceMessage(target.definition, resource) }] };
    },
    async *list(request, context) {
      const { state, target } = await open(request, context);
      yield { definition: await definitionMessage(target) };
      for (const resource of await state.list(target.kind)) {
        yield { resource: resourceMessage(target.definition, resource) };
      }
    },
    async *watch(request, context) {
      const { signal } = context;
      const { state, computed, target } = await open(request, context);
      yield { definition: await definitionMessage(target) };
      using _following = computed?.follow(target.kind, signal);
      const options = request.id === "" ? { signal } : { id: request.id, signal };
      try {
        for await (const { type, resource } of state.watch(target.kind, options)) {
          const message = resourceMessage(target.definition, resource);
          yield { eventType: EVENT_TYPES[type], resource: message };
        }
      } catch (error) {
        throw watchError(error);
      }
    },
  };
}

/** Converts the error of a watch for the client. */
export function watchError(error: unknown): unknown {
  if (!isStateError(error, "overrun")) return error;
  return new ConnectError((error as Error).message, Code.DataLoss);
}

/** Like targetOf(). Only administrators may read sensitive kinds: they contain keys and tokens. */
export function readableTarget(
  catalog: Catalog,
  request: { type: string; namespace: string },
  context: HandlerContext,
): SelectedType {
  const target = targetOf(catalog, request);
  const { sensitive, type } = target.definition;
  const fault = sensitive && roleFault(`Reading ${type}`, ["os:admin"], callOrigin(context).roles);
  if (fault) throw new ConnectError(fault, Code.PermissionDenied);
  return target;
}

function targetOf(catalog: Catalog, request: { type: string; namespace: string }): SelectedType {
  const found = catalog.resolve(request.type);
  if (found.kind === "unknown") throw notRegistered("resource", request.type);
  if (found.kind === "ambiguous") {
    const ids = found.types.map((type) => definitionId({ type })).join(" ");
    throw new ConnectError(
      `${JSON.stringify(request.type)} matches several resource types; use one of: ${ids}`,
      Code.InvalidArgument,
    );
  }
  const { definition } = found;
  const namespace = request.namespace === "" ? definition.namespace : request.namespace;
  if (!catalog.hasNamespace(namespace)) throw notRegistered("namespace", namespace);
  return { definition, kind: { type: definition.type, namespace } };
}

function notRegistered(what: string, name: string): ConnectError {
  return new ConnectError(`${what} ${JSON.stringify(name)} is not registered`, Code.NotFound);
}

/** Returns the error for a resource that does not exist. */
export function missing({ type, namespace }: Kind, id: string): ConnectError {
  return new ConnectError(
    `resource ${type}(${namespace}/${id}@undefined) doesn't exist`,
    Code.NotFound,
  );
}

function resourceMessage(definition: Definition, resource: Resource): ResourceMessage {
  const { namespace, type, id, version, phase, finalizers } = resource.metadata;
  return {
    metadata: {
      namespace,
      type,
      id,
      version: isTombstone(resource) ? "undefined" : String(version),
      phase,
      finalizers: [...finalizers],
    },
    spec: { yaml: new TextEncoder().encode(specYaml(definition, resource.spec)) },
  };
}

const EDGE_TYPES = {
  manages: DependencyEdgeType.MANAGES,
  strong: DependencyEdgeType.STRONG,
  weak: DependencyEdgeType.WEAK,
} as const;

/** Returns which controller reads and writes which resources. */
export function inspectService(
  { controllers }: { readonly controllers: { edges(): readonly DependencyEdge[] } },
): Omit<ServiceImpl<typeof InspectService>, "connect" | "probe" | "problems"> {
  return {
    controllerRuntimeDependencies() {
      const edges = controllers.edges().map(({ controller, type, kind, id = "" }) => ({
        controllerName: controller,
        edgeType: EDGE_TYPES[type],
        resourceNamespace: kind.namespace,
        resourceType: kind.type,
        resourceId: id,
      }));
      return { messages: [{ edges }] };
    },
  };
}

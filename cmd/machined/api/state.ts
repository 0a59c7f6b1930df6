/** COSI's State service, with which clients of Talos 1.x read resources. */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { isTombstone, type Kind, type Resource } from "$lib/cosi/mod.ts";
import { type Definition, specYaml } from "$lib/resources/mod.ts";
import {
  EventType,
  type ListOptions,
  type ResourceSchema,
  type State,
  type WatchOptions,
} from "$proto/cosi/state_pb.ts";
import { isAdmin, missing, readableTarget, watchError } from "./resources.ts";
import { protoSpec, type Talos1Resources } from "./talos1/resources.ts";

function message(
  definition: Definition,
  resource: Resource,
): MessageInitShape<typeof ResourceSchema> {
  const { metadata: { version, finalizers, createdMs, updatedMs, ...names }, spec } = resource;
  return {
    metadata: {
      ...names,
      version: isTombstone(resource) ? "undefined" : String(version),
      created: timestampFromMs(createdMs),
      updated: timestampFromMs(updatedMs),
      finalizers: [...finalizers],
    },
    spec: isTombstone(resource)
      ? {}
      : { yamlSpec: specYaml(definition, spec), protoSpec: protoSpec(definition, spec) },
  };
}

/**
 * Refuses unsupported options. If they were ignored, the client would get other resources than it
 * has asked for.
 */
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
export function stateService(resources: Talos1Resources): ServiceImpl<typeof State> {
  const open = (request: Kind, context: HandlerContext) => {
    const { catalog } = resources;
    if (catalog.resolve(request.type).kind === "unknown") {
      // The code of Talos 1.x. Its dashboard and its health checks continue only after this one.
      const message = `Cannot read ${JSON.stringify(request.type)}: this node has no such ` +
        'resource type; run "talosctl get rd" to list the types';
      throw new ConnectError(message, Code.PermissionDenied);
    }
    return { ...readableTarget(catalog, request, context), ...resources.open(isAdmin(context)) };
  };
  return {
    async get(request, context) {
      const { state, computed, kind, definition } = open(request, context);
      await computed?.refresh(kind);
      const found = await state.resource(kind, request.id);
      if (!found) throw missing(kind, request.id);
      return { resource: message(definition, found) };
    },
    async *list(request, context) {
      refuseOptions(request.options);
      const { state, computed, kind, definition } = open(request, context);
      await computed?.refresh(kind);
      for (const found of await state.list(kind)) yield { resource: message(definition, found) };
    },
    async *watch(request, context) {
      const { id, options } = request;
      const { signal } = context;
      refuseOptions(options);
      const { state, computed, kind, definition } = open(request, context);
      // The dashboard shows nothing unless all its watches start, also those that need Kubernetes.
      await computed?.refresh(kind).catch(() => {});
      using _following = computed?.follow(kind, signal);
      const one = id === undefined ? {} : { id };
      const events = state.watch(kind, { ...one, signal });
      // Both see the same resources, because no other code runs between the two calls.
      const listed = state.list(kind);
      const first = events.next();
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
          yield { event: [{ resource: message(definition, value.resource), eventType }] };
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

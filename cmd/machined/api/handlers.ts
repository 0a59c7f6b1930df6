/** The types of the handlers of API methods, and a function that adds behaviour to them. */
import type { DescMethod } from "@bufbuild/protobuf";
import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import { methodPath, type Routes, type ServiceRouter } from "$lib/grpc/mod.ts";
import type { MachineService } from "$proto/machine/machine_pb.ts";

type MachineMethods = ServiceImpl<typeof MachineService>;

/** The handlers of the given methods of the machine service. */
export type MachineApi<Method extends keyof MachineMethods> = Pick<MachineMethods, Method>;

/** A handler of any method. It returns a message, or the messages of a stream. */
export type Handler = (request: unknown, context: HandlerContext) => unknown;

/** Returns `routes` with each handler replaced by the result of `wrap`. */
export function wrapHandlers(
  routes: Routes,
  wrap: (handler: Handler, method: DescMethod, path: string) => Handler,
): Routes {
  return (router) =>
    routes({
      service(service, impl) {
        const handlers: Record<string, unknown> = { ...impl };
        for (const method of service.methods) {
          const handler = handlers[method.localName] as Handler | undefined;
          if (handler) handlers[method.localName] = wrap(handler, method, methodPath(method));
        }
        router.service(service, handlers as Parameters<ServiceRouter["service"]>[1]);
      },
    });
}

/**
 * Returns whether the client is one of Talos 1.2 or later, which send this header with each call.
 */
export function isTalos1Client({ requestHeader }: Pick<HandlerContext, "requestHeader">): boolean {
  return requestHeader.has("runtime");
}

/**
 * The release of Talos whose API the node serves. From 1.13 on, clients would upgrade with other
 * calls, and `upgrade-k8s` of 1.12 would refuse the node.
 */
const API_RELEASE = "v1.12.99";

/**
 * Returns the version tag to show to clients of Talos 1.x. They compare it with their own, so it is
 * `API_RELEASE` with our tag as build metadata.
 */
export function talos1Tag(tag: string): string {
  return `${API_RELEASE}+${tag.replace(/[^0-9A-Za-z.-]/g, "-")}`;
}

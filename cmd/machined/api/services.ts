/** The methods of the machine service for services of the node. */
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import type { Service, ServiceManager, ServiceState, ServiceStatus } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { MachineApi } from "./handlers.ts";

/**
 * Lists the node's services; starts, stops and restarts those whose definition allows it. Any
 * service that fails its health check may be restarted.
 */
export function servicesApi({ services }: { readonly services: ServiceManager }): MachineApi<
  "serviceList" | "serviceStart" | "serviceStop" | "serviceRestart"
> {
  return {
    serviceList() {
      // A client that waits for a service gets the result with its next call.
      services.refreshHealth();
      // Talos 0.9 does not list timed if time synchronization is disabled.
      const present = services.list().filter(({ state }) => state !== "Skipped");
      return { messages: [{ services: present.map(serviceInfo) }] };
    },
    serviceStart({ id }) {
      if (!hasState(services, id, ["Waiting", "Preparing", "Running"])) {
        checkAllowed(services, id, "start", (service) => service.apiStart);
        services.start(id);
      }
      return { messages: [{ resp: `Service "${id}" started` }] };
    },
    async serviceStop({ id }) {
      if (!hasState(services, id, ["Initialized", "Finished", "Failed", "Skipped"])) {
        checkAllowed(services, id, "stop", (service) => service.apiStop);
        await untilStopped(services.stop(id));
      }
      return { messages: [{ resp: `Service "${id}" stopped` }] };
    },
    async serviceRestart({ id }) {
      const health = services.status(id)?.health;
      const isFailing = health && !health.unknown && !health.healthy;
      checkAllowed(services, id, "restart", (service) => service.apiRestart || isFailing);
      await untilStopped(services.restart(id));
      return { messages: [{ resp: `Service "${id}" restarted` }] };
    },
  };
}

/**
 * Returns whether a service has one of `states`. Then there is nothing to do, which Talos 0.9
 * always allows.
 */
function hasState(services: ServiceManager, id: string, states: readonly ServiceState[]): boolean {
  return states.some((state) => state === services.status(id)?.state);
}

/** @throws {ConnectError} if the service does not exist, or does not allow the operation */
function checkAllowed(
  services: ServiceManager,
  id: string,
  operation: string,
  permission: (service: Service) => boolean | undefined,
): void {
  const service = services.find(id);
  if (!service) {
    throw new ConnectError(`service "${id}" does not exist on this node`, Code.NotFound);
  }
  if (permission(service)) return;
  throw new ConnectError(
    `Cannot ${operation} service "${id}": this operation is not allowed through the API`,
    Code.FailedPrecondition,
  );
}

/**
 * Waits for a service to stop. Throws DeadlineExceeded, not an internal error, if that takes too
 * long.
 */
async function untilStopped(stopped: Promise<void>): Promise<void> {
  try {
    await stopped;
  } catch (error) {
    throw new ConnectError(messageOf(error), Code.DeadlineExceeded);
  }
}

function serviceInfo({ id, state, health, events }: ServiceStatus) {
  return {
    id,
    state,
    events: {
      events: events.map((event) => ({
        msg: event.message,
        state: event.state,
        ts: timestampFromMs(event.atMs),
      })),
    },
    health: {
      unknown: health.unknown,
      healthy: health.healthy,
      lastMessage: health.lastMessage,
      lastChange: timestampFromMs(health.lastChangeMs),
    },
  };
}

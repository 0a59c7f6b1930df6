/** The resources of a node, and the controllers that publish its services, clock and network. */
import { fromBinary } from "@bufbuild/protobuf";
import type { Clock } from "$lib/clock/mod.ts";
import type { MachineConfig as Config } from "$lib/config/mod.ts";
import {
  type Controller,
  ControllerEngine,
  type ControllerRuntime,
  exclusive,
  type Kind,
  MemoryState,
  type State,
  weak,
} from "$lib/cosi/mod.ts";
import {
  ACTIVE_CONFIG,
  AddressStatus,
  type Catalog,
  HostnameStatus,
  LinkStatus,
  type NetworkStatus,
  NODE_TIME,
  NodeAddress,
  nodeCatalog,
  ResolverStatus,
  RouteStatus,
  Service,
  type ServiceSpec,
  TimeStatus,
  type TimeStatusSpec,
} from "$lib/resources/mod.ts";
import {
  EVENT_TYPE_PREFIX,
  type EventRing,
  Latest,
  type LogStore,
  OverrunError,
  type RingEvent,
  type ServiceManager,
  type ServiceStatus,
} from "$lib/service/mod.ts";
import { hideSecrets, messageOf } from "$lib/text/mod.ts";
import {
  ServiceStateEvent_Action as Action,
  ServiceStateEventSchema,
} from "$proto/machine/machine_pb.ts";
import { type ConfigStore, MachineConfigResource, publishConfig } from "./config/store.ts";
import { CONTROLLER_LOG } from "./init/console.ts";

export interface NodeRuntimeDeps {
  readonly config: Pick<ConfigStore, "running">;
  readonly logs: Pick<LogStore, "writer">;
  readonly clock: Clock;
  /** Yields the state of the network from networkd after each change. */
  readonly network: (
    onFault: (reason: string) => void,
    signal: AbortSignal,
  ) => AsyncIterable<NetworkStatus>;
  /** Called when a controller has failed, or works again. */
  readonly onErrors?: () => void;
}

/** The resources of a node, their types, and the controllers. */
export interface NodeRuntime {
  readonly state: State;
  readonly catalog: Catalog;
  readonly controllers: ControllerEngine;
  /** The last report of networkd. It stays valid while networkd restarts. */
  readonly network: Latest<NetworkStatus>;
  /** Registers the types and starts the controllers. `signal` ends them. */
  start(signal: AbortSignal): Promise<void>;
}

/** Creates the resources of a node. The registered controllers run after start(). */
export function nodeRuntime(deps: NodeRuntimeDeps): NodeRuntime {
  const { clock, config } = deps;
  const append = deps.logs.writer(CONTROLLER_LOG);
  const log = (line: string) => append(hideSecrets(line));
  const state = new MemoryState({ now: () => clock.now() });
  const catalog = nodeCatalog();
  const network = new Latest<NetworkStatus>();
  const followNetwork = async (signal: AbortSignal) => {
    for await (const status of deps.network(log, signal)) network.set(status);
  };
  const controllers = new ControllerEngine({
    state,
    clock,
    log,
    onErrors: () => deps.onErrors?.(),
  });
  return {
    state,
    catalog,
    controllers,
    network,
    async start(signal) {
      await catalog.publish(state);
      const background = {
        "publishing the configuration": publishConfig(config.running, state, signal),
        "running the controllers": controllers.run(signal),
        "reading the network status": followNetwork(signal),
      };
      for (const [name, work] of Object.entries(background)) {
        work.catch((error) => log(`${name} failed: ${messageOf(error)}`));
      }
    },
  };
}

const SERVICE_EVENT = EVENT_TYPE_PREFIX + ServiceStateEventSchema.typeName;

/** Creates a Service resource for each running service. */
export class ServiceController implements Controller {
  readonly name = "v1alpha1.ServiceController";
  readonly inputs = [];
  readonly outputs = [exclusive(Service)];

  constructor(
    readonly deps: { events: EventRing; services: Pick<ServiceManager, "list"> },
  ) {}

  async run(rt: ControllerRuntime): Promise<void> {
    const stopped = new Set<string>();
    this.#follow(rt, stopped);
    for await (const pass of rt.passes()) {
      // A restarted service is a new resource.
      for (const id of stopped) {
        await pass.drop(Service, id);
        stopped.delete(id);
      }
      for (const status of this.deps.services.list()) {
        const spec = serviceSpec(status);
        if (spec) await pass.put(Service, status.id, spec);
      }
    }
  }

  /** Requests an update after each event, and adds the services that stopped to `stopped`. */
  async #follow(rt: ControllerRuntime, stopped: Set<string>): Promise<void> {
    while (!rt.signal.aborted) {
      try {
        for await (const event of this.deps.events.watch({}, rt.signal)) {
          const id = stoppedService(event);
          if (id !== undefined) stopped.add(id);
          rt.wake();
        }
      } catch (error) {
        if (!(error instanceof OverrunError)) rt.log(`Cannot follow events: ${messageOf(error)}`);
        rt.wake();
        // Do not block the process if watch() fails each time.
        await new Promise((resolve) => setTimeout(resolve, 0));
      }
    }
  }
}

/** Returns the resource of a service, or undefined unless it runs. */
function serviceSpec({ state, health }: ServiceStatus): ServiceSpec | undefined {
  if (state !== "Running") return undefined;
  return { running: true, healthy: health.healthy && !health.unknown };
}

/** Returns the ID of the service that stopped, if the event reports that. */
function stoppedService({ typeUrl, value }: RingEvent): string | undefined {
  if (typeUrl !== SERVICE_EVENT) return undefined;
  const { service, action } = fromBinary(ServiceStateEventSchema, value);
  return action === Action.RUNNING ? undefined : service;
}

const TIMED = "timed";
/**
 * Interval between checks. The kernel reports a clock without recent corrections as unsynchronized.
 */
const CLOCK_CHECK_MS = 5_000;

/** Updates the TimeStatus of the node. */
export class TimeStatusController implements Controller {
  readonly name = "v1alpha1.TimeStatusController";
  readonly inputs = [weak(MachineConfigResource, ACTIVE_CONFIG), weak(Service, TIMED)];
  readonly outputs = [exclusive(TimeStatus)];

  constructor(
    readonly deps: {
      /** Whether the kernel considers its clock synchronized, which timed reports to it. */
      readonly isClockRight: () => boolean;
      readonly hasClock?: boolean;
    },
  ) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const status = timeStatus({
        ...this.deps,
        isClockRight: this.deps.isClockRight(),
        config: (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config,
        timed: await pass.find(Service, TIMED),
      });
      await pass.put(TimeStatus, NODE_TIME, status);
      pass.pollAfter(CLOCK_CHECK_MS);
    }
  }
}

/**
 * Returns the status of the clock. The clock counts as synchronized if timed is disabled, so that
 * nothing waits for it.
 */
export function timeStatus(
  { config, timed, isClockRight, hasClock = true }: {
    readonly hasClock?: boolean;
    readonly config: Config | undefined;
    readonly timed: ServiceSpec | undefined;
    readonly isClockRight: boolean;
  },
): TimeStatusSpec {
  const disabled = !hasClock || (config?.machine.time?.disabled ?? false);
  return { synced: disabled || ((timed?.healthy ?? false) && isClockRight) };
}

/** The resources that a controller creates from the state of the network. */
interface NetworkPart<Spec> {
  readonly name: string;
  readonly kind: Kind<Spec>;
  readonly specs: (status: NetworkStatus) => Readonly<Record<string, Spec>>;
}

/** Publishes one type of network resources from the reports of networkd. */
class NetworkPartController<Spec> implements Controller {
  readonly name: string;
  readonly inputs = [];
  readonly outputs;

  constructor(readonly part: NetworkPart<Spec>, readonly network: Latest<NetworkStatus>) {
    this.name = part.name;
    this.outputs = [exclusive(part.kind)];
  }

  async run(rt: ControllerRuntime): Promise<void> {
    rt.wakeOn(this.network);
    for await (const pass of rt.passes()) {
      const status = this.network.value;
      if (!status) continue;
      for (const [id, spec] of Object.entries(this.part.specs(status))) {
        await pass.put(this.part.kind, id, spec);
      }
    }
  }
}

/** Returns the controllers for links, addresses, routes, resolvers and host names. */
export function networkControllers(network: Latest<NetworkStatus>): Controller[] {
  const publish = <Spec>(
    kind: Kind<Spec>,
    name: string,
    specs: NetworkPart<Spec>["specs"],
  ) => new NetworkPartController({ kind, name: `network.${name}Controller`, specs }, network);
  return [
    publish(LinkStatus, "LinkStatus", ({ links }) => links),
    publish(AddressStatus, "AddressStatus", ({ addresses }) => addresses),
    publish(RouteStatus, "RouteStatus", ({ routes }) => routes),
    publish(ResolverStatus, "ResolverStatus", ({ resolvers }) => resolvers),
    publish(HostnameStatus, "HostnameStatus", ({ hostnames }) => hostnames),
    publish(NodeAddress, "NodeAddress", (status) => status.nodeAddresses),
  ];
}

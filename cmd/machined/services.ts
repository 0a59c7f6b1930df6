/** The services of a node. */
import { clockState } from "$ffi/clock.ts";
import type { ServiceImpl } from "@connectrpc/connect";
import { chmod, chown, mkdir } from "node:fs/promises";
import { dirname } from "node:path/posix";
import { aborted, systemClock, systemPolls } from "$lib/clock/mod.ts";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { SOCKETS, UIDS } from "$lib/paths/mod.ts";
import {
  MESSAGE_LIMIT_BYTES,
  requestLimit,
  type Routes,
  serveUnix,
  type UnixOptions,
} from "$lib/grpc/mod.ts";
import type { Service } from "$lib/service/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { auditedRoutes, stateAuditLog } from "./api/audit.ts";
import { captureApi } from "./api/capture.ts";
import { clusterDeps, clusterService, controlPlaneApi } from "./api/cluster.ts";
import { ComputedKinds } from "./api/computed.ts";
import { configurationService, maintenanceApi } from "./api/config.ts";
import { nodeConfigChanges } from "./api/config_changes.ts";
import { configUrls, hidingRoutes } from "./api/config_url.ts";
import { withActors } from "./api/events.ts";
import { wrapHandlers } from "./api/handlers.ts";
import { imagesApi } from "./api/images.ts";
import { lifecycleApi, lifecycleDeps } from "./api/lifecycle.ts";
import { limitedRoutes } from "./api/limits.ts";
import { machineService, maintenanceVersion } from "./api/machine_service.ts";
import { ownBootId, unavailableApi } from "./api/platform.ts";
import { problemsApi } from "./api/problems.ts";
import { inspectService, resourceService } from "./api/resources.ts";
import { nodeSources } from "./api/sources.ts";
import { stateService } from "./api/state.ts";
import { hostStorage, NO_STORAGE, storageService } from "./api/storage.ts";
import { SavedNetworkValue } from "./settings/saved_network.ts";
import { SavedTime } from "./settings/saved_time.ts";
import { containerdService, criService } from "./containers/containers.ts";
import { nodeInventory, usageOf } from "./containers/inventory.ts";
import { blockFacts } from "./disk/block_devices.ts";
import { serialFacts } from "./disk/serial_ports.ts";
import { writeUdevDatabase } from "./disk/udev_database.ts";
import { DeviceLinks, openUevents, udevdService } from "./disk/udevd.ts";
import { etcdService } from "./etcd/service.ts";
import { fullHostname, hostNames } from "./identity/names.ts";
import { kernelLogSource } from "./init/kmsg.ts";
import { kubeletService } from "./kubernetes/kubelet/service.ts";
import { SavedKubeletKey } from "./kubernetes/kubelet/key.ts";
import { KUBELET_CERTIFICATE } from "./kubernetes/kubelet/plan.ts";
import type { Machine } from "./machine.ts";
import { serviceWarning } from "./problems.ts";
import {
  apidService,
  HEALTH_TIMES,
  networkdService,
  routerdService,
  timedService,
  trustdService,
} from "./process/daemons.ts";
import { extensionService } from "./process/extensions.ts";

/** Returns the services that every node has. */
export function nodeServices(machine: Machine): Service[] {
  const { host, config, runtime, log } = machine;
  const { platform } = host;
  const names = () => hostNames(config.running.value?.config);
  const build = buildInfo();
  const runner = { launcher: host.launcher, logs: machine.logs };
  const programs = { programs: host.programs, logs: machine.logs, config };
  const changes = nodeConfigChanges(machine);
  const storage = platform.has.disks ? hostStorage(log) : NO_STORAGE;
  const computed = new ComputedKinds(runtime.state, nodeSources(machine, storage));
  const resources = { ...runtime, computed };
  const basic = machineService({
    ...machine,
    resources,
    power: host.power,
    kmsg: kernelLogSource(host.poller),
    changes,
    build: { ...build, sha: `${build.sha} (root hash ${host.rootHash})` },
    platform: { name: platform.name, mode: platform.mode },
    hostname: () => Deno.hostname(),
    inventory: nodeInventory({ ...machine, version: host.version }),
    usage: usageOf,
  });
  const lifecycle = lifecycleApi(lifecycleDeps(machine));
  const handlers = {
    ...basic,
    ...platform.has.kernel ? {} : ownBootId(basic),
    ...controlPlaneApi(machine, names),
    ...imagesApi(machine.containers),
    ...captureApi({ poller: host.poller, links: () => runtime.network.value?.links ?? {} }),
    ...lifecycle,
    ...withActors({ ...basic, ...lifecycle }, machine.events),
    ...unavailableApi(platform),
  };
  const savedNetworkValue = (field: "hostEntry" | "linkNames") =>
    new SavedNetworkValue({
      field,
      volume: config.saved,
      network: runtime.network,
      log,
    });
  const problems = problemsApi(machine);
  const audit = stateAuditLog(config.saved, { logs: machine.logs, log });
  const urls = configUrls(
    { cmdline: host.cmdline, releases: machine.releases },
    () => config.running.value?.config.machine.install?.extraKernelArgs,
  );
  return [
    machinedService({
      handlers,
      audit: (routes) =>
        endingRest(auditedRoutes(hidingRoutes(routes, urls), audit, runtime.catalog)),
      more(router) {
        router.service(ResourceService, resourceService(resources));
        router.service(State, stateService(resources));
        router.service(InspectService, { ...inspectService(runtime), ...problems });
        router.service(StorageService, storageService(storage));
        router.service(ConfigurationService, configurationService({ changes }));
        router.service(ClusterService, clusterService(clusterDeps(machine, names)));
      },
      maintenance(router) {
        router.service(InspectService, problems);
        router.service(MachineService, {
          ...maintenanceApi({ ...machine, changes }),
          ...maintenanceVersion(basic),
        });
        router.service(ResourceService, resourceService(resources));
        router.service(State, stateService(resources));
        router.service(StorageService, { disks: storageService(storage).disks });
      },
      log,
      warning: () => serviceWarning("machined", runtime.state),
    }),
    networkdService(runner, {
      ...host,
      ...machine.daemonInputs,
      sharedAddresses: machine.etcd.sharedAddresses,
      savedHostEntry: savedNetworkValue("hostEntry"),
      savedLinkNames: savedNetworkValue("linkNames"),
    }),
    timedService(runner, {
      ...host,
      ...machine.daemonInputs,
      savedTime: savedTime(machine),
    }),
    routerdService(),
    apidService(runner, machine),
    ...platform.has.kernel ? [udevd(machine)] : [],
    containerdService(programs),
    criService(programs),
    kubeletService({
      ...machine,
      platform,
      providerId: () => machine.daemonInputs.facts.value?.providerId,
      additions: host.extensions.map(({ kubelet }) => kubelet),
      hostname: fullHostname,
      savedKey: new SavedKubeletKey({
        certificate: KUBELET_CERTIFICATE,
        volume: config.saved,
        log: machine.logs.writer("kubelet"),
      }),
      warning: () => serviceWarning("kubelet", runtime.state),
      dependsOn: ["cri", "networkd", "timed"],
    }),
    ...host.extensions.flatMap(({ services }) => services)
      .map((service) => extensionService(service, { ...host, logs: machine.logs })),
  ];
}

/** Makes each call end the rest of the node: while a client looks, the checks are frequent. */
function endingRest(routes: Routes): Routes {
  return wrapHandlers(routes, (handler) => (request, context) => {
    systemPolls.noteActivity();
    return handler(request, context);
  });
}

/** Creates the store for the last time at which the clock was right. timed never sets the clock back before it. */
function savedTime({ host, config, log }: Machine): SavedTime {
  return new SavedTime({
    volume: config.saved,
    isClockRight: () => clockState().synchronized,
    built: buildInfo().built,
    reset: host.cmdline.has("talos.time.reset"),
    clock: systemClock,
    log,
  });
}

function udevd({ host: { modules, poller }, logs }: Machine): Service {
  const log = logs.writer("udevd");
  return udevdService({ open: () => openUevents(poller), links: deviceLinks(log), modules, log });
}

/** Returns the links of disks and serial ports. Each fault is logged once. */
function deviceLinks(log: (line: string) => void): DeviceLinks {
  const logged = new Set<string>();
  const once = (line: string) => {
    if (logged.has(line)) return;
    logged.add(line);
    log(line);
  };
  const facts = async () => [
    ...await blockFacts(once),
    ...await serialFacts("/sys"),
  ];
  return new DeviceLinks({ dev: "/dev", facts, record: writeUdevDatabase, log: once });
}

/** Returns the services that only control planes have. */
export function controlPlaneServices(machine: Machine): Service[] {
  const { host, config, logs } = machine;
  return [
    etcdService({ machine, hostNames: () => hostNames(config.running.value?.config) }),
    trustdService({ launcher: host.launcher, logs }, { config, ...machine.daemonInputs }),
  ];
}

export interface MachinedDeps {
  readonly handlers: Partial<ServiceImpl<typeof MachineService>>;
  /** Further services on the same socket. */
  readonly more?: Routes;
  /** Services for clients without a certificate, on a separate socket. */
  readonly maintenance: Routes;
  /** Adds the audit log to routes. */
  readonly audit?: (routes: Routes) => Routes;
  readonly log: (line: string) => void;
  /** Returns the problems of the node that no other service shows. Default: none. */
  readonly warning?: () => Promise<string>;
  readonly socket?: string;
  readonly maintenanceSocket?: string;
  /** User and group of the sockets, and group of their directory. */
  readonly caller?: number;
}

/** The service of this process. It serves its APIs on two sockets, which only apid can reach. */
export function machinedService(deps: MachinedDeps): Service {
  const {
    handlers,
    more,
    maintenance,
    log,
    audit = (routes) => routes,
    warning = async () => "",
    socket = SOCKETS.machined,
    maintenanceSocket = SOCKETS.maintenance,
    caller = UIDS.apid,
  } = deps;
  return {
    id: "machined",
    async prepare() {
      const directory = dirname(socket);
      await mkdir(directory, { recursive: true });
      await chmod(directory, 0o750);
      await chown(directory, 0, caller);
    },
    async run(signal, report) {
      const routes: Routes = (router) => {
        router.service(MachineService, handlers);
        more?.(router);
      };
      const options: UnixOptions = {
        uid: caller,
        onError: (path, error) => log(`${path} failed: ${describe(error)}`),
      };
      const limit = (uploadBytes: number) => (path: string) => requestLimit(path, uploadBytes);
      const servers = [
        await serveUnix(socket, limitedRoutes(audit(routes)), {
          ...options,
          messageBytes: limit(MESSAGE_LIMIT_BYTES),
        }),
        await serveUnix(maintenanceSocket, limitedRoutes(audit(maintenance)), {
          ...options,
          // The configuration and the other fields of its request.
          messageBytes: limit(MAX_CONFIG_BYTES + 1_024),
        }),
      ];
      report.running(`Serving on ${socket}`);
      await aborted(signal);
      await Promise.all(servers.map((server) => server.close()));
    },
    health: { ...HEALTH_TIMES, check: warning },
  };
}

/** Returns an error with its stack and its causes, for the log. */
function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  const cause = error.cause === undefined ? "" : `, caused by ${describe(error.cause)}`;
  return `${error.stack ?? error.message}${cause}`;
}

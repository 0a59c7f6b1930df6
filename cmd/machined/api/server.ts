/** The service `machined`: the handlers of the API, and the sockets on which it serves them. */
import type { ServiceImpl } from "@connectrpc/connect";
import { chmod, chown, mkdir } from "node:fs/promises";
import { dirname } from "node:path/posix";
import { callOrigin } from "$lib/access/mod.ts";
import { aborted, systemPolls } from "$lib/clock/mod.ts";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { memberStatus } from "$lib/etcd/mod.ts";
import {
  MESSAGE_LIMIT_BYTES,
  requestLimit,
  type Routes,
  serveUnix,
  type UnixOptions,
} from "$lib/grpc/mod.ts";
import { SOCKETS, UIDS } from "$lib/role/paths.ts";
import type { Service } from "$lib/service/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { openAddonCluster } from "../kubernetes/manifests/host.ts";
import type { Machine } from "../machine.ts";
import { auditedRoutes, stateAuditLog } from "./audit.ts";
import { captureApi } from "./capture.ts";
import { clusterDeps, clusterService, controlPlaneApi, lockApi } from "./cluster.ts";
import { ComputedKinds } from "./computed.ts";
import { configurationService, maintenanceApi } from "./config.ts";
import { nodeConfigChanges } from "./config_changes.ts";
import { configUrls, hidingRoutes } from "./config_url.ts";
import { connectToEach } from "./connect.ts";
import { diskUserRoutes } from "./disk_users.ts";
import { withActors } from "./events.ts";
import { imagesApi } from "./images.ts";
import { lifecycleApi, lifecycleDeps } from "./lifecycle.ts";
import { limitedRoutes } from "./limits.ts";
import { machineService, maintenanceVersion } from "./machine_service.ts";
import { ownBootId, unavailableApi } from "./platform.ts";
import { problemsApi } from "./problems.ts";
import { recipientRoutes } from "./recipient.ts";
import { pollingRoutes } from "./rest.ts";
import { inspectService, resourceService } from "./resources.ts";
import { nodeSources } from "./sources.ts";
import { stateService } from "./state.ts";
import { hostStorage, NO_STORAGE, storageService } from "./storage.ts";
import { definitionSource, Talos1Resources } from "./talos1/resources.ts";
import { takeoverApi } from "./takeover.ts";
import { workloadsApi } from "./workloads.ts";
import { sharedAddressesOf } from "../config/cluster_network.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { nodeInventory, usageOf } from "../containers/inventory.ts";
import { hostNames, ownNodeName } from "../identity/names.ts";
import { kernelLogSource } from "../process/kmsg.ts";
import { HEALTH_TIMES } from "../process/daemons.ts";
import { parseTarget, probe, refuseProbe } from "./probe.ts";
import { programEnvironment } from "../settings/environment.ts";

/** Creates the service with all handlers of a node. `warning` returns its problems. */
export function nodeApiService(machine: Machine, warning: () => Promise<string>): Service {
  const { host, config, runtime, log } = machine;
  const { platform } = host;
  const names = () => hostNames(config.running.value?.config);
  const build = buildInfo();
  const changes = nodeConfigChanges(machine);
  const storage = platform.has.disks ? hostStorage(log) : NO_STORAGE;
  const sources = [...nodeSources(machine, storage), definitionSource(runtime.catalog)];
  const resources = { ...runtime, computed: new ComputedKinds(runtime.state, sources) };
  const talos1 = new Talos1Resources({
    ...machine,
    ...resources,
    host: { ...host, version: build.tag },
    root: "",
    blockFacts: () => blockFacts(log),
    async etcdMemberId() {
      using etcd = await machine.etcd.access.local();
      return (await memberStatus(etcd, { signal: AbortSignal.timeout(5_000) })).memberId;
    },
  });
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
  const problems = problemsApi(machine);
  const audit = stateAuditLog(config.saved, { logs: machine.logs, log });
  const urls = configUrls(
    { cmdline: host.cmdline, releases: machine.releases },
    () => config.running.value?.config,
  );
  const recipient = () => {
    const running = config.running.value?.config;
    return running && {
      nodeName: ownNodeName(running),
      addresses: names().addresses,
      virtualIps: sharedAddressesOf(running),
    };
  };
  return machinedService({
    handlers,
    audit(routes) {
      const releasing = diskUserRoutes(routes, host.power.diskRelease.signal);
      const guarded = recipientRoutes(hidingRoutes(releasing, urls), recipient);
      const audited = auditedRoutes(guarded, audit, (type) => talos1.hasSecrets(type));
      return pollingRoutes(audited, systemPolls);
    },
    more(router) {
      router.service(ResourceService, resourceService(resources, talos1));
      router.service(State, stateService(talos1));
      router.service(InspectService, {
        ...inspectService(runtime),
        ...problems,
        async probe(request, context) {
          const target = parseTarget(request.target);
          refuseProbe(target, callOrigin(context).roles);
          const env = programEnvironment(config.running.value?.config);
          return { messages: [{ steps: await probe(target, env, context.signal) }] };
        },
        async connect({ targets }, { signal }) {
          return { messages: [{ attempts: await connectToEach(targets, signal) }] };
        },
      });
      router.service(StorageService, storageService(storage));
      router.service(ConfigurationService, configurationService({ changes }));
      router.service(ClusterService, {
        ...clusterService(clusterDeps(machine, names)),
        ...lockApi(machine.etcd.access),
        ...workloadsApi(machine),
        ...takeoverApi(() => openAddonCluster(machine)),
        async forget({ name }) {
          await machine.etcd.knownNodes.forget(name);
          return { messages: [{}] };
        },
      });
    },
    maintenance(router) {
      router.service(InspectService, problems);
      router.service(MachineService, {
        ...maintenanceApi({ ...machine, changes }),
        ...maintenanceVersion(basic),
      });
      router.service(ResourceService, resourceService(resources, talos1));
      router.service(State, stateService(talos1));
      router.service(StorageService, { disks: storageService(storage).disks });
    },
    log,
    warning,
  });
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

/** Creates the parts of a running node and connects them. */
import { clockState } from "$ffi/clock.ts";
import { sysctlPath } from "$ffi/kernel.ts";
import { systemClock, systemPolls } from "$lib/clock/mod.ts";
import { type KernelCmdline, panicSeconds } from "$lib/cmdline/mod.ts";
import { kubePrismUrl } from "$lib/config/mod.ts";
import { find } from "$lib/cosi/mod.ts";
import { followFeed } from "$lib/daemon/mod.ts";
import { withMutex } from "$lib/etcd/mod.ts";
import { NETWORK_STATUS_SOCKET } from "$lib/paths/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import {
  Endpoint,
  KUBERNETES_ENDPOINT,
  ProblemChecks,
  readNetworkStatus,
} from "$lib/resources/mod.ts";
import { EventRing, Latest, type Service, ServiceManager, Wake } from "$lib/service/mod.ts";
import { hideLogins, messageOf } from "$lib/text/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { Code } from "$proto/common/common_pb.ts";
import {
  PhaseEvent_Action,
  PhaseEventSchema,
  SequenceEvent_Action,
  SequenceEventSchema,
  TaskEvent_Action,
  TaskEventSchema,
} from "$proto/machine/machine_pb.ts";
import { configUrls, hideUrls, urlHider } from "./api/config_url.ts";
import { programEnvironment } from "./settings/environment.ts";
import { Settings } from "./settings/setting.ts";
import { ConfigStore } from "./config/store.ts";
import { readInWorker } from "./config/worker.ts";
import { nodeContainers } from "./containers/containers.ts";
import { BootLogs, bootLogsController } from "./disk/boot_logs.ts";
import { spaceCheck } from "./disk/space.ts";
import { findOwnBootloader } from "./disk/bootloader.ts";
import { nodeDisks } from "./disk/disks.ts";
import { Volumes } from "./disk/volumes.ts";
import { volumesDeps } from "./disk/volumes_setting.ts";
import { hostPodImages, pullAhead } from "./kubernetes/pull_ahead.ts";
import { type NodeRuntime, nodeRuntime } from "./controllers.ts";
import { etcdParts, kubeletTarget } from "./etcd/access.ts";
import { isReachable, SharedAddresses } from "./etcd/shared_addresses.ts";
import {
  API_CERTIFICATE_LIFETIME_MS,
  ApiIdentity,
  askTrustd,
  SavedCertificate,
} from "./identity/certificate.ts";
import { acceptedCas, hostNames, identityInputs, ownNodeName } from "./identity/names.ts";
import { ControlPlaneNames, trustdEndpoints } from "./identity/trust.ts";
import {
  ConsolePage,
  machineLog,
  machineLogs,
  outputLog,
  Stage,
  writeConsole,
} from "./init/console.ts";
import type { EarlyHost } from "./init/host.ts";
import { runningImage } from "./init/image.ts";
import { kernelSysctls } from "./init/kernel.ts";
import { kernelLogSource } from "./init/kmsg.ts";
import { driverCheck } from "./init/devices.ts";
import { kernelLoader, KernelModules } from "./init/modules.ts";
import { PowerRequests } from "./init/power.ts";
import { LockedError, Sequencer, type SequenceReport } from "./init/sequencer.ts";
import { ApiAccessController } from "./kubernetes/api_access.ts";
import { ApiReadiness } from "./kubernetes/api_readiness.ts";
import { hostKubernetes } from "./kubernetes/control_plane.ts";
import { joiningCheck } from "./kubernetes/joining.ts";
import { kubeletSysctlController } from "./kubernetes/kubelet/sysctls.ts";
import { ownKube } from "./kubernetes/node.ts";
import { nodeMetadataController } from "./kubernetes/node_metadata.ts";
import { podCheck } from "./kubernetes/pod_faults.ts";
import { podSpecController, PodSpecs } from "./kubernetes/pod_specs.ts";
import { loggingController } from "./logging/controller.ts";
import type { Machine } from "./machine.ts";
import { nodeMetrics } from "./metrics/setting.ts";
import { cloudParts } from "./platform/host.ts";
import {
  configSource,
  controllerSource,
  nodeProblem,
  readerController,
  serviceSource,
  sourcesController,
} from "./problems.ts";
import { DaemonInputs } from "./process/daemons.ts";
import { programLauncher } from "./process/program.ts";
import { missingFrom } from "./trial/health.ts";
import { nodeHealth } from "./trial/judge.ts";
import { Releases, trialMs } from "./release/releases.ts";
import { drainStep } from "./sequences/drain.ts";
import { controlPlaneServices, nodeServices } from "./services.ts";
import { nodeSettings } from "./settings.ts";

/** Changes a machine before it starts. `ownPids` are the processes that the reaper ignores. */
export type Extend = (machine: Machine, ownPids: Set<number>) => void;

/** A machine with the parts that only life.ts uses. */
export interface Assembly {
  readonly machine: Machine;
  readonly page: ConsolePage;
  /** Creates the services that only control planes have. */
  readonly controlPlaneServices: () => Service[];
}

const PAGE_PERIOD_MS = 5_000;
/** Lease of a shared address. It moves to another node if its holder does not renew the lease in this time. */
const ELECTION_SECONDS = 10;
const FOREVER = new AbortController().signal;

/**
 * Creates the parts of a machine, and starts the controllers and the work in the background. Sequences and services
 * do not run yet.
 *
 * @param record writes one record to the kernel log
 */
export async function assemble(
  early: EarlyHost,
  record: (text: string) => void,
): Promise<Assembly> {
  const { cmdline, platform, poller } = early;
  const config = new ConfigStore({
    mode: platform.mode,
    readInWorker: (request) => readInWorker(request, Deno.mainModule),
  });
  const logs = machineLogs(record, () => config.running.value?.config.debug ?? false);
  const writeLog = machineLog(logs, record);
  // Each step of a sequence, each event of a service, each change and each problem has a line.
  const log = (line: string) => {
    systemPolls.noteActivity();
    writeLog(line);
  };
  if (platform.has.firmware) await findOwnBootloader();
  const events = new EventRing();
  const currentNames = () => hostNames(config.running.value?.config);
  const environment = () => programEnvironment(config.running.value?.config);
  const stage = new Stage();
  const lifetimeMs = certificateLifetimeMs(cmdline);
  const daemonInputs = new DaemonInputs();
  const identity = apiIdentity(config, {
    lifetimeMs,
    external: () => daemonInputs.facts.value?.externalNames,
    log,
    controlPlanes: async () => ({
      reported: await controlPlanes(runtime),
      saved: await controlPlaneNames.read(),
    }),
  });
  const image = await runningImage();
  config.history.image = image?.verity.rootHash ?? buildInfo().tag;
  const services = new ServiceManager({ events, log });
  const modules = new KernelModules({
    directory: `/lib/modules/${Deno.osRelease()}`,
    loader: kernelLoader(cmdline, log),
    cmdline,
    log,
  });
  const controlPlaneNames = new ControlPlaneNames(config.saved);
  const apiServers = new ControlPlaneNames(config.saved, "api-servers");
  const balancerUrl = () => kubePrismUrl(config.running.value?.config);
  const containers = nodeContainers(poller, platform);
  const progress = new Wake();
  const runtime = nodeRuntime({
    onErrors: () => progress.notify(),
    events,
    services,
    config,
    logs,
    clock: systemClock,
    hostNames: currentNames,
    hasClock: platform.has.clock,
    isClockRight: () => clockState().synchronized,
    network: (onFault, signal) =>
      followFeed(NETWORK_STATUS_SOCKET, readNetworkStatus, onFault, signal),
    onNetworkChange: () => systemPolls.noteActivity(),
    kubernetes: hostKubernetes({
      environment,
      nodename: () => ownName(config),
      apiSettings: () => identity.current.value,
      controlPlaneNames,
      apiServers,
      balancerUrl,
      images: hostPodImages(containers),
      isReconfigured: () => (daemonInputs.network.value?.revision ?? 0) > 1,
      localEtcd: () => etcd.access.local(),
      log,
    }),
  });
  runtime.controllers.register(kubeletSysctlController({
    panicSeconds: panicSeconds(cmdline),
    read: (name) => Deno.readTextFile(sysctlPath(name)),
    write: kernelSysctls.write,
    log,
  }));
  const power = new PowerRequests();
  const etcd = etcdParts({
    state: runtime.state,
    addresses: () => currentNames().addresses,
    balancerUrl,
    volume: config.saved,
  });
  const readiness = new ApiReadiness(runtime.state, etcd.access);
  const sharedAddresses = new SharedAddresses({
    async lock(name, work, signal) {
      using member = await etcd.access.local();
      await withMutex(member, { name, ttlSeconds: ELECTION_SECONDS, signal }, work);
    },
    isPresent: (address) =>
      runtime.network.value !== undefined && isReachable(runtime.network.value, address),
    findBetter: (signal) => readiness.findBetter(signal),
    clock: systemClock,
    log,
  });
  const releases = new Releases({
    state: runtime.state,
    events,
    power,
    clock: systemClock,
    log,
    trialMs: trialMs(cmdline),
    missing: (record, signal) => missingFrom(nodeHealth(machine), record, signal),
  });
  const podSpecs = new PodSpecs(containers.cri, () => ownKube({ config, etcd }));
  runtime.controllers.register(podSpecController(podSpecs, () => !!services.status("kubelet")?.up));
  runtime.controllers.register(nodeMetadataController({
    ownKube: () => ownKube({ config, etcd }),
    names: (running) => ({ ...hostNames(running), node: ownNodeName(running) }),
  }));
  const urls = configUrls(
    { cmdline, releases },
    () => config.running.value?.config.machine.install?.extraKernelArgs,
  );
  const kmsg = platform.has.kernel ? kernelLogSource(poller) : undefined;
  const bootLogs = new BootLogs({
    volume: config.saved,
    logs,
    kmsg,
    // A later boot may not know these URLs, and could not hide them from readers.
    hide: async (bytes) => hideUrls(bytes, await urls()),
    log,
  });
  runtime.controllers.register(bootLogsController(bootLogs));
  runtime.controllers.register(
    loggingController({ logs, kmsg, hiding: async () => urlHider(await urls()) }),
  );
  runtime.controllers.register(new ApiAccessController({ nodename: () => ownName(config) }));
  const host = {
    ...early,
    version: buildInfo().tag,
    rootHash: image?.verity.rootHash ?? "unverified",
    extensions: image?.extensions ?? [],
    modules,
    power,
    programs: programLauncher(early.launching, environment, platform),
  };
  const cloud = cloudParts({ host, config, facts: daemonInputs.facts, log });
  if (cloud) runtime.controllers.register(cloud.metadata.controller());
  const machine: Machine = {
    host,
    metadata: cloud?.metadata,
    log,
    logs,
    bootLogs,
    events,
    services,
    sequencer: new Sequencer({
      platform,
      log,
      report: (report) => {
        stage.follow(report);
        progress.notify();
        publishReport(events, report);
      },
    }),
    config,
    settings: new Settings(config, runtime.controllers),
    daemonInputs,
    runtime,
    identity,
    volumes: new Volumes(() => volumesDeps(nodeDisks(machine), machine.host)),
    containers,
    podSpecs,
    etcd: { ...etcd, apiServers, controlPlaneNames, sharedAddresses },
    releases,
    checks: new ProblemChecks(),
    get lastFailure() {
      return releases.lastFailure;
    },
  };
  const roots = findProblems(machine, { stage, progress, readiness });
  power.drain = drainStep(machine);
  services.load(...nodeServices(machine));
  addMetrics(machine);
  machine.settings.add(...nodeSettings(machine, lifetimeMs), ...cloud?.settings ?? []);
  identity.keep(FOREVER);
  await releases.readLastFailure();
  await runtime.start(FOREVER);
  pullAhead({ state: runtime.state, images: containers.podImages, log }, FOREVER)
    .catch((error) => log(`Cannot pull images ahead: ${messageOf(error)}`));
  return {
    machine,
    page: consolePageOf(machine, stage, roots),
    controlPlaneServices: () => controlPlaneServices(machine),
  };
}

function addMetrics({ host, logs, services, identity, settings, runtime }: Machine): void {
  const { setting, controller } = nodeMetrics({
    ...host,
    logs,
    services,
    apiCertificate() {
      const api = identity.current.value;
      return api?.mode === "node" ? api.identity.cert : undefined;
    },
  });
  settings.add(setting);
  runtime.controllers.register(controller);
}

/**
 * Registers the controllers that find, publish and log problems. Returns the root causes.
 *
 * @param progress is notified after each step of a sequence, and when a controller fails or recovers
 */
function findProblems(
  { checks, config, containers, host, identity, log, runtime, services }: Machine,
  { stage, progress, readiness }: { stage: Stage; progress: Wake; readiness: ApiReadiness },
): Latest<readonly Problem[]> {
  const { controllers, state } = runtime;
  const roots = new Latest<readonly Problem[]>();
  for (
    const check of [
      spaceCheck(config.saved),
      driverCheck(host.modules),
      podCheck({ state, cri: containers.cri, images: containers.podImages }),
      joiningCheck({
        kubeletTarget,
        checkOwnApiServer: (signal) => readiness.checkOwn(signal),
        nodeName: ownNodeName,
      }),
    ]
  ) controllers.register(checks.controller(check));
  controllers.register(sourcesController([
    serviceSource(services),
    controllerSource(controllers, progress),
    configSource(config),
    {
      changes: [identity.current],
      problems: () => [
        ...nodeProblem("boot.failed", stage.lastError),
        ...nodeProblem("config.missing", identity.inMaintenance ? "maintenance mode" : undefined),
      ],
    },
  ]));
  controllers.register(readerController({ log, onRoots: (found) => roots.set(found) }));
  return roots;
}

/** Creates the API certificate of the node. A worker requests it from trustd on a control plane. */
function apiIdentity(
  config: ConfigStore,
  { lifetimeMs, external, controlPlanes, log }: {
    readonly lifetimeMs: number;
    readonly external: () => readonly string[] | undefined;
    readonly controlPlanes: () => Promise<Parameters<typeof trustdEndpoints>[1]>;
    readonly log: (line: string) => void;
  },
): ApiIdentity {
  const running = () => config.running.value?.config;
  return new ApiIdentity({
    inputs: () => identityInputs(running(), { ...hostNames(running()), external: external() }),
    clock: systemClock,
    lifetimeMs,
    saved: new SavedCertificate(config.saved),
    async askTrustd(request, signal) {
      const current = running();
      const endpoints = trustdEndpoints(current, await controlPlanes());
      const clusterCa = current ? acceptedCas(current.cluster) : "";
      return await askTrustd({ ...request, clusterCa, endpoints, now: () => new Date() }, signal);
    },
    log,
  });
}

function consolePageOf(
  machine: Machine,
  stage: Stage,
  roots: Latest<readonly Problem[]>,
): ConsolePage {
  const page = new ConsolePage({
    summary: () => ({
      ...hostNames(machine.config.running.value?.config),
      stage: stage.name,
      version: machine.host.version,
      fingerprint: machine.identity.fingerprint,
      lastError: machine.lastFailure,
      // The page has its own text for maintenance mode.
      problems: roots.value?.filter(({ code }) => code !== "config.missing") ?? [],
      maintenance: machine.identity.inMaintenance && machine.config.saved.fault === undefined,
    }),
    write: machine.host.platform.has.kernel ? writeConsole : outputLog,
  });
  page.keep(PAGE_PERIOD_MS, FOREVER);
  return page;
}

/**
 * `talos.api.certlife=<seconds>` shortens the lifetime of API certificates, to test renewals. It cannot
 * extend it.
 */
function certificateLifetimeMs(cmdline: KernelCmdline): number {
  const seconds = Number(cmdline.last("talos.api.certlife"));
  const requestedMs = Number.isFinite(seconds) && seconds >= 10 ? seconds * 1000 : Infinity;
  return Math.min(requestedMs, API_CERTIFICATE_LIFETIME_MS);
}

/** Returns the addresses of the control planes that Kubernetes has reported. */
async function controlPlanes({ state }: NodeRuntime): Promise<readonly string[]> {
  return (await find(state, Endpoint, KUBERNETES_ENDPOINT))?.addresses ?? [];
}

/** Returns the name of this machine in Kubernetes, or its hostname without a configuration. */
function ownName({ running }: ConfigStore): string {
  const config = running.value?.config;
  return config ? ownNodeName(config) : Deno.hostname();
}

/** Publishes a report as an event. Talos 0.9 reported the end of a phase as a second start. */
function publishReport(events: EventRing, report: SequenceReport): void {
  const { name } = report;
  switch (report.kind) {
    case "sequence": {
      const { error } = report;
      const code = error instanceof LockedError ? Code.LOCKED : Code.FATAL;
      events.publish(SequenceEventSchema, {
        sequence: name,
        action: SequenceEvent_Action[report.action],
        ...(error ? { error: { code, message: hideLogins(error.message) } } : {}),
      });
      return;
    }
    case "phase":
      events.publish(PhaseEventSchema, {
        phase: name,
        action: report.action === "STOP" ? PhaseEvent_Action.STOP : PhaseEvent_Action.START,
      });
      return;
    case "task":
      events.publish(TaskEventSchema, {
        task: name,
        action: report.action === "STOP" ? TaskEvent_Action.STOP : TaskEvent_Action.START,
      });
  }
}

/** Creates the parts of a node. controllers.ts, settings.ts and services.ts list what uses them. */
import { systemClock, systemPolls } from "$lib/clock/mod.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { kubePrismUrl } from "$lib/config/mod.ts";
import { find } from "$lib/cosi/mod.ts";
import { followFeed } from "$lib/daemon/mod.ts";
import { checkHealth } from "$lib/etcd/mod.ts";
import {
  Endpoint,
  KUBERNETES_ENDPOINT,
  ProblemChecks,
  readNetworkStatus,
} from "$lib/resources/mod.ts";
import { NETWORK_STATUS_SOCKET } from "$lib/role/paths.ts";
import { EventRing, Latest, ServiceManager, Wake } from "$lib/service/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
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
import { configUrls, hideUrls } from "./api/config_url.ts";
import { programEnvironment } from "./settings/environment.ts";
import { Settings } from "./settings/setting.ts";
import { ConfigStore } from "./config/store.ts";
import { readInWorker } from "./config/worker.ts";
import { nodeContainers } from "./containers/containers.ts";
import { BootLogs } from "./disk/boot_logs.ts";
import { findOwnBootloader } from "./disk/bootloader.ts";
import { nodeDisks } from "./disk/disks.ts";
import { Trimmer } from "./disk/trim.ts";
import { Volumes } from "./disk/volumes.ts";
import { volumesDeps } from "./disk/volumes_setting.ts";
import { type NodeRuntime, nodeRuntime } from "./runtime.ts";
import { etcdParts } from "./etcd/access.ts";
import { Backups } from "./etcd/backups.ts";
import { handOverMember } from "./etcd/handover.ts";
import {
  etcdElections,
  isAssigned,
  isReachable,
  SharedAddresses,
} from "./etcd/shared_addresses.ts";
import { EtcdStalls } from "./etcd/stalls.ts";
import { askTrustd } from "./identity/ask_trustd.ts";
import {
  API_CERTIFICATE_LIFETIME_MS,
  ApiIdentity,
  SavedCertificate,
} from "./identity/certificate.ts";
import { acceptedCas, hostNames, identityInputs } from "./identity/names.ts";
import { ControlPlaneNames, resolvedEndpoints, trustdEndpoints } from "./identity/trust.ts";
import { machineLog, machineLogs, Stage } from "./init/console.ts";
import { recordProbeFailures } from "./kubernetes/kubelet/probe_log.ts";
import type { EarlyHost } from "./init/host.ts";
import { hostExtensions, layerReport } from "./init/extensions.ts";
import { runningImage } from "./init/image.ts";
import { kernelLogSource } from "./process/kmsg.ts";
import { kernelLoader, KernelModules } from "./init/modules.ts";
import { PowerRequests } from "./init/power.ts";
import { LockedError, Sequencer, type SequenceReport } from "./init/sequencer.ts";
import { KnownNodes } from "./kubernetes/approval/known_nodes.ts";
import type { Feature, Machine, Parts } from "./machine.ts";
import { nodeMetrics } from "./metrics/setting.ts";
import { cloudParts } from "./platform/host.ts";
import { DaemonInputs } from "./process/daemons.ts";
import { programLauncher } from "./process/program.ts";
import { releaseFaults } from "./trial/release.ts";
import { Releases, trialMs } from "./release/releases.ts";
import { drainStep } from "./sequences/drain.ts";
import { podRestarter } from "./settings.ts";
import { RequestedProbes } from "./probes/on_request.ts";
import { ControlPlaneSwitch } from "./kubernetes/control_plane/pod_switch.ts";
import { outdatedApiServerCheck } from "./kubernetes/control_plane/stale_pods.ts";
import { ApiReadiness } from "./kubernetes/endpoint/api_readiness.ts";
import { kubePrism } from "./kubernetes/endpoint/kubeprism.ts";
import { ownKube } from "./kubernetes/node/node.ts";
import { PodSpecs } from "./kubernetes/node/pod_specs.ts";
import { readerTargets, WorkloadReader } from "./kubernetes/workload_reader.ts";
import { RestoreController } from "./kubernetes/restore/controller.ts";
import { processControl } from "./process/activity.ts";
import { isOverloaded, pressureReader } from "./process/pressure.ts";

/** Changes a machine before it starts. `ownPids` are the processes that the reaper ignores. */
export type Extend = (machine: Machine, ownPids: Set<number>) => void;

export interface Assembly {
  readonly machine: Machine & { readonly runtime: NodeRuntime };
  readonly parts: Parts;
}

/**
 * Creates the parts of a machine. Nothing runs yet.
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
  // A line reports a change, which a poll may have to follow.
  const log = (line: string) => {
    systemPolls.runOverdue();
    writeLog(line);
  };
  // Services and the API certificate have a line when they start, fail or recover. A renewal of
  // the certificate counts, too: `talos.api.certlife` can be shorter than a pause at rest.
  const logStartOrFailure = (line: string) => {
    systemPolls.endRest();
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
    log: logStartOrFailure,
    controlPlanes: async () => ({
      reported: await controlPlanes(runtime),
      saved: await controlPlaneNames.read(),
    }),
  });
  const [image, layers] = await Promise.all([runningImage(), layerReport()]);
  config.history.image = image?.verity.rootHash ?? buildInfo().tag;
  const readPressure = pressureReader(platform);
  const services = new ServiceManager({
    events,
    log: logStartOrFailure,
    processes: processControl(readPressure),
  });
  const modules = new KernelModules({
    directory: `/lib/modules/${Deno.osRelease()}`,
    loader: kernelLoader(cmdline, log),
    layers: layers.mounted,
    cmdline,
    log,
  });
  const controlPlaneNames = new ControlPlaneNames(config.saved);
  const knownNodes = new KnownNodes(config.saved.file("known-nodes.json"));
  const apiServers = new ControlPlaneNames(config.saved, "api-servers");
  const balancerUrl = () => kubePrismUrl(config.running.value?.config);
  const containers = nodeContainers(poller, platform);
  const progress = new Wake();
  const runtime = nodeRuntime({
    onErrors: () => progress.notify(),
    config,
    logs,
    clock: systemClock,
    network: (onFault, signal) =>
      followFeed(NETWORK_STATUS_SOCKET, readNetworkStatus, onFault, signal),
  });
  const power = new PowerRequests();
  const etcd = etcdParts({
    state: runtime.state,
    addresses: () => currentNames().addresses,
    balancerUrl,
    volume: config.saved,
  });
  const stalls = new EtcdStalls({
    async read(signal) {
      using member = await etcd.access.local();
      await checkHealth(member, { signal });
    },
    isUp: () => services.status("etcd")?.health.healthy ?? false,
    isOverloaded: async () => isOverloaded(await readPressure()),
  });
  const readiness = new ApiReadiness(runtime.state, etcd.access);
  const findOther = (signal: AbortSignal) => readiness.findOther(signal);
  const isApiServerOutdated = outdatedApiServerCheck(runtime.state, containers.cri);
  const sharedAddresses = new SharedAddresses({
    ...etcdElections(etcd.access),
    isAssigned,
    isPresent: (address) =>
      runtime.network.value !== undefined && isReachable(runtime.network.value, address),
    findBetter: async (signal) =>
      await isApiServerOutdated(signal) ? findOther(signal) : readiness.findBetter(signal),
    findOther,
    clock: systemClock,
    log,
  });
  const controlPlane = new ControlPlaneSwitch({ state: runtime.state, cri: containers.cri, log });
  const pauseApiServer = () => controlPlane.pauseApiServer();
  const handOver = () =>
    handOverMember({ access: etcd.access, sharedAddresses, findOther, pauseApiServer, log });
  const releases = new Releases({
    state: runtime.state,
    events,
    power,
    clock: systemClock,
    log,
    trialMs: trialMs(cmdline),
    missing: (record, signal) => releaseFaults(machine, record, signal),
  });
  const podSpecs = new PodSpecs(containers.cri, () => ownKube({ config, etcd }));
  const urls = configUrls(
    { cmdline, releases },
    () => config.running.value?.config,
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
  const host = {
    ...early,
    version: buildInfo().tag,
    rootHash: image?.verity.rootHash ?? "unverified",
    extensions: hostExtensions(image, layers),
    modules,
    power,
    programs: programLauncher(early.launching, environment, platform),
  };
  const meta = () => releases.slots?.deps.meta;
  const cloud = cloudParts({ host, config, meta, facts: daemonInputs.facts, log });
  const machine: Assembly["machine"] = {
    host,
    metadata: cloud?.metadata,
    log,
    logs,
    probeFailures: recordProbeFailures(logs),
    bootLogs,
    events,
    services,
    sequencer: new Sequencer({
      platform,
      log,
      report: (report) => {
        systemPolls.endRest();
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
    trimmer: new Trimmer({ clock: systemClock, log, seed: Deno.hostname }),
    containers,
    podSpecs,
    controlPlane,
    restore: new RestoreController(),
    etcd: { ...etcd, apiServers, controlPlaneNames, knownNodes, sharedAddresses, handOver, stalls },
    backups: new Backups({
      config,
      access: etcd.access,
      launcher: host.launcher,
      log: logs.writer("backup"),
    }),
    workloadReader: new WorkloadReader({
      launcher: host.launcher,
      targets: readerTargets(runtime.state, balancerUrl),
      log: (line) => log(`workloads: ${line}`),
    }),
    releases,
    checks: new ProblemChecks(),
    probes: new RequestedProbes(
      { config, containers, etcd, logs, services },
      config.saved.file("passed-probes"),
    ),
    get lastFailure() {
      return releases.lastFailure;
    },
  };
  power.drain = drainStep(machine);
  const parts: Parts = {
    stage,
    progress,
    rootCauses: new Latest(),
    readiness,
    kmsg,
    configUrls: urls,
    apiCertificateLifetimeMs: lifetimeMs,
    cloud,
    metrics: createMetrics(machine),
    kubePrism: kubePrism({ ...machine.etcd, restart: podRestarter(machine) }),
  };
  return { machine, parts };
}

function createMetrics({ host, logs, services, identity, backups }: Machine): Feature {
  return nodeMetrics({
    ...host,
    logs,
    services,
    backups,
    apiCertificate() {
      const api = identity.current.value;
      return api?.mode === "node" ? api.identity.cert : undefined;
    },
  });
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
      const known = await controlPlanes();
      const resolved = await resolvedEndpoints(current, known);
      const endpoints = [...trustdEndpoints(current, known), ...resolved];
      const clusterCa = current ? acceptedCas(current.cluster) : "";
      return await askTrustd({ ...request, clusterCa, endpoints, now: () => new Date() }, signal);
    },
    log,
  });
}

/**
 * `talos.api.certlife=<seconds>` shortens the lifetime of API certificates, to test renewals. It
 * cannot extend it.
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
        ...(error ? { error: { code, message: hideSecrets(error.message) } } : {}),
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

/** The controllers of a node. Each of its settings is a controller, too: see settings.ts. */
import { clockState } from "$ffi/clock.ts";
import { sysctlPath } from "$ffi/kernel.ts";
import { type Clock, systemClock, systemPolls } from "$lib/clock/mod.ts";
import { panicSeconds } from "$lib/cmdline/mod.ts";
import { kubePrismUrl } from "$lib/config/mod.ts";
import type { Controller } from "$lib/cosi/mod.ts";
import { checkHealth } from "$lib/etcd/mod.ts";
import type { NetworkStatus, ProblemCheck } from "$lib/resources/mod.ts";
import { EventRing, Latest, ServiceManager } from "$lib/service/mod.ts";
import { networkControllers, ServiceController, TimeStatusController } from "./runtime.ts";
import { urlHider } from "./api/config_url.ts";
import { programEnvironment } from "./settings/environment.ts";
import { ConfigStore } from "./config/store.ts";
import { podRegistriesController } from "./containers/pod_registries.ts";
import { bootLogsController } from "./disk/boot_logs.ts";
import { sharedKeyCheck } from "./disk/keys.ts";
import { spaceCheck } from "./disk/space.ts";
import { kubeletTarget } from "./etcd/access.ts";
import { type HostNames, hostNames, ownNodeName } from "./identity/names.ts";
import { kernelSysctls } from "./init/kernel.ts";
import { driverCheck } from "./init/devices.ts";
import { kubeletSysctlController } from "./kubernetes/kubelet/sysctls.ts";
import { loggingController } from "./logging/controller.ts";
import type { Machine, Parts } from "./machine.ts";
import {
  configSource,
  controllerSource,
  extensionSource,
  readerController,
  serviceSource,
  sourcesController,
  stageSource,
} from "./problems.ts";
import { nodeRepairs } from "./repairs.ts";
import { restController } from "./rest.ts";
import { changeStatusController } from "./config/change_status.ts";
import { replacementController } from "./etcd/replacement.ts";
import { ApiAccessController } from "./kubernetes/api_access/api_access.ts";
import { talosBindingController } from "./kubernetes/approval/talos_binding.ts";
import {
  K8sControlPlaneController,
  MachineTypeController,
} from "./kubernetes/control_plane/config.ts";
import {
  hostKubernetes,
  kubernetesControllers,
  type KubernetesDeps,
} from "./kubernetes/control_plane/controllers.ts";
import { podCheck } from "./kubernetes/control_plane/pod_faults.ts";
import { hostPrograms, isProgramFrozen } from "./kubernetes/control_plane/programs.ts";
import { hostPodImages } from "./kubernetes/control_plane/pull_ahead.ts";
import { stalePodController } from "./kubernetes/control_plane/stale_pods.ts";
import { pinnedImagesController } from "./kubernetes/kubelet/pinned_images.ts";
import { addonCheck } from "./kubernetes/manifests/addons.ts";
import { dnsSpreadController } from "./kubernetes/manifests/dns_spread.ts";
import { hostIdentifier } from "./kubernetes/manifests/host.ts";
import { NodeCondition } from "./kubernetes/node/condition.ts";
import { joiningCheck } from "./kubernetes/node/joining.ts";
import { memberNamesController } from "./kubernetes/node/member_names.ts";
import { nodeMetadataController } from "./kubernetes/node/metadata.ts";
import { taintRequestController } from "./kubernetes/node/taint_requests.ts";
import { ownKube } from "./kubernetes/node/node.ts";
import { podSpecController } from "./kubernetes/node/pod_specs.ts";
import {
  hostPolicyRules,
  policyRulesCheck,
  policyRulesController,
} from "./kubernetes/node/policy_rules.ts";
import { portRemedy } from "./kubernetes/node/port_owner.ts";
import { hostRestoreDeps } from "./kubernetes/restore/host.ts";
import { EtcdController, KubernetesController } from "./kubernetes/secrets/pki.ts";
import { RootController } from "./kubernetes/secrets/root_secrets.ts";
import { kernelErrorCheck } from "./process/kernel_errors.ts";
import { kernelLimitCheck } from "./process/kernel_limits.ts";
import { platformNameController } from "./platform/without_cloud.ts";
import { starvationCheck } from "./process/pressure.ts";

export function nodeControllers(machine: Machine, parts: Parts): Controller[] {
  const { config, containers, host, identity, log, logs, runtime, services } = machine;
  const nodename = () => {
    const running = config.running.value?.config;
    return running ? ownNodeName(running) : Deno.hostname();
  };
  const condition = new NodeCondition(() => ownKube(machine));
  return [
    ...resourceControllers({
      events: machine.events,
      services,
      config,
      network: runtime.network,
      clock: systemClock,
      hostNames: () => hostNames(config.running.value?.config),
      hasClock: host.platform.has.clock,
      isClockRight: () => clockState().synchronized,
      kubernetes: hostKubernetes({
        environment: () => programEnvironment(config.running.value?.config),
        nodename,
        apiSettings: () => identity.current.value,
        controlPlaneNames: machine.etcd.controlPlaneNames,
        knownNodes: machine.etcd.knownNodes,
        apiServers: machine.etcd.apiServers,
        balancerUrl: () => kubePrismUrl(config.running.value?.config),
        images: hostPodImages(containers),
        isReconfigured: () => (machine.daemonInputs.network.value?.revision ?? 0) > 1,
        localEtcd: () => machine.etcd.access.local(),
        isOff: machine.controlPlane.isOff,
        isPaused: machine.controlPlane.isPaused,
        stepAside: () => machine.etcd.sharedAddresses.stepAside(),
        log,
      }),
    }),
    kubeletSysctlController({
      panicSeconds: panicSeconds(host.cmdline),
      read: (name) => Deno.readTextFile(sysctlPath(name)),
      write: kernelSysctls.write,
      log,
    }),
    podSpecController(machine.podSpecs, () => !!services.status("kubelet")?.up),
    stalePodController({
      cri: containers.cri,
      restartKubelet: () => services.restartIfRunning("kubelet"),
      clock: systemClock,
    }),
    dnsSpreadController(systemClock),
    talosBindingController(hostIdentifier(machine)),
    replacementController({
      ...machine.etcd,
      restartEtcd: () => services.restartIfRunning("etcd"),
    }),
    machine.restore.controller(hostRestoreDeps(machine, hostPrograms(machine))),
    pinnedImagesController(containers.pods),
    policyRulesController(hostPolicyRules(host.programs, containers.cri), systemClock),
    podRegistriesController(containers.podRegistries),
    nodeMetadataController({
      ownKube: () => ownKube(machine),
      names: (running) => ({ ...hostNames(running), node: ownNodeName(running) }),
    }),
    taintRequestController(() => ownKube(machine), systemClock),
    condition.controller(),
    memberNamesController({
      ownKube: () => ownKube(machine),
      members: machine.daemonInputs.members,
      log: logs.writer("apid"),
    }),
    bootLogsController(machine.bootLogs),
    // The filesystems of a container belong to its host.
    ...host.platform.has.disks ? [machine.trimmer.controller()] : [],
    loggingController({
      logs,
      kmsg: parts.kmsg,
      hiding: async () => urlHider(await parts.configUrls()),
    }),
    new ApiAccessController({ nodename }),
    parts.cloud?.metadata.controller() ?? platformNameController(host.platform.name),
    ...nodeChecks(machine, parts, condition).map((check) => machine.checks.controller(check)),
    machine.probes.controller(),
    machine.etcd.stalls.controller(),
    sourcesController([
      serviceSource(services, config.running),
      controllerSource(runtime.controllers, parts.progress),
      configSource(config),
      extensionSource(machine),
      stageSource(parts.stage, identity),
    ]),
    readerController({ log, onRoots: (found) => parts.rootCauses.set(found) }),
    restController(systemPolls, { config: config.running, network: runtime.network }),
    parts.metrics.controller,
    machine.backups.controller,
    parts.kubePrism.controller,
  ];
}

/** Returns the checks for problems that no event announces. */
function nodeChecks(
  machine: Machine,
  { kmsg, readiness }: Parts,
  condition: Pick<NodeCondition, "observe">,
): ProblemCheck[] {
  const { config, containers, etcd, host, runtime, services } = machine;
  // The repairs use the Node that another check reads, which saves a request at rest.
  const annotations = new Latest<Readonly<Record<string, string>>>();
  const hasBooted = () => (services.status("kubelet")?.state ?? "Initialized") !== "Initialized";
  return [
    ...kmsg ? [kernelErrorCheck({ kmsg, hasBooted }), kernelLimitCheck()] : [],
    spaceCheck(config.saved),
    driverCheck(host.modules),
    sharedKeyCheck(config),
    podCheck({
      state: runtime.state,
      cri: containers.cri,
      images: containers.podImages,
      portRemedy: (error) => portRemedy(machine, error),
      async checkEtcd(signal) {
        using member = await etcd.access.local();
        await checkHealth(member, { signal });
      },
      checkApiServer: (signal) => readiness.checkOwn(signal),
    }),
    joiningCheck({
      kubeletTarget,
      checkOwnApiServer: (signal) => readiness.checkOwn(signal),
      apiServer: {
        readRequests: (path, signal) => readiness.readOwn(path, signal),
        isFrozen: (signal) => isProgramFrozen(containers, "kube-apiserver", signal),
      },
      nodeName: ownNodeName,
      onNode(node) {
        annotations.set(node.metadata.annotations ?? {});
        condition.observe(node);
      },
    }),
    nodeRepairs(machine, () => annotations.value),
    addonCheck(systemClock),
    policyRulesCheck(hostPolicyRules(host.programs, containers.cri)),
    starvationCheck({ platform: host.platform, state: runtime.state }),
  ];
}

export interface ResourceControllerDeps {
  readonly events: EventRing;
  readonly services: Pick<ServiceManager, "list">;
  readonly config: Pick<ConfigStore, "pending">;
  readonly network: Latest<NetworkStatus>;
  readonly clock: Clock;
  readonly hostNames: () => HostNames;
  /** Whether the kernel considers its clock synchronized. */
  readonly isClockRight: () => boolean;
  /** Whether the node sets the clock. Default: true. */
  readonly hasClock?: boolean;
  readonly kubernetes: KubernetesDeps;
}

/**
 * Returns the controllers that lead from the configuration to the static pods, and their inputs.
 */
export function resourceControllers(deps: ResourceControllerDeps): Controller[] {
  return [
    new ServiceController(deps),
    new TimeStatusController(deps),
    ...networkControllers(deps.network),
    new MachineTypeController(),
    changeStatusController(deps.config.pending, deps.clock),
    new K8sControlPlaneController(),
    new RootController(),
    new EtcdController(deps),
    new KubernetesController(deps),
    ...kubernetesControllers(deps.kubernetes),
  ];
}

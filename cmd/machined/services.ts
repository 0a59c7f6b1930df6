/** The services of a node. */
import { clockState } from "$ffi/clock.ts";
import { systemClock } from "$lib/clock/mod.ts";
import type { Service } from "$lib/service/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { SavedNetworkValue } from "./settings/saved_network.ts";
import { SavedTime } from "./settings/saved_time.ts";
import { containerdService, criService } from "./containers/containers.ts";
import { blockFacts } from "./disk/block_devices.ts";
import { serialFacts } from "./disk/serial_ports.ts";
import { writeUdevDatabase } from "./disk/udev_database.ts";
import { DeviceLinks, openUevents, udevdService } from "./disk/udevd.ts";
import { withHandover } from "./etcd/handover.ts";
import { etcdService } from "./etcd/service.ts";
import { fullHostname, hostNames } from "./identity/names.ts";
import { kubeletService } from "./kubernetes/kubelet/service.ts";
import { SavedKubeletKey } from "./kubernetes/kubelet/key.ts";
import { KUBELET_CERTIFICATE } from "./kubernetes/kubelet/plan.ts";
import type { Machine } from "./machine.ts";
import { serviceWarning } from "./problems.ts";
import { apidService, networkdService, routerdService, timedService } from "./process/daemons.ts";
import { trustdService } from "./process/trustd.ts";
import { extensionService } from "./process/extensions.ts";
import { nodeApiService } from "./api/server.ts";
import { needsDeviceEvent } from "./settings/sysfs.ts";

/** Returns the services that every node has. */
export function nodeServices(machine: Machine): Service[] {
  const { host, config, runtime, log } = machine;
  const { platform } = host;
  const runner = { launcher: host.launcher, logs: machine.logs };
  const programs = { programs: host.programs, logs: machine.logs, config };
  const savedNetworkValue = (field: "hostEntry" | "linkNames") =>
    new SavedNetworkValue({
      field,
      volume: config.saved,
      network: runtime.network,
      log,
    });
  return [
    nodeApiService(machine, () => serviceWarning("machined", runtime.state)),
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
      status: runtime.network,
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
      additions: host.extensions.running.map(({ kubelet }) => kubelet),
      hostname: fullHostname,
      savedKey: new SavedKubeletKey({
        certificate: KUBELET_CERTIFICATE,
        volume: config.saved,
        log: machine.logs.writer("kubelet"),
      }),
      warning: () => serviceWarning("kubelet", runtime.state),
      dependsOn: ["cri", "networkd", "timed"],
    }),
    ...host.extensions.running.flatMap(({ services }) => services)
      .map((service) =>
        extensionService(service, {
          ...host,
          logs: machine.logs,
          entries: () => config.running.value?.config.machine.extensionServices,
        })
      ),
  ];
}

/**
 * Creates the store for the last time at which the clock was right. timed never sets the clock back
 * before it.
 */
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

function udevd({ host: { modules, poller }, config, daemonInputs, logs }: Machine): Service {
  const log = logs.writer("udevd");
  let events = 0;
  const onChange = (subsystem?: string) => {
    const running = config.running.value?.config;
    if (running && needsDeviceEvent(running, subsystem)) daemonInputs.deviceEvents.set(++events);
  };
  return udevdService({
    open: () => openUevents(poller),
    links: deviceLinks(log),
    modules,
    log,
    onChange,
  });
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
    ...await blockFacts(once, { includeUnread: true }),
    ...await serialFacts("/sys"),
  ];
  return new DeviceLinks({ dev: "/dev", facts, record: writeUdevDatabase, log: once });
}

export function controlPlaneServices(machine: Machine): Service[] {
  const { host, config, logs } = machine;
  const etcd = etcdService({
    machine,
    hostNames: () => hostNames(config.running.value?.config),
    timeRead: (read) => machine.etcd.stalls.time(read),
  });
  return [
    withHandover(etcd, machine.etcd.handOver),
    trustdService({ ...host, logs }, { config, ...machine.daemonInputs }),
  ];
}

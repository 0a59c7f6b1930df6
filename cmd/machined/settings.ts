/** The settings of a node. The controllers in controllers.ts apply those of Kubernetes. */
import { environmentSetting } from "./settings/environment.ts";
import { ethernetSetting, kernelEthtool } from "./settings/ethernet.ts";
import { EthernetCards } from "./settings/ethernet_cards.ts";
import { filesSetting } from "./settings/files.ts";
import { firewallSetting, loopbackSetting } from "./settings/firewall.ts";
import { modulesSetting } from "./settings/kernel_modules.ts";
import { networkSetting } from "./settings/network.ts";
import { restartsSetting } from "./settings/restarts.ts";
import type { Setting } from "./settings/setting.ts";
import { StableName } from "./settings/stable_name.ts";
import { sysctlsSetting } from "./settings/sysctls.ts";
import { sysfsSetting } from "./settings/sysfs.ts";
import { SysfsValues } from "./settings/sysfs_values.ts";
import { timeSetting } from "./settings/time.ts";
import { udevSetting } from "./settings/udev.ts";
import { namedLinks } from "./config/cluster_network.ts";
import { registriesSetting } from "./containers/registries.ts";
import { nodeDisks } from "./disk/disks.ts";
import { volumesSetting } from "./disk/volumes_setting.ts";
import { etcdFlagsSetting } from "./etcd/flags.ts";
import { sharedAddressesSetting } from "./etcd/shared_addresses.ts";
import { apiCertificateSetting, trustdSetting } from "./identity/settings.ts";
import { subnetsSetting } from "./identity/subnets.ts";
import { machineUuid } from "./settings/machine_id.ts";
import { kernelSysctls } from "./init/kernel.ts";
import { userPodsSetting } from "./kubernetes/kubelet/user_pods.ts";
import { containerRestarter, podNetworkSetting } from "./kubernetes/node/pod_network.ts";
import { hostAliases, hostFilterSetting } from "./platform/pod_access.ts";
import type { Machine, Parts } from "./machine.ts";

/** Returns a function that restarts containers of pods, if containerd runs. */
export function podRestarter(
  { containers, services }: Machine,
): ReturnType<typeof containerRestarter> {
  return containerRestarter(containers.cri, () => services.status("cri")?.state === "Running");
}

export function nodeSettings(machine: Machine, parts: Parts): Setting[] {
  const { daemonInputs, etcd, host, log, runtime, services } = machine;
  const stableName = new StableName({
    volume: machine.config.saved,
    uuid: machineUuid(),
    network: runtime.network,
  });
  const links = () => namedLinks(runtime.network.value);
  const devices = {
    values: new SysfsValues(log),
    events: daemonInputs.deviceEvents,
    hasKernel: host.platform.has.kernel,
  };
  // A container would see the SMBIOS of its host.
  const aliases = host.platform.has.kernel ? hostAliases(host.cmdline) : [];
  return [
    parts.metrics.setting,
    machine.backups.setting,
    networkSetting(daemonInputs.network, runtime.network, stableName),
    ethernetSetting({
      cards: new EthernetCards(kernelEthtool(), log),
      cmdline: host.cmdline,
      network: runtime.network,
      links,
    }),
    firewallSetting({ ...host, isLoaded: daemonInputs.firewall, network: runtime.network }),
    loopbackSetting(host),
    sharedAddressesSetting(etcd.sharedAddresses),
    timeSetting(daemonInputs.time),
    environmentSetting(),
    registriesSetting(machine.containers.podRegistries, machine.logs.writer("cri")),
    modulesSetting({ modules: host.platform.has.kernel ? host.modules : undefined }),
    udevSetting(devices),
    sysfsSetting({ ...devices, links }),
    volumesSetting(machine.volumes, nodeDisks(machine), host.platform),
    sysctlsSetting({
      sysctls: kernelSysctls,
      links,
      modules: host.modules,
      log,
      inContainer: !host.platform.has.kernel,
    }),
    filesSetting({ mounter: host.mounter, log }),
    userPodsSetting(),
    apiCertificateSetting(machine.identity),
    trustdSetting(daemonInputs.trustd, { ...etcd, lifetimeMs: parts.apiCertificateLifetimeMs }),
    subnetsSetting(),
    etcdFlagsSetting({ config: machine.config, services, access: etcd.access, log }),
    parts.kubePrism.setting,
    podNetworkSetting(podRestarter(machine)),
    restartsSetting(services, machine.settings),
    ...aliases.length > 0 ? [hostFilterSetting({ ...host, aliases, log })] : [],
    ...parts.cloud?.settings ?? [],
  ];
}

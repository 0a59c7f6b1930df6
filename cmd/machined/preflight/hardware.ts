/** Checks a configuration against this machine's network interfaces and disks. */
import { ipArguments } from "$lib/cmdline/mod.ts";
import {
  configuredVolumes,
  interfaceFault,
  isPhysical,
  type LinkFacts,
  type MachineConfig,
  type PreflightResult,
  selectDevices,
  warning,
} from "$lib/config/mod.ts";
import { smallDiskWarning } from "$lib/disk/mod.ts";
import { namedLinks } from "../config/cluster_network.ts";
import type { RunningConfig } from "../config/store.ts";
import { blockFacts } from "../disk/block_devices.ts";
import { resolveInstallDisk, selectableDisks, selectInstallDisk } from "../disk/disk_specs.ts";
import { ephemeralFault } from "../disk/ephemeral_place.ts";
import { hostKeys, keyFault } from "../disk/keys.ts";
import { disksWithLinks } from "../disk/volume_disks.ts";
import { featureFault, type Platform } from "../process/platform.ts";
import type { Machine } from "../machine.ts";
import { configurationFault, hostInstallFaults } from "../release/installer.ts";
import type { Request } from "../trial/request.ts";

export async function checkHardware(
  { next, isBlankMachine }: Request,
  { host, runtime }: Machine,
): Promise<PreflightResult[]> {
  return [
    ...unnamedCardWarnings(next, namedLinks(runtime.network.value)),
    ...isBlankMachine && host.platform.has.disks ? await installDiskWarnings(next.config) : [],
  ].map(warning);
}

/** The documents that end DHCP by default in Talos. The merged model does not show them. */
const LINK_DOCUMENT =
  /^[^#\n]*\bkind"?: *["']?(Link|DummyLink|Bond|Bridge|VLAN|Wireguard|DHCPv[46])Config\b/m;

/** Warns about each connected card that asks for a lease here, but would not in Talos. */
export function unnamedCardWarnings(
  { text, config }: Pick<RunningConfig, "text" | "config">,
  links: readonly (LinkFacts & { readonly linkState: boolean })[],
): string[] {
  if (!LINK_DOCUMENT.test(text)) return [];
  const { interfaces = [], linkAliases } = config.machine.network ?? {};
  const named = selectDevices(interfaces, links, linkAliases).devices
    .flatMap((one) => [one.interface, ...(one.bond ?? one.bridge)?.interfaces ?? []]);
  return links.filter((link) => isPhysical(link) && link.linkState && !named.includes(link.name))
    .map(({ name }) =>
      `no document configures interface ${name}, so it defaults to DHCP, unlike in Talos; ` +
      "add an empty LinkConfig to turn DHCP off, or a DHCPv4Config to keep it on"
    );
}

/** Warns if the machine would be installed to a small disk that also holds /var. */
export async function installDiskWarnings(
  { machine }: MachineConfig,
  list = selectableDisks,
): Promise<string[]> {
  const path = (await selectInstallDisk(machine.install, list)).install?.disk;
  if (!path || machine.volumes?.ephemeral?.diskSelector?.match) return [];
  const device = await Deno.realPath(path).catch(() => path);
  return (await list()).filter(({ dev_path }) => dev_path === device)
    .flatMap(({ size }) => smallDiskWarning(path, size) ?? []);
}

/** Returns why the platform cannot store data where or how the configuration says, or undefined. */
export function platformFault(platform: Platform, { machine }: MachineConfig): string | undefined {
  const fault = featureFault(platform, "disks");
  const { state, ephemeral } = machine.systemDiskEncryption ?? {};
  const field = Object.entries({
    disks: machine.disks?.length,
    systemDiskEncryption: state || ephemeral,
    volumes: configuredVolumes(machine).some(({ volumeType }) => volumeType !== "directory"),
  }).find(([, isUsed]) => isUsed)?.[0];
  if (fault === undefined || !field) return undefined;
  return `Cannot use machine.${field}: ${fault}; remove the setting, or use a virtual machine`;
}

/** Returns why this machine cannot be installed or create its volumes, or undefined. */
export async function storageFault(
  { running, next: { config: next }, isBlankMachine }: Request,
  { host, config, log }: Machine,
): Promise<string | undefined> {
  if (!host.platform.has.disks) return undefined;
  const { install, volumes } = next.machine;
  const selected = isBlankMachine
    ? await resolveInstallDisk(install, () => blockFacts(log))
    : { install };
  return selected.fault ??
    await configurationFault(selected.install, isBlankMachine, hostInstallFaults) ??
    await keyFault(next.machine, running?.config.machine, hostKeys(config.saved)) ??
    await ephemeralFault(!running && volumes?.ephemeral || {}, () => disksWithLinks(log));
}

/** Returns why this machine would lose its address with `next`, or undefined. */
export async function addressFault(
  next: MachineConfig,
  { host, config, runtime }: Machine,
): Promise<string | undefined> {
  const entries = await Array.fromAsync(Deno.readDir("/sys/class/net"));
  const hasStatic = ipArguments(host.cmdline).valid.some(({ client }) => client !== undefined);
  const links = namedLinks(runtime.network.value);
  const current = config.running.value?.config ?? hasStatic;
  return interfaceFault(current, next, entries.map(({ name }) => name), links);
}

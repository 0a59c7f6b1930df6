/** Warnings about a configuration that depend on the cards and disks of this machine. */
import { isPhysical, type LinkFacts, type MachineConfig, selectDevices } from "$lib/config/mod.ts";
import { smallDiskWarning } from "$lib/disk/mod.ts";
import type { RunningConfig } from "../config/store.ts";
import { selectableDisks, selectInstallDisk } from "../disk/disk_specs.ts";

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
      `no document names the card ${name}, so unlike in Talos it uses DHCP by default; ` +
      "give it an empty LinkConfig to turn that off, or a DHCPv4Config to keep it"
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

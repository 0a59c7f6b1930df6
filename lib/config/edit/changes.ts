import { COPY_VAR } from "$lib/text/mod.ts";
import { type LinkFacts, selectDevices } from "../device_selector.ts";
import { formatPath } from "../finding.ts";
import type { MachineConfig } from "../schema/document.ts";
import { configuredVolumes, encryptedVolumes, type EncryptionKey, keyKind } from "../volumes.ts";
import { planChange } from "./plan.ts";

type Interfaces = NonNullable<NonNullable<MachineConfig["machine"]["network"]>["interfaces"]>;

/** Returns the virtual IPs of interfaces and of their VLANs. */
export function virtualIps(interfaces: Interfaces): string[] {
  return interfaces.flatMap(({ vip, vlans = [] }) =>
    [vip, ...vlans.map((vlan) => vlan.vip)].flatMap((one) => one?.ip ? [one.ip] : [])
  );
}

/** Returns the configuration with the virtual IPs of the node in the certificates of both APIs. */
export function withVirtualIps(config: MachineConfig): MachineConfig {
  const { machine, cluster } = config;
  const addresses = virtualIps(machine.network?.interfaces ?? []);
  if (addresses.length === 0) return config;
  const { apiServer } = cluster;
  return {
    ...config,
    machine: { ...machine, certSANs: union(machine.certSANs, addresses) },
    cluster: {
      ...cluster,
      apiServer: { ...apiServer, certSANs: union(apiServer?.certSANs ?? [], addresses) },
    },
  };
}

function union(given: readonly string[], more: readonly string[]): readonly string[] {
  return [...new Set([...given, ...more])];
}

/** Names of network adapters. */
const HARDWARE = /^(e|ib)/;
/** Names of interfaces that need no hardware. */
const WITHOUT_HARDWARE = /^(lo|dummy\d+)$/;

/**
 * Returns the names of the interfaces that static addresses need. Empty if all addresses are from
 * DHCP.
 */
function staticInterfaces({ machine: { network, install } }: MachineConfig): string[] {
  const devices = (network?.interfaces ?? []).filter((device) =>
    !device.ignore && !device.wireguard && !device.dummy && !WITHOUT_HARDWARE.test(device.interface)
  );
  const isStatic = devices.some(({ vlans = [], ...device }) =>
    [device, ...vlans].some(({ cidr, addresses }) => cidr || addresses?.length)
  );
  const names = devices.flatMap(({ interface: name, bond, bridge }) =>
    (bond ?? bridge)?.interfaces ?? [name]
  );
  // The kernel arguments can create bonds and VLANs at the next boot.
  const created = install?.extraKernelArgs?.join(" ") ?? "";
  return isStatic && !names.some((name) => created.includes(name)) ? names : [];
}

/**
 * Returns why a machine would lose its address with `next`, or undefined. `present` has the names
 * of its interfaces. Some of the configured ones may be missing, since other machines can have the
 * same configuration. Machines that got their address from DHCP get it again.
 *
 * @param current the running configuration, or if there is none yet, whether `ip=` gives the
 * machine a static address
 * @param links the hardware of its interfaces, for selectors
 */
export function interfaceFault(
  current: MachineConfig | boolean,
  wanted: MachineConfig,
  present: readonly string[],
  links: readonly LinkFacts[] = [],
): string | undefined {
  const next = withNames(wanted, links);
  const hardware = present.filter((name) => HARDWARE.test(name)).toSorted();
  if (hardware.length > 0 && hardware.every((name) => isIgnored(name, next))) {
    return `machine.network.interfaces: every interface on this machine (${hardware.join(", ")}) ` +
      "has ignore: true, so the machine would have no address";
  }
  const isFound = (names: readonly string[]) => names.some((name) => present.includes(name));
  const isStatic = typeof current === "boolean"
    ? current
    : isFound(staticInterfaces(withNames(current, links)));
  const names = staticInterfaces(next);
  if (!isStatic || names.length === 0 || isFound(names)) return undefined;
  return `machine.network.interfaces: cannot find ${names.join(", ")}, so this machine would ` +
    `not get its static address; available interfaces are ${hardware.join(", ")}`;
}

/** Replaces selectors by names. The text of a selector stands for an interface that is missing. */
function withNames(config: MachineConfig, links: readonly LinkFacts[]): MachineConfig {
  const { network } = config.machine;
  const interfaces = (network?.interfaces ?? []).flatMap((device) => {
    const { devices, unmatched } = selectDevices([device], links, network?.linkAliases);
    if (devices.length === 0) return [{ ...device, interface: unmatched.join() }];
    const completed = <T extends { readonly interfaces: readonly string[] }>(group: T): T => (
      { ...group, interfaces: [...group.interfaces, ...unmatched] }
    );
    return devices.map((one) => ({
      ...one,
      ...one.bond && { bond: completed(one.bond) },
      ...one.bridge && { bridge: completed(one.bridge) },
    }));
  });
  return { ...config, machine: { ...config.machine, network: { ...network, interfaces } } };
}

/**
 * Whether an interface is not used. The members of a bond are used even if their own entries have
 * `ignore: true`.
 */
function isIgnored(name: string, { machine: { network } }: MachineConfig): boolean {
  const devices = network?.interfaces ?? [];
  return devices.some((device) => device.ignore && device.interface === name) &&
    !devices.some((device) => !device.ignore && canHaveMember(device, name));
}

/**
 * Returns whether an interface can have this member. Kernel arguments can create a bond, too, so
 * any interface of an unknown kind can.
 */
function canHaveMember(device: Interfaces[number], name: string): boolean {
  const group = device.bond ?? device.bridge;
  if (group) return group.interfaces.includes(name);
  return !device.wireguard && !device.dummy && !device.deviceSelector &&
    !HARDWARE.test(device.interface) &&
    !WITHOUT_HARDWARE.test(device.interface);
}

/**
 * Returns why a volume could not be opened after a reboot with `next`, or undefined when it
 * could.
 */
export function encryptionFault(current: MachineConfig, next: MachineConfig): string | undefined {
  return presenceFault("state", current, next) ?? presenceFault("ephemeral", current, next) ??
    volumePresenceFault(current, next) ?? keysFault(current, next);
}

function presenceFault(
  partition: "state" | "ephemeral",
  ...configs: readonly [MachineConfig, MachineConfig]
): string | undefined {
  const [before, after] = configs.map(({ machine }) => machine.systemDiskEncryption?.[partition]);
  if (!before === !after) return undefined;
  return `machine.systemDiskEncryption.${partition}: an existing volume cannot be ` +
    `${after ? "encrypted" : "decrypted"}; ${COPY_VAR}, reset the machine, and apply this ` +
    "configuration in maintenance mode";
}

function volumePresenceFault(current: MachineConfig, next: MachineConfig): string | undefined {
  const before = configuredVolumes(current.machine);
  const changed = configuredVolumes(next.machine).find(({ id, encryption }) =>
    before.some((old) => old.id === id && !old.encryption !== !encryption)
  );
  return changed && `${formatPath(changed.path)}.encryption: an existing volume cannot be ` +
      `${changed.encryption ? "encrypted" : "decrypted"}; add a volume with a different name and ` +
      "copy the data to it";
}

/**
 * Checks that each volume keeps at least one key. STATE's key settings are also stored outside the
 * configuration, so all its keys may change at once.
 */
function keysFault(current: MachineConfig, next: MachineConfig): string | undefined {
  const before = encryptedVolumes(current.machine).filter(({ name }) => name !== "state");
  const locked = encryptedVolumes(next.machine).find(({ name, encryption: { keys } }) =>
    before.some((old) =>
      old.name === name &&
      !old.encryption.keys.some((one) => keys.some((key) => isSameKey(one, key)))
    )
  );
  return locked &&
    `${formatPath(locked.path)}.keys: none of the current encryption keys would remain, so the ` +
      "machine could not unlock the volume after a reboot; add the new keys, reboot, and then " +
      "remove the old ones";
}

/**
 * Returns whether two entries describe the same key. The settings of a TPM key may differ, because
 * the header of the volume stores them.
 */
function isSameKey(a: EncryptionKey, b: EncryptionKey): boolean {
  const kind = keyKind(a);
  if (kind !== keyKind(b)) return false;
  return kind === "tpm" || !a.lockToState === !b.lockToState &&
      (kind === "nodeID" || a.static?.passphrase === b.static?.passphrase);
}

/**
 * Returns why a node cannot try a configuration that needs a reboot, or undefined when it can.
 * After an unconfirmed trial it reboots with `current`.
 */
export function trialFault(current: MachineConfig, next: MachineConfig): string | undefined {
  const change = planChange(current, next).find(({ lasting }) => lasting !== undefined);
  if (change) {
    const field = formatPath(change.path.slice(0, 2));
    return `${field} cannot be changed on trial: ${change.lasting}, which cannot be undone`;
  }
  if (next.persist) return undefined;
  return "a configuration with persist: false cannot be put on trial across a reboot: the node " +
    "may load a different one at each boot; set persist: true";
}

/** Values that all members of a cluster share. */
const SHARED: readonly ((config: MachineConfig) => string | undefined)[] = [
  ({ machine }) => machine.ca?.crt,
  ({ machine }) => machine.token,
  ({ cluster }) => cluster.ca?.crt,
  ({ cluster }) => cluster.token,
];

/**
 * Reports whether two configurations belong to different clusters: they share neither a CA nor a
 * token. Rotating a CA changes only some of these.
 */
export function isOtherCluster(current: MachineConfig, next: MachineConfig): boolean {
  const pairs = SHARED.map((of) => [of(current), of(next)] as const)
    .filter(([a, b]) => a !== undefined && b !== undefined);
  return pairs.length > 0 && pairs.every(([a, b]) => a !== b);
}

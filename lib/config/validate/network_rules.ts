import {
  canonicalIp,
  type IpPrefix,
  isInNetwork,
  isWireguardKey,
  networkOf,
  parseCidr,
  rejectedBondOptions,
} from "$lib/codec/mod.ts";
import { isControlPlane, type MachineSection } from "../schema/document.ts";
import { type Path, type Rule, shorten, type Violation, violation } from "../finding.ts";
import { isEmptySelector, MAX_NAME_LENGTH, selectorText } from "../device_selector.ts";
import { isAddress, isCidr } from "../endpoint.ts";

type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];

const INTERFACES: Path = ["machine", "network", "interfaces"];

/** Only control plane nodes have shared addresses. */
export const vipOnWorker: Rule = {
  level: "error",
  requirements: {
    "machine.network.interfaces[].vip": "On control plane nodes only.",
    "machine.network.interfaces[].vlans[].vip": "On control plane nodes only.",
  },
  *check(config) {
    if (isControlPlane(config)) return;
    const message = "only control plane nodes can have a virtual IP";
    for (const [i, { vip, vlans = [] }] of (config.machine.network?.interfaces ?? []).entries()) {
      if (vip) yield { path: [...INTERFACES, i, "vip"], message };
      for (const [j, vlan] of vlans.entries()) {
        if (vlan.vip) yield { path: [...INTERFACES, i, "vlans", j, "vip"], message };
      }
    }
  },
};

/** Each interface has a name and one addressing method, unless it is ignored. */
export const devices: Rule = {
  level: "error",
  requirements: {
    "machine.network.interfaces[].interface": "Required unless `deviceSelector` is set.",
    "machine.network.interfaces[].deviceSelector":
      "Needs at least one field. Cannot be combined with `interface`, `bond`, `bridge`, `dummy` " +
      "or `wireguard`.",
    "machine.network.interfaces[].dhcp": "Cannot be combined with `cidr`.",
    "machine.network.interfaces[].cidr":
      "An address in CIDR notation. Cannot be combined with `dhcp`.",
    "machine.network.interfaces[].vip.ip": "An IP address that is not assigned to any machine.",
    "machine.network.interfaces[].vlans[].vip.ip":
      "An IP address that is not assigned to any machine.",
  },
  *check({ machine }) {
    for (const [i, device] of (machine.network?.interfaces ?? []).entries()) {
      yield* selectorViolations(device, [...INTERFACES, i]);
      if (!device.ignore) yield* deviceViolations(device, [...INTERFACES, i]);
    }
  },
};

function* selectorViolations(device: Device, path: Path): Iterable<Violation> {
  const { deviceSelector, bond } = device;
  const empty =
    "the selector is empty; set hardwareAddr, permanentAddr, pciID, driver, busPath or physical";
  for (const [i, selector] of (bond?.deviceSelectors ?? []).entries()) {
    if (isEmptySelector(selector)) yield violation([...path, "bond", "deviceSelectors", i], empty);
  }
  if (!deviceSelector) return;
  const other = (["interface", "bond", "bridge", "dummy", "wireguard"] as const).find((key) =>
    device[key]
  );
  if (other) yield violation([...path, "deviceSelector"], `cannot be used together with ${other}`);
  else if (isEmptySelector(deviceSelector)) yield violation([...path, "deviceSelector"], empty);
}

/** Returns the name of an interface, or its selector. */
function labelOf({ interface: name, deviceSelector }: Device): string {
  return deviceSelector ? selectorText(deviceSelector) : name;
}

function* deviceViolations(device: Device, path: Path): Iterable<Violation> {
  const name = JSON.stringify(labelOf(device));
  if (labelOf(device) === "") {
    yield violation([...path, "interface"], "required unless deviceSelector is set");
  }
  if (device.dhcp && device.cidr) {
    const what = `interface ${name} cannot have both dhcp and cidr; remove one of them`;
    yield violation([...path, "dhcp"], what);
  }
  if (device.cidr && !isCidr(device.cidr)) {
    const given = JSON.stringify(shorten(device.cidr));
    yield violation([...path, "cidr"], `${given} on interface ${name} is not a valid CIDR address`);
  }
  yield* vipViolations(device, path);
  for (const [i, vlan] of (device.vlans ?? []).entries()) {
    yield* vipViolations(vlan, [...path, "vlans", i]);
  }
}

function* vipViolations(
  { vip, cidr = "", addresses = [] }: Pick<Device, "vip" | "cidr" | "addresses">,
  path: Path,
): Iterable<Violation> {
  if (!vip) return;
  const { ip = "" } = vip;
  const own = [cidr, ...addresses].map((text) => text.replace(/\/.*$/, "")).filter(isAddress);
  const fault = !isAddress(ip)
    ? `${JSON.stringify(ip)} is not an IP address`
    : own.map(canonicalIp).includes(canonicalIp(ip))
    ? `${ip} is one of this machine's own addresses, but a virtual IP must be free to move ` +
      "between control plane nodes"
    : undefined;
  if (fault !== undefined) yield violation([...path, "vip", "ip"], fault);
}

/**
 * An interface with a virtual IP also has its own address, because only one machine at a time holds
 * the virtual IP.
 */
export const vipAddresses: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].vip": "Needs another address on the same interface.",
    "machine.network.interfaces[].vip.ip": "Must be in one of the interface's subnets.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const entries = addressed(devices);
    for (const { name, path, vip: { ip = "" } = {} } of entries) {
      const own = entries.filter((one) => one.name === name);
      if (!isAddress(ip) || own.some(({ dhcp }) => dhcp)) continue;
      const networks = own.flatMap(staticAddresses).map(([, text]) => parseCidr(text))
        // Skip /31 and /32: some clouds assign single addresses, not networks.
        .filter((one) => isIpv6(one.address) === isIpv6(ip) && isMultiHost(one));
      if (networks.length === 0 || networks.some((one) => isInNetwork(ip, one))) continue;
      yield violation([...path, "vip", "ip"], `${ip} is not in any of this interface's subnets`);
    }
    for (const [i, device] of devices.entries()) {
      const { dhcp, vip, ignore } = device;
      const name = labelOf(device);
      // IPv6 routers can announce an address without DHCP.
      if (dhcp !== false || ignore || !vip?.ip || isIpv6(vip.ip)) continue;
      const hasAddress = devices.some((one) =>
        labelOf(one) === name && (one.dhcp || one.cidr || one.addresses?.length)
      );
      if (hasAddress) continue;
      const what =
        `${name} has no address besides the virtual IP; set dhcp: true or add addresses, unless ` +
        "the ip= kernel argument or the platform provides an address";
      yield violation([...INTERFACES, i, "dhcp"], what);
    }
  },
};

/** An interface or a VLAN, with its path in the configuration. */
type Addressed =
  & Partial<Pick<Device, "cidr" | "addresses" | "dhcp" | "dhcpOptions" | "routes" | "vip">>
  & Pick<Device, "routePriorities">
  & {
    readonly name: string;
    readonly path: Path;
  };

/** Returns all interfaces and VLANs that are not ignored. */
export function addressed(devices: readonly Device[]): Addressed[] {
  return devices.flatMap((device, i) => {
    const { vlans = [] } = device;
    const name = labelOf(device);
    const path = [...INTERFACES, i];
    return device.ignore ? [] : [
      { ...device, name, path },
      ...vlans.map((vlan, j) => (
        { ...vlan, name: vlan.name || `${name}.${vlan.vlanId}`, path: [...path, "vlans", j] }
      )),
    ];
  });
}

/** Returns the valid static addresses of an interface or a VLAN, each with its path. */
export function staticAddresses({ path, cidr = "", addresses = [] }: Addressed): [Path, string][] {
  const all: [Path, string][] = [
    [[...path, "cidr"], cidr],
    ...addresses.map((text, j): [Path, string] => [[...path, "addresses", j], text]),
  ];
  return all.filter(([, text]) => isCidr(text));
}

/** Whether more than two machines can be in a network. */
function isMultiHost({ address, prefix }: IpPrefix): boolean {
  return prefix < (isIpv6(address) ? 127 : 31);
}

/** Addresses and routes that the kernel accepts or ignores, but that are probably mistakes. */
export const addressing: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].cidr": "Must be a host address, not the network address.",
    "machine.network.interfaces[].addresses": "An address can be on only one interface.",
    "machine.network.interfaces[].dhcpOptions": "With `ipv4: false`, DHCP needs `ipv6: true`.",
    "machine.network.interfaces[].routes[].gateway":
      "Must not be one of this machine's own addresses.",
    "machine.network.interfaces[].vlans[].mtu": "Must not exceed the parent interface's MTU.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const entries = addressed(devices);
    const taken = new Map<string, string>();
    for (const entry of entries) {
      const { name, path, dhcp, dhcpOptions } = entry;
      for (const [place, text] of staticAddresses(entry)) {
        const { address, prefix } = parseCidr(text);
        const other = taken.get(address);
        if (other !== undefined && other !== name) {
          yield violation(place, `${address} is also assigned to ${other}`);
        }
        taken.set(address, name);
        const isNetwork = isMultiHost({ address, prefix }) &&
          networkOf({ address, prefix }).address === address;
        if (isNetwork) yield violation(place, `${text} is a network address, not a host address`);
      }
      for (const text of Object.keys(entry.routePriorities ?? {})) {
        if (entry.addresses?.includes(text)) continue;
        yield violation(
          [...path, "routePriorities", text],
          "ignored because this address is not listed in addresses",
        );
      }
      if (dhcp && dhcpOptions?.ipv4 === false && !dhcpOptions.ipv6) {
        yield violation(
          [...path, "dhcpOptions"],
          "DHCP is disabled for both IPv4 and IPv6; set ipv6: true",
        );
      }
      const isOff = (dhcp === false || staticAddresses(entry).length > 0) &&
        !entries.some((one) => one.name === name && one.dhcp);
      if (isOff && dhcpOptions?.ipv6) {
        yield violation([...path, "dhcpOptions", "ipv6"], "ignored unless dhcp is true");
      }
    }
    const servers = machine.network?.nameservers ?? [];
    for (const server of [...new Set(servers)].filter(isAddress).slice(3)) {
      const path = ["machine", "network", "nameservers", servers.indexOf(server)];
      yield violation(
        path,
        `${server} is ignored because only the first three DNS servers are used`,
      );
    }
    for (const { path, routes = [] } of entries) {
      for (const [j, { gateway }] of routes.entries()) {
        if (!isAddress(gateway) || !taken.has(canonicalIp(gateway))) continue;
        const what = `${gateway} is this machine's own address, so the route cannot be used`;
        yield violation([...path, "routes", j, "gateway"], what);
      }
    }
    for (const [i, { interface: name, bond, mtu, vlans = [], ignore }] of devices.entries()) {
      const members = devices.filter((one) => bond?.interfaces.includes(one.interface));
      const limit = mtu || members.find((one) => one.mtu > 0)?.mtu || DEFAULT_MTU;
      for (const [j, vlan] of vlans.entries()) {
        if (ignore || (vlan.mtu ?? 0) <= limit) continue;
        const what = `${vlan.mtu} exceeds the MTU of ${name} (${limit}); raise the parent ` +
          "interface's MTU as well";
        yield violation([...INTERFACES, i, "vlans", j, "mtu"], what);
      }
    }
  },
};

/** The MTU of Ethernet. */
const DEFAULT_MTU = 1500;

/** Checks addresses that 0.9 accepts but cannot use. */
export const addresses: Rule = {
  level: "error",
  requirements: {
    "machine.network.nameservers": "IP addresses.",
    "machine.network.extraHostEntries[].ip": "An IP address. Without one, the entry is ignored.",
    "machine.network.interfaces[].routes[].network":
      "A network in CIDR notation, or empty for a default route.",
    "machine.network.interfaces[].routes[].gateway": "An IP address, or empty.",
    "machine.network.interfaces[].vlans[].cidr": "An address in CIDR notation.",
    "machine.network.interfaces[].vlans[].routes[].network":
      "A network in CIDR notation, or empty for a default route.",
    "machine.network.interfaces[].vlans[].routes[].gateway": "An IP address, or empty.",
    "machine.network.interfaces[].vlans[].vlanId": "Between 1 and 4094.",
    "machine.network.interfaces[].wireguard.peers[].allowedIPs":
      "Networks in CIDR notation, or addresses.",
  },
  *check({ machine }) {
    const { nameservers = [], extraHostEntries = [], interfaces = [] } = machine.network ?? {};
    for (const [i, server] of nameservers.entries()) {
      if (server !== "") yield* address(server, ["machine", "network", "nameservers", i]);
    }
    for (const [i, { ip }] of extraHostEntries.entries()) {
      if (ip !== "") yield* address(ip, ["machine", "network", "extraHostEntries", i, "ip"]);
    }
    for (const [i, device] of interfaces.entries()) {
      if (device.ignore) continue;
      const path = [...INTERFACES, i];
      yield* routeViolations(device, path);
      yield* vlanViolations(device, path);
      yield* wireguardViolations(device, path);
    }
  },
};

function* routeViolations(device: Pick<Device, "routes">, path: Path): Iterable<Violation> {
  for (const [i, { network, gateway, source }] of (device.routes ?? []).entries()) {
    // Report the whole route, so that a node ignores it: dropping one field would change its
    // meaning.
    const route = [...path, "routes", i];
    if (!isCidr(network) && (network !== "" || gateway === "")) {
      yield violation(route, `network ${JSON.stringify(network)} is not valid CIDR notation`);
    }
    if (source) yield* address(source, [...route, "source"]);
    if (gateway !== "" && !isAddress(gateway)) {
      yield violation(route, `gateway ${JSON.stringify(gateway)} is not an IP address`);
    } else if (gateway !== "" && isCidr(network) && isIpv6(network) !== isIpv6(gateway)) {
      yield violation(route, `${network} and ${gateway} are in different IP families`);
    }
  }
}

function isIpv6(text: string): boolean {
  return text.includes(":");
}

function* vlanViolations(device: Device, path: Path): Iterable<Violation> {
  for (const [i, vlan] of (device.vlans ?? []).entries()) {
    const { cidr, vlanId } = vlan;
    yield* routeViolations(vlan, [...path, "vlans", i]);
    if (cidr !== "") yield* network(cidr, [...path, "vlans", i, "cidr"]);
    if (vlanId < 1 || vlanId > 4094) {
      yield violation(
        [...path, "vlans", i, "vlanId"],
        `${vlanId} is not a valid VLAN ID; use 1 to 4094`,
      );
    }
    const name = `${device.interface}.${vlanId}`;
    // The VLAN of a card with a name such as enx525400123456 is named after the kernel's name.
    const isOwn = !vlan.name && !/^en[opsxP]/.test(device.interface);
    if (isOwn && name.length > MAX_NAME_LENGTH && device.interface.length <= MAX_NAME_LENGTH) {
      const what = `the interface name ${name} would be longer than ${MAX_NAME_LENGTH} characters`;
      yield violation([...path, "vlans", i, "vlanId"], what);
    }
  }
}

function* wireguardViolations(device: Device, path: Path): Iterable<Violation> {
  for (const [i, { allowedIPs = [] }] of (device.wireguard?.peers ?? []).entries()) {
    for (const [j, allowed] of allowedIPs.entries()) {
      const place = [...path, "wireguard", "peers", i, "allowedIPs", j];
      if (!isAddress(allowed)) yield* network(allowed, place);
    }
  }
}

/** Settings of bonds and their members that have no effect. */
export const bonds: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].bond":
      "Options that the bond's mode does not support are ignored.",
    "machine.network.interfaces[].bond.interfaces":
      "An interface can belong to only one bond, and must not have its own addresses.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const taken = new Map<string, string>();
    for (const [i, { interface: name, bond, ignore }] of devices.entries()) {
      if (!bond || ignore) continue;
      const path = [...INTERFACES, i, "bond"];
      for (const [option, reason] of rejectedBondOptions(bond)) {
        if (bond[option]) yield violation([...path, option], `${reason}, so it is ignored`);
      }
      if (bond.interfaces.length === 0 && !bond.deviceSelectors?.length) {
        yield violation([...path, "interfaces"], "expected at least one interface");
      }
      for (const [j, member] of bond.interfaces.entries()) {
        if (member === name) {
          const what =
            `${member} is the bond's own name; give the bond a different name, such as bond0`;
          yield violation([...path, "interfaces", j], what);
          continue;
        }
        const other = taken.get(member);
        if (other !== undefined && other !== name) {
          yield violation([...path, "interfaces", j], `${member} is already a member of ${other}`);
        }
        taken.set(member, name);
      }
    }
    for (
      const [i, { interface: name, cidr, addresses, dhcp, vip, vlans, ignore }] of devices.entries()
    ) {
      const bond = taken.get(name);
      const isUsed = cidr || addresses?.length || dhcp || vip || vlans?.length;
      if (bond === undefined || ignore || !isUsed) continue;
      const what =
        `${name} is a member of ${bond}; set addresses, dhcp and vlans on the bond instead`;
      yield violation([...INTERFACES, i, "interface"], what);
    }
  },
};

/** A VLAN in an entry of its own exists only if something else creates it. */
export const missingVlans: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].interface":
      "An interface such as `eth0.5` must also be listed under `vlans` in the entry for `eth0`.",
  },
  *check({ machine }) {
    const devices = machine.network?.interfaces ?? [];
    const created = devices.flatMap(({ interface: name, vlans = [] }) =>
      vlans.map((vlan) => vlan.name || `${name}.${vlan.vlanId}`)
    );
    for (const [i, { interface: name, bond, wireguard, dummy, ignore }] of devices.entries()) {
      const [, parent, id] = /^(.+)\.(\d+)$/.exec(name) ?? [];
      if (id === undefined || created.includes(name) || bond || wireguard || dummy || ignore) {
        continue;
      }
      const what = `${name} will only exist if you add vlans: [{ vlanId: ${id} }] to the entry ` +
        `for ${parent}, or use the vlan kernel argument`;
      yield violation([...INTERFACES, i, "interface"], what);
    }
  },
};

/**
 * WireGuard keys are well-formed. Only a warning, so that files with redacted secrets still
 * validate.
 */
export const wireguardKeys: Rule = {
  level: "warning",
  requirements: {
    "machine.network.interfaces[].wireguard.privateKey": "32 bytes in base64.",
    "machine.network.interfaces[].wireguard.peers[].publicKey": "32 bytes in base64.",
  },
  *check({ machine }) {
    for (const [i, { wireguard }] of (machine.network?.interfaces ?? []).entries()) {
      const path = [...INTERFACES, i, "wireguard"];
      if (!wireguard) continue;
      const { privateKey, peers = [] } = wireguard;
      if (!privateKey || !isWireguardKey(privateKey)) {
        const what = privateKey
          ? "not a valid WireGuard key"
          : "required; without it, no peer will accept this machine";
        yield violation([...path, "privateKey"], what);
      }
      for (const [j, { publicKey, allowedIPs = [] }] of peers.entries()) {
        if (allowedIPs.length === 0) {
          const what = "empty, so no traffic is sent to this peer";
          yield violation([...path, "peers", j, "allowedIPs"], what);
        }
        if (publicKey && isWireguardKey(publicKey)) continue;
        const what = publicKey
          ? "not a valid WireGuard key"
          : "required; without it, the peer is ignored";
        yield violation([...path, "peers", j, "publicKey"], what);
      }
    }
  },
};

function* address(text: string, path: Path): Iterable<Violation> {
  if (!isAddress(text)) yield violation(path, `${JSON.stringify(text)} is not an IP address`);
}

function* network(text: string, path: Path): Iterable<Violation> {
  if (!isCidr(text)) {
    yield violation(path, `${JSON.stringify(text)} is not a network in CIDR notation`);
  }
}

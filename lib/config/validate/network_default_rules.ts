/** Warnings for network settings that depend on a default which Talos 1.x does not have. */
import { Buffer } from "node:buffer";
import { isIPv4 } from "node:net";
import { networkOf, parseCidr, parseIp } from "$lib/codec/mod.ts";
import { isCidr } from "../endpoint.ts";
import { formatPath, type Path, type Rule, violation } from "../finding.ts";
import type { MachineConfig, MachineSection } from "../schema/document.ts";

type Device = NonNullable<NonNullable<MachineSection["network"]>["interfaces"]>[number];
type Vlan = NonNullable<Device["vlans"]>[number];

/** An interface or a VLAN, and its place. */
interface Entry {
  readonly path: Path;
  readonly device: Device;
  /** The device itself, or one of its VLANs. */
  readonly link: Device | Vlan;
}

/** The metric of a route that has none: here, and in Talos 1.x. */
const METRIC = { own: 10, talos: 1024 } as const;

function entriesOf({ machine }: MachineConfig): Entry[] {
  return (machine.network?.interfaces ?? []).flatMap((device, i): Entry[] => {
    if (device.ignore) return [];
    const path = ["machine", "network", "interfaces", i];
    const vlans = (device.vlans ?? [])
      .map((link, j) => ({ path: [...path, "vlans", j], device, link }));
    return [{ path, device, link: device }, ...vlans];
  });
}

function addressesOf({ cidr, addresses = [] }: Device | Vlan): string[] {
  return cidr ? [cidr, ...addresses] : [...addresses];
}

/** A route, with a metric of 0 if it has none. */
interface Route {
  readonly path: Path;
  readonly destination: string;
  readonly metric: number;
}

function routesOf({ path, link }: Entry): Route[] {
  const routes = (link.routes ?? []).map(({ network, gateway, metric = 0 }, i) => {
    const destination = destinationOf(network || (gateway.includes(":") ? "::/0" : "0.0.0.0/0"));
    return { path: [...path, "routes", i], destination, metric };
  });
  const metric = link.dhcpOptions?.routeMetric;
  const usesDhcp4 = (link.dhcp ?? addressesOf(link).length === 0) &&
    link.dhcpOptions?.ipv4 !== false;
  if (!metric || !usesDhcp4) return routes;
  return [...routes, { path: [...path, "dhcpOptions"], destination: "0.0.0.0/0", metric }];
}

/** Returns one spelling for each network. */
function destinationOf(network: string): string {
  if (!isCidr(network)) return network;
  const { address, prefix } = networkOf(parseCidr(network));
  return `${address}/${prefix}`;
}

/** A route without a metric is preferred to one that Talos 1.x would use. */
const routeOrder: Rule = {
  level: "warning",
  requirements: {},
  *check(config) {
    const routes = entriesOf(config).flatMap(routesOf);
    const between = routes.filter(({ metric }) => metric >= METRIC.own && metric < METRIC.talos);
    const rivals = new Map(between.map((route) => [route.destination, route]));
    for (const { path, destination, metric } of routes) {
      const rival = metric === 0 ? rivals.get(destination) : undefined;
      if (!rival) continue;
      yield violation(
        [...path, "metric"],
        `defaults to ${METRIC.own} here but to ${METRIC.talos} in Talos 1.x, which would prefer ` +
          `the route from ${formatPath(rival.path)} (metric ${rival.metric}); set it explicitly`,
      );
    }
  },
};

function isInternal({ interface: name, dummy, wireguard }: Device): boolean {
  return Boolean(dummy || wireguard) || /^(lo0?|dummy\d+)$/.test(name);
}

/** Returns whether an entry says how its interface gets addresses, or needs none. */
function decidesAddressing(device: Device): boolean {
  const isSet = device.dhcp !== undefined || device.dhcpByDefault === false;
  const needsNone = Boolean(device.bridge || device.bridgePort || device.vlans?.length);
  return isSet || needsNone || addressesOf(device).length > 0 || isInternal(device);
}

/** An entry without addresses uses DHCP. In Talos 1.x, an entry turns it off. */
const impliedDhcp: Rule = {
  level: "warning",
  requirements: {},
  *check(config, { isTalos1 }) {
    const entries = entriesOf(config);
    const isAddressed = entries.some(({ device, link }) =>
      !isInternal(device) && (link.dhcp || addressesOf(link).length > 0)
    );
    // Otherwise the file would give a node of Talos 1.x no address, so it was not written for one.
    if (!isTalos1 && !isAddressed) return;
    const decided = new Set(entries.flatMap(({ device }) => [
      ...decidesAddressing(device) && device.interface ? [device.interface] : [],
      ...(device.bond ?? device.bridge)?.interfaces ?? [],
    ]));
    for (const { path, device, link } of entries) {
      const isImplied = link === device && !decidesAddressing(device) &&
        !decided.has(device.interface);
      const isCardOrBond = device.deviceSelector !== undefined || /^[^.]+$/.test(device.interface);
      // A virtual IP needs another address on its interface.
      if (!isImplied || !isCardOrBond || device.vip) continue;
      yield violation(
        [...path, "dhcp"],
        "defaults to true here but to false in Talos 1.x; set it explicitly",
      );
    }
  },
};

/** Returns a number by which entries sort like their interfaces in the kernel. */
function rankOf({ device, link }: Entry): number {
  if (isInternal(device)) return 3;
  if (link !== device) return 2;
  return device.bond || device.bridge ? 1 : 0;
}

function compareEntries(a: Entry, b: Entry): number {
  const sortable = ({ device }: Entry) =>
    Buffer.from(device.interface.replace(/\d+/g, (digits) => digits.padStart(5, "0")));
  return rankOf(a) - rankOf(b) || Buffer.compare(sortable(a), sortable(b));
}

/** The Node has the first address of the machine. In Talos 1.x, it has the lowest one. */
const nodeAddress: Rule = {
  level: "warning",
  requirements: {},
  *check(config) {
    const { nodeIP, extraArgs } = config.machine.kubelet ?? {};
    const isIpv6First = config.cluster.network?.serviceSubnets[0]?.includes(":");
    if (nodeIP?.validSubnets?.length || extraArgs?.["node-ip"] || isIpv6First) return;
    const entries = entriesOf(config).filter(({ link }) => addressesOf(link).length > 0);
    // The address of the Node then comes from DHCP, and is not known here.
    if (entries.every(({ device }) => isInternal(device))) return;
    const addresses = entries.toSorted(compareEntries)
      .flatMap(({ link }) => addressesOf(link))
      .map((address) => address.replace(/\/.*/s, ""))
      .filter((address) => isIPv4(address) && !/^(127|169\.254)\./.test(address));
    const [lowest] = addresses.toSorted((a, b) => Buffer.compare(parseIp(a), parseIp(b)));
    if (lowest === addresses[0]) return;
    yield violation(
      ["machine", "kubelet", "nodeIP", "validSubnets"],
      "not set, so the node IP is the first address of the first interface, whereas Talos 1.x " +
        `would use the lowest address (${lowest}); set it explicitly`,
    );
  },
};

export const NETWORK_DEFAULT_RULES: readonly Rule[] = [routeOrder, impliedDhcp, nodeAddress];

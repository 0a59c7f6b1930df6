/** Settings, links, a lease and plans for tests. */
import assert from "node:assert/strict";
import { ARPHRD, IFF, type Link } from "$lib/codec/mod.ts";
import { parseConfig } from "$lib/config/mod.ts";
import type { NetworkdSettings } from "$lib/daemon/mod.ts";
import { type InterfacePlan, interfacePlans } from "./interface_plan.ts";
import { decideNames, type Names } from "./names.ts";
import { type NetworkPlan, networkPlan } from "./network_plan.ts";
import { Networkd } from "./networkd.ts";
import type { NetworkdDeps } from "./system.ts";
import { type Settings, settingsOf } from "./settings.ts";
import type { Lease, Leases } from "./lease.ts";

/** Returns an Ethernet link that is up. */
export function nic(index: number, name: string, rest: Partial<Link> = {}): Link {
  return {
    index,
    name,
    type: ARPHRD.ETHER,
    flags: IFF.UP | IFF.LOWER_UP,
    mtu: 1500,
    mac: "52:54:00:12:34:56",
    carrierLosses: 0,
    ...rest,
  };
}

/**
 * Returns a networkd with the given dependencies. The other dependencies do nothing, or fail the
 * test if they need a network.
 */
export function testNetworkd(
  deps: Pick<NetworkdDeps, "kernel"> & Partial<NetworkdDeps>,
): Networkd {
  const unused = () => assert.fail();
  return new Networkd({
    nowMs: () => performance.now(),
    log() {},
    setHostname() {},
    setDomainName() {},
    onStatus() {},
    onReady() {},
    onProblems() {},
    askNeighbor: () => "reachable",
    packets: unused,
    arpPackets: unused,
    datagrams: unused,
    datagrams6: unused,
    announce: unused,
    lookup: unused,
    queryNameserver: unused,
    writeFile: () => Promise.resolve(),
    acceptRouterAdvertisements() {},
    ignoreRoutesWithLinkdown() {},
    ...deps,
  });
}

export const LO = nic(1, "lo", { type: ARPHRD.LOOPBACK });
export const ETH0 = nic(2, "eth0");
export const ETH1 = nic(3, "eth1");

export const LEASE: Lease = {
  address: "10.5.0.50",
  prefix: 24,
  server: "10.5.0.1",
  routers: ["10.5.0.1"],
  routes: [],
  dns: ["10.5.0.1"],
  domains: [],
  renewAtMs: 0,
  rebindAtMs: 0,
  expiresAtMs: 60_000,
};

function methodOf({ addresses, dhcp }: InterfacePlan): string {
  return [...(addresses.length > 0 ? ["static"] : []), ...(dhcp ? ["dhcp"] : [])].join("+") ||
    "none";
}

export interface Planned {
  readonly interfaces: readonly InterfacePlan[];
  /** How each interface gets its addresses: `static`, `dhcp`, both or `none`. */
  readonly methods: Readonly<Record<string, string>>;
  readonly plan: NetworkPlan;
  readonly names: Names;
  readonly faults: readonly string[];
}

/**
 * Parts of the settings. `network` is written as in a configuration, without the optional fields.
 */
export interface SomeSettings {
  readonly cmdline?: string;
  readonly configured?: boolean;
  readonly network?: object | null;
  readonly sharedAddresses?: readonly string[];
  readonly platform?: NetworkdSettings["platform"];
  readonly stableName?: string;
  readonly serviceSubnet?: string;
  readonly previousHostEntry?: string;
  readonly previousLinkNames?: string;
}

/** Returns the settings that machined sends. */
export function sentSettings({ network = null, ...rest }: SomeSettings): NetworkdSettings {
  return {
    cmdline: "",
    configured: true,
    sharedAddresses: [],
    previousHostEntry: "",
    ...rest,
    network: network && sectionOf(network),
  };
}

function sectionOf(network: object): NetworkdSettings["network"] {
  const document = { version: "v1alpha1", machine: { network }, cluster: {} };
  const { config, errors } = parseConfig(JSON.stringify(document));
  assert.deepEqual(errors, []);
  return config?.machine.network ?? null;
}

/** Returns the settings as networkd uses them. */
export function someSettings(some: SomeSettings): Settings {
  return settingsOf(sentSettings(some));
}

/** Returns the plan for settings, links and leases. */
export function planned(
  some: SomeSettings,
  links: readonly Link[] = [LO, ETH0, ETH1],
  leases: Leases = new Map(),
): Planned {
  const settings = someSettings(some).select(links);
  const { interfaces, faults } = interfacePlans(settings, links);
  return {
    interfaces,
    methods: Object.fromEntries(
      interfaces.map((plan) => [plan.link.name, methodOf(plan)]),
    ),
    plan: networkPlan(LO.index, interfaces, leases, 0),
    names: decideNames(settings, interfaces, leases),
    faults: [...settings.faults, ...faults],
  };
}

/** Returns settings for eth0. */
export function eth(rest: object): { network: object } {
  return { network: { interfaces: [{ interface: "eth0", ...rest }] } };
}

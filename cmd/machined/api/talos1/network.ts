/** The types of Talos 1.x for the network. They have more details than networkd reports. */
import { isIP } from "node:net";
import { NetlinkSocket } from "$ffi/netlink.ts";
import {
  AF,
  BOND_VALUES,
  decodeAddressDetails,
  decodeLink,
  decodeLinkDetails,
  decodeRoute,
  encodeAddressQuery,
  encodeLinkQuery,
  encodeRouteQuery,
  IFF,
  isInNetwork,
  NetlinkClient,
  parseCidr,
  parseHostCidr,
  RT_TABLE,
  RTM,
} from "$lib/codec/mod.ts";
import {
  AddressStatus,
  HostnameStatus,
  LinkStatus,
  NodeAddress,
  ResolverStatus,
  RouteStatus,
} from "$lib/resources/mod.ts";
import { clusterNetwork } from "../../config/cluster_network.ts";
import { fact } from "../../disk/block_devices.ts";
import { timeServers } from "../../process/daemons.ts";
import { bits, enumeration, type Fields, IP, MAC, message, numbered } from "./fields.ts";
import { activeConfig, type Specs, stored, type Talos1Type, type TypeSources } from "./type.ts";

const PERIOD_MS = 5_000;
const FAMILY = enumeration({ inet4: AF.INET, inet6: AF.INET6 });
const SCOPE = enumeration({ global: 0, site: 200, link: 253, host: 254, nowhere: 255 });
const TABLE = enumeration(numbered(253, "default main local"));
const ROUTE_TYPE = "unspec unicast local broadcast anycast multicast blackhole unreachable " +
  "prohibit throw nat xresolve";
const PROTOCOL = enumeration({
  ...numbered(0, "unspec redirect kernel boot static"),
  ...numbered(9, "ra mrt zebra bird dnrouted xorp ntk dhcp mrtd keepalived"),
  ...numbered(186, "bgp isis ospf rip"),
});
const LINK_TYPE = enumeration({
  ether: 1,
  infiniband: 32,
  ipip: 768,
  tunnel6: 769,
  loopback: 772,
  sit: 776,
  gre: 778,
  ...numbered(65_534, "nohdr void"),
});
const LINK_FLAGS = "UP BROADCAST DEBUG LOOPBACK POINTTOPOINT NOTRAILERS RUNNING NOARP PROMISC " +
  "ALLMULTI MASTER SLAVE MULTICAST PORTSEL AUTOMEDIA DYNAMIC LOWER_UP DORMANT ECHO";
const ADDRESS_FLAGS = "temporary nodad optimistic dadfailed homeaddress deprecated tentative " +
  "permanent mngmtmpaddr noprefixroute mcautojoin stableprivacy";
const PERMANENT = 0x80;

const BOND_NAMES = "mode xmitHashPolicy lacpRate arpValidate arpAllTargets primary " +
  "primaryReselect failOverMac adSelect miimon updelay downdelay arpInterval resendIgmp " +
  "minLinks lpInterval packetsPerSlave numPeerNotif tlbLogicalLb allSlavesActive useCarrier " +
  "adActorSysPrio adUserPortKey peerNotifyDelay";
const BOND: Fields = Object.fromEntries(
  BOND_NAMES.split(" ").map((
    key,
    at,
  ) => [key, [at + 1, BOND_VALUES[key] ? enumeration(BOND_VALUES[key].join(" ")) : {}]]),
);

function dump<T>(type: number, payload: Uint8Array, decode: (payload: Uint8Array) => T): T[] {
  using socket = new NetlinkSocket("ROUTE");
  return new NetlinkClient(socket).dump({ type, payload, what: "read the network" })
    .map((message) => decode(message.payload));
}

function linkNames(): Map<number | undefined, string> {
  return new Map(
    dump(RTM.GETLINK, encodeLinkQuery(), decodeLink).map((one) => [one.index, one.name]),
  );
}

async function links({ network, root }: TypeSources): Promise<Specs> {
  const specs: Record<string, object> = {};
  for (const link of dump(RTM.GETLINK, encodeLinkQuery(), decodeLinkDetails)) {
    const { name, kind = "", vlan, bond, bridge } = link;
    const ofCard = (file: string) => kind ? "" : fact(`${root}/sys/class/net/${name}/${file}`);
    const speed = Number(await ofCard("speed"));
    specs[name] = {
      ...network.value?.links[name],
      ...link,
      kind,
      // Clients take an alias for a name, but networkd marks its virtual links with one.
      alias: kind ? undefined : link.alias,
      hardwareAddr: link.mac,
      permanentAddr: link.permanentMac ?? "",
      masterIndex: link.master,
      linkState: (link.flags & IFF.LOWER_UP) !== 0,
      speedMbit: speed > 0 ? speed : undefined,
      port: "Other",
      duplex: { half: "Half", full: "Full" }[await ofCard("duplex")] ?? "Unknown",
      vlan: vlan && { vlanID: vlan.id, vlanProtocol: link.vlanProtocol },
      bridgeMaster: bridge &&
        { stp: { enabled: bridge.stp }, vlan: { filteringEnabled: bridge.vlanFiltering } },
      bondMaster: bond && {
        ...bond,
        tlbLogicalLb: bond.tlbDynamicLb,
        useCarrier: Boolean(bond.useCarrier),
        arpIpTargets: `${bond.arpIPTarget ?? ""}`.split(",").filter(Boolean),
      },
    };
  }
  return specs;
}

/** Returns the public addresses that a cloud has given to the machine. */
function externalAddresses({ daemonInputs }: TypeSources): string[] {
  const names = daemonInputs.facts.value?.externalNames ?? [];
  return names.filter((name) => isIP(name)).map((ip) => `${ip}/${parseHostCidr(ip).prefix}`);
}

function addresses(node: TypeSources): Specs {
  const names = linkNames();
  const own = dump(RTM.GETADDR, encodeAddressQuery(), decodeAddressDetails).map((one) => ({
    ...one,
    address: `${one.address}/${one.prefix}`,
    linkIndex: one.index,
    linkName: names.get(one.index),
  }));
  // The cloud controller looks for this name of a link.
  const external = externalAddresses(node).map((address) => {
    const family = address.includes(":") ? AF.INET6 : AF.INET;
    return { address, linkName: "external", family, scope: 0, flags: PERMANENT };
  });
  return Object.fromEntries(
    [...own, ...external].map((one) => [`${one.linkName}/${one.address}`, one]),
  );
}

function routes(): Specs {
  const names = linkNames();
  const all = dump(RTM.GETROUTE, encodeRouteQuery(), decodeRoute).filter(({ family }) =>
    family === AF.INET || family === AF.INET6
  );
  return Object.fromEntries(all.map((route) => {
    const { table, index: outLinkIndex, gateway = "", source: src = "", metric: priority } = route;
    const dst = route.prefix === 0 ? "" : `${route.destination}/${route.prefix}`;
    const outLinkName = names.get(outLinkIndex) ?? "";
    const id = (table === RT_TABLE.MAIN ? "" : `${TABLE.yaml!(table)}/`) +
      `${
        route.family === AF.INET ? "inet4" : `${outLinkName}/inet6`
      }/${gateway}/${dst}/${priority}`;
    return [id, { ...route, dst, src, gateway, outLinkIndex, outLinkName, priority }];
  }));
}

async function nodeAddresses(node: TypeSources): Promise<Specs> {
  const specs = Object.fromEntries(await stored(node, NodeAddress));
  const routed = specs.current?.addresses;
  if (!routed) return {};
  const config = await activeConfig(node);
  const { podSubnets = [], serviceSubnets = [] } = config ? clusterNetwork(config) : {};
  const subnets = [...podSubnets, ...serviceSubnets].map((one) => parseCidr(one));
  const isK8s = (text: string) => subnets.some((one) => isInNetwork(parseCidr(text).address, one));
  const current = [...new Set([...routed, ...externalAddresses(node)])];
  // The node keeps no record of the addresses that it has lost.
  for (const [id, addresses] of Object.entries({ routed, current, accumulative: current })) {
    specs[id] = { addresses };
    specs[`${id}-no-k8s`] = { addresses: addresses.filter((one) => !isK8s(one)) };
    specs[`${id}-only-k8s`] = { addresses: addresses.filter(isK8s) };
  }
  return specs;
}

export const NETWORK_TYPES: readonly Talos1Type[] = [
  { type: HostnameStatus.type, fields: { hostname: 1, domainname: 2 } },
  { type: ResolverStatus.type, fields: { dnsServers: [1, IP], searchDomains: 2 } },
  { type: NodeAddress.type, fields: { addresses: [1, IP] }, specs: nodeAddresses, periodMs: 1_000 },
  {
    type: AddressStatus.type,
    fields: {
      address: [1, IP],
      broadcast: [3, IP],
      ...numbered(6, "linkIndex linkName"),
      family: [8, FAMILY],
      scope: [9, SCOPE],
      flags: [10, bits(ADDRESS_FLAGS)],
      priority: 11,
    },
    specs: addresses,
    periodMs: PERIOD_MS,
  },
  {
    type: LinkStatus.type,
    fields: {
      index: 1,
      type: [2, LINK_TYPE],
      linkIndex: 3,
      flags: [4, bits(LINK_FLAGS)],
      hardwareAddr: [5, MAC],
      broadcastAddr: [6, MAC],
      ...numbered(7, "mtu queueDisc masterIndex"),
      operationalState: [
        10,
        enumeration("unknown notPresent down lowerLayerDown testing dormant up"),
      ],
      ...numbered(11, "kind slaveKind busPath pciID driver"),
      ...numbered(22, "linkState speedMbit"),
      port: [24, enumeration({ Other: 255 })],
      duplex: [25, enumeration({ Half: 0, Full: 1, Unknown: 255 })],
      vlan: [
        26,
        message({
          vlanID: 1,
          vlanProtocol: [2, enumeration({ "802.1q": 0x8100, "802.1ad": 0x88a8 })],
        }),
      ],
      bridgeMaster: [
        27,
        message({ stp: [1, message({ enabled: 1 })], vlan: [2, message({ filteringEnabled: 1 })] }),
      ],
      bondMaster: [28, message({ ...BOND, arpIpTargets: [25, IP] })],
      permanentAddr: [30, MAC],
      ...numbered(31, "alias altNames"),
    },
    specs: links,
    periodMs: PERIOD_MS,
  },
  {
    type: RouteStatus.type,
    columns: { Destination: "dst", Gateway: "gateway", Link: "outLinkName", Metric: "priority" },
    fields: {
      family: [1, FAMILY],
      dst: [2, IP],
      src: [3, IP],
      gateway: [4, IP],
      ...numbered(5, "outLinkIndex outLinkName"),
      table: [7, TABLE],
      priority: 8,
      scope: [9, SCOPE],
      type: [10, enumeration(ROUTE_TYPE)],
      flags: [11, bits("notify cloned equalize prefix lookup_table fib_match offload trap", 8)],
      protocol: [12, PROTOCOL],
      mtu: 13,
    },
    specs: routes,
    periodMs: PERIOD_MS,
  },
  {
    type: "TimeServerStatuses.net.talos.dev",
    namespace: "network",
    aliases: ["timeserver", "timeservers"],
    columns: { Timeservers: "timeServers" },
    fields: { timeServers: 1 },
    specs: ({ host, daemonInputs: { time }, network }) => (
      { timeservers: { timeServers: timeServers(host, time.value, network.value) } }
    ),
  },
];

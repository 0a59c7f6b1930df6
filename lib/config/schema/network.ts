import { BOND_MODES } from "$lib/codec/mod.ts";
import {
  always,
  bool,
  duration,
  int,
  key,
  list,
  map,
  now,
  object,
  optional,
  scalar,
  text,
  uint16,
  uint32,
  uint8,
  word,
} from "./builder.ts";
import { CONTROL_PLANE } from "./cluster.ts";
import { ethernet } from "./ethernet.ts";
import { firewall } from "./firewall.ts";

/** `REPLACE-THIS-WITH-YOUR-OWN-KEY!!` in base64. */
const EXAMPLE_KEY = "UkVQTEFDRS1USElTLVdJVEgtWU9VUi1PV04tS0VZISE=";

const BOND_DOC = "See the kernel's bonding driver documentation.";

function bondOption<N extends ReturnType<typeof scalar>>(node: N, kernelName: string) {
  return optional(node, { doc: `The bonding driver's \`${kernelName}\` option.\n${BOND_DOC}` });
}

const deviceSelector = object(
  "DeviceSelector",
  "Selects the interfaces that match all of these fields. `*` in a value is a wildcard.\n" +
    "`talosctl get links -o yaml` shows the values.",
  {
    hardwareAddr: optional(scalar(text), {
      doc: "The MAC address. For a bond member, this is the member's own address.",
    }),
    permanentAddr: optional(scalar(text), { doc: "The NIC's permanent (factory) MAC address." }),
    pciID: optional(scalar(text), {
      doc: "The PCI vendor and device IDs, such as `8086:1533`.",
    }),
    driver: optional(scalar(text), { doc: "The driver, such as `igb` or `virtio_net`." }),
    busPath: optional(scalar(text), { doc: "The bus address, such as `0000:01:00.0`." }),
    physical: optional(scalar(bool), {
      doc: "Whether to select physical (`true`) or virtual (`false`) interfaces. VLANs are never " +
        "selected.",
      default: "true",
    }),
  },
);

export const bond = object("Bond", "Options for a bonded interface.", {
  interfaces: always(list(scalar(text)), {
    doc: "The interfaces in the bond.",
    examples: [{ value: ["eth0", "eth1"] }],
  }),
  deviceSelectors: optional(list(deviceSelector), { doc: "Selects additional bond members." }),
  arpIPTarget: optional(list(scalar(text)), {
    doc: `The bonding driver's \`arp_ip_target\` option.\n${BOND_DOC}`,
  }),
  mode: always(scalar(word), {
    doc: `The bonding driver's \`mode\` option.\n${BOND_DOC}`,
    values: BOND_MODES,
  }),
  xmitHashPolicy: bondOption(scalar(word), "xmit_hash_policy"),
  lacpRate: bondOption(scalar(word), "lacp_rate"),
  adActorSystem: bondOption(scalar(word), "ad_actor_system"),
  arpValidate: bondOption(scalar(word), "arp_validate"),
  arpAllTargets: bondOption(scalar(word), "arp_all_targets"),
  primary: bondOption(scalar(text), "primary"),
  primaryReselect: bondOption(scalar(word), "primary_reselect"),
  failOverMac: bondOption(scalar(word), "fail_over_mac"),
  adSelect: bondOption(scalar(word), "ad_select"),
  miimon: { ...bondOption(scalar(uint32), "miimon"), default: "100 unless `arpInterval` is set" },
  updelay: bondOption(scalar(uint32), "updelay"),
  downdelay: bondOption(scalar(uint32), "downdelay"),
  arpInterval: bondOption(scalar(uint32), "arp_interval"),
  resendIgmp: bondOption(scalar(uint32), "resend_igmp"),
  minLinks: bondOption(scalar(uint32), "min_links"),
  lpInterval: bondOption(scalar(uint32), "lp_interval"),
  packetsPerSlave: bondOption(scalar(uint32), "packets_per_slave"),
  numPeerNotif: bondOption(scalar(uint8), "num_grat_arp"),
  tlbDynamicLb: bondOption(scalar(uint8), "tlb_dynamic_lb"),
  allSlavesActive: bondOption(scalar(uint8), "all_slaves_active"),
  useCarrier: bondOption(scalar(bool), "use_carrier"),
  adActorSysPrio: bondOption(scalar(uint16), "ad_actor_sys_prio"),
  adUserPortKey: bondOption(scalar(uint16), "ad_user_port_key"),
  peerNotifyDelay: bondOption(scalar(uint32), "peer_notify_delay"),
});

const bridge = object("Bridge", "Options for a bridge.", {
  interfaces: always(list(scalar(text)), { doc: "The bridge's ports: NICs, bonds or VLANs." }),
  stp: optional(
    object("STP", "Spanning Tree Protocol (STP) settings for a bridge.", {
      enabled: optional(scalar(bool), {
        doc:
          "Whether to use STP. With STP, a port does not forward traffic for its first 30 seconds.",
        default: "true; false in `BridgeConfig`",
      }),
    }),
    { doc: "Spanning Tree Protocol settings." },
  ),
  vlan: optional(
    object("BridgeVLAN", "VLAN settings for a bridge.", {
      vlanFiltering: optional(scalar(bool), {
        doc: "Whether each port passes only its own VLANs.",
        default: "false",
      }),
    }),
    { doc: "VLAN settings." },
  ),
});

const bridgePort = object("BridgePort", "The bridge that an interface belongs to.", {
  master: always(scalar(text), { doc: "The bridge's interface name." }),
});

const route = object("Route", "A route through an interface.", {
  network: always(scalar(text), {
    doc: "The destination in CIDR notation. Without one, the route is a default route.",
    examples: [{ value: "0.0.0.0/0" }],
  }),
  gateway: always(scalar(text), {
    doc: "The gateway. Without one, the destination is directly reachable on the link.",
    examples: [{ value: "10.5.0.1" }],
  }),
  metric: optional(scalar(uint32), {
    doc: "The metric. The route with the lowest metric is used.",
    default: "10",
  }),
  source: optional(scalar(text), { doc: "The source address for traffic on this route." }),
  mtu: optional(scalar(uint32), { doc: "The route's MTU.", default: "the interface's MTU" }),
});

const ROUTES = [{ network: "0.0.0.0/0", gateway: "10.5.0.1" }, {
  network: "10.2.0.0/16",
  gateway: "10.2.0.1",
}];

const dhcpOptions = object("DHCPOptions", "DHCP options for an interface.", {
  routeMetric: always(scalar(uint32), {
    doc: "The metric of routes from DHCPv4.",
    default: "1024",
  }),
  ipv4: optional(scalar(bool), {
    doc: "Whether to use DHCPv4.",
    default: "true",
  }),
  ipv6: optional(scalar(bool), {
    doc: "Whether to use DHCPv6. It provides an address with a 128-bit prefix, DNS servers and " +
      "search domains.\nRoutes come from router advertisements.",
    default: "false",
  }),
  ignoreHostname: optional(scalar(bool), {
    doc: "Ignores the hostname from DHCP.",
    default: "false",
  }),
});

const vip = object("VIP", "A virtual IP shared by the control plane nodes.", {
  ip: optional(scalar(text), { doc: "The virtual IP address." }),
});

const routePriorities = optional(map("address", scalar(uint32)), {
  doc: "The metric of each address's subnet route. Write each key exactly as it appears in " +
    "`addresses`.",
  default: "0 for IPv4, 256 for IPv6",
});

const vlan = object("Vlan", "A VLAN on an interface.", {
  cidr: always(scalar(text), { doc: "The VLAN interface's static address, in CIDR notation." }),
  addresses: optional(list(scalar(text)), {
    doc: "Static addresses for the VLAN interface in CIDR notation, in addition to `cidr`.",
  }),
  routePriorities,
  routes: always(list(route), { doc: "Routes through the VLAN interface." }),
  dhcp: always(scalar(bool), { doc: "Whether the VLAN interface gets its address by DHCP." }),
  vlanId: always(scalar(uint16), { doc: "The VLAN ID (802.1Q tag)." }),
  name: optional(scalar(text), { doc: "The VLAN interface's name.", default: "`<parent>.<id>`" }),
  mtu: optional(scalar(int), {
    doc: "The MTU of the VLAN interface.",
    default: "the parent interface's MTU",
  }),
  dhcpOptions: optional(dhcpOptions, { doc: "DHCP options for the VLAN interface." }),
  vip: optional(vip, {
    doc: "A virtual IP on the VLAN interface, shared by the control plane nodes.",
  }),
});

const wireguardPeer = object("WireguardPeer", "A peer of a WireGuard interface.", {
  publicKey: optional(scalar(key), {
    doc: "The peer's public key.\nCreate it from the private key with `wg pubkey`.",
  }),
  endpoint: optional(scalar(text), {
    doc: "The peer's address: `<host>:<port>`. The default port is 51820.",
  }),
  persistentKeepaliveInterval: optional(scalar(duration), {
    doc: "The interval between keepalive packets, as a Go duration such as `10s` or `1m30s`.",
    default: "never",
  }),
  allowedIPs: optional(list(scalar(text)), {
    doc: "The networks in CIDR notation that are routed to this peer and accepted from it.",
  }),
});

export const wireguard = object("Wireguard", "Settings for a WireGuard interface.", {
  privateKey: optional(scalar(key), {
    doc: "The interface's base64-encoded private key.\nCreate one with `wg genkey`.",
    secret: true,
  }),
  listenPort: optional(scalar(int), { doc: "The UDP port to listen on." }),
  firewallMark: optional(scalar(int), { doc: "The firewall mark for outgoing packets." }),
  peers: optional(list(wireguardPeer), { doc: "The interface's peers." }),
});

const PEER_NETWORK = ["192.168.1.0/24"];

export const device = object("Device", "A network interface.", {
  interface: always(scalar(text), {
    doc: "The interface name.\nFor a physical NIC, this can also be an alias or a name such as " +
      "`enp1s0`.",
    examples: [{ value: "eth0" }],
  }),
  deviceSelector: optional(deviceSelector, {
    doc: "Selects interfaces by their hardware, instead of by name. Every matching interface " +
      "gets these settings.",
    examples: [{ value: { hardwareAddr: "52:54:00:00:00:21" } }],
  }),
  cidr: optional(scalar(text), {
    doc:
      "The interface's static address, in CIDR notation.\nSet either this or `dhcp`, not both. " +
      "`addresses` can be combined with `dhcp`.",
    examples: [{ value: "10.5.0.10/16" }],
  }),
  addresses: optional(list(scalar(text)), {
    doc:
      "Static addresses for the interface in CIDR notation, in addition to `cidr`.\nAn address " +
      "without a prefix length is treated as /32 or /128.",
    examples: [{ value: ["10.5.0.11/16", "fd00::11/64"] }],
  }),
  routePriorities,
  routes: optional(list(route), {
    doc: "Routes through this interface, in addition to those from DHCP.",
    examples: [{ value: ROUTES }],
  }),
  bond: optional(bond, {
    doc: "Makes this interface a bond.",
    examples: [{ value: { interfaces: ["eth0", "eth1"], mode: "802.3ad", lacpRate: "fast" } }],
  }),
  bridge: optional(bridge, { doc: "Makes this interface a bridge." }),
  bridgePort: optional(bridgePort, { doc: "Makes this interface a port of a bridge." }),
  hardwareAddr: optional(scalar(text), {
    doc: "The MAC address of a bond, bridge or dummy interface.",
    default: "the first member's address, or a random one",
  }),
  vlans: optional(list(vlan), {
    doc: "VLANs on this interface.",
    examples: [{
      value: [{ cidr: "10.20.0.10/24", routes: [ROUTES[1]], dhcp: false, vlanId: 20 }],
    }],
  }),
  mtu: always(scalar(int), {
    doc: "The MTU of the interface and its VLANs.\nIt takes precedence over the MTU from DHCP.",
    default: "0, which leaves the MTU unchanged",
  }),
  dhcp: optional(scalar(bool), {
    doc: "Whether the interface gets its address by DHCP.\nSet either this or `cidr`, not both. " +
      "`false` disables DHCP.\nWithout DHCP or a static address, an interface only gets the " +
      "addresses that the kernel configures (IPv6 SLAAC).",
    default: "true for physical interfaces and bonds that have neither `cidr` nor VLANs",
    examples: [{ value: true }],
  }),
  dhcpByDefault: optional(scalar(bool), {
    doc:
      "If `false`, DHCP stays off unless `dhcp`, a kernel argument or the platform turns it on.\n" +
      "Documents such as `LinkConfig` set this.",
    default: "true",
  }),
  ignore: optional(scalar(bool), {
    doc: "Leaves the interface unconfigured.",
    default: "false",
  }),
  dummy: optional(scalar(bool), {
    doc: "Creates a dummy interface, which is not connected to a network.",
    default: "false; true for the names `dummy0`, `dummy1` and so on",
  }),
  dhcpOptions: optional(dhcpOptions, {
    doc: "The DHCP options.",
    examples: [{ value: { routeMetric: 1024 } }],
  }),
  wireguard: optional(wireguard, {
    doc: "Makes this interface a WireGuard interface.",
    examples: [
      {
        name: "WireGuard server",
        value: {
          privateKey: EXAMPLE_KEY,
          listenPort: 51111,
          peers: [{
            publicKey: EXAMPLE_KEY,
            endpoint: "192.168.1.3:51111",
            allowedIPs: PEER_NETWORK,
          }],
        },
      },
      {
        name: "WireGuard peer",
        value: {
          privateKey: EXAMPLE_KEY,
          peers: [{
            publicKey: EXAMPLE_KEY,
            endpoint: "192.168.1.2:51111",
            persistentKeepaliveInterval: 10_000,
            allowedIPs: PEER_NETWORK,
          }],
        },
      },
    ],
  }),
  vip: optional(vip, {
    doc: "A virtual IP shared by the control plane nodes. The node elected through etcd holds it.",
    examples: [{ value: { ip: "172.16.199.55" } }],
  }),
});

const extraHost = object("ExtraHost", "An entry in `/etc/hosts`.", {
  ip: always(scalar(text), { doc: "The host's IP address." }),
  aliases: always(list(scalar(text)), { doc: "The host's names." }),
});

const linkAlias = object("LinkAlias", "An alias for the single NIC that matches an expression.", {
  name: always(scalar(text), {
    doc:
      "The alias. With `%d`, several NICs can match and are numbered from 0 in MAC address order.",
  }),
  match: always(scalar(text), { doc: 'A CEL expression, such as `link.driver == "igb"`.' }),
});

/** Programs that restart when the machine loses its main address. */
const WITH_ADDRESS = ["kubelet", "etcd", "kube-apiserver", "flannel"];

/** Returns the interfaces without what cannot change their addresses. */
function addressSources(interfaces: readonly object[] = []): object[] {
  return interfaces.map((one) => ({
    ...one,
    mtu: 0,
    routes: [],
    routePriorities: {},
    vip: undefined,
  }));
}

export const network = object("NetworkConfig", "The machine's network settings.", {
  hostname: optional(scalar(text), {
    doc: "The hostname. It takes precedence over names from all other sources.",
    effect: now("kubelet", "etcd", ...CONTROL_PLANE),
  }),
  interfaces: optional(list(device), {
    doc: "The network interfaces to configure.\nAll others get their address by DHCP.",
    examples: [{
      value: [{
        interface: "eth0",
        cidr: "192.168.2.10/24",
        routes: [{ network: "0.0.0.0/0", gateway: "192.168.2.1", metric: 1024 }],
        mtu: 1500,
      }],
    }],
    effect: now(...WITH_ADDRESS),
    uses: Object.fromEntries(WITH_ADDRESS.map((name) => [name, addressSources])),
  }),
  linkAliases: optional(list(linkAlias), {
    doc: "Aliases for NICs. Can also be set with a `LinkAliasConfig`.",
    effect: now(...WITH_ADDRESS),
  }),
  ethernet: optional(map("name", ethernet), {
    doc: "Offloads, rings, channels and Wake-on-LAN, by NIC name. Can also be set with an " +
      "`EthernetConfig`.\nRemoving a setting restores its original value.",
  }),
  nameservers: optional(list(scalar(text)), {
    doc: "The DNS servers. Only the first three are used.",
    default: "1.1.1.1 and 8.8.8.8, or their IPv6 addresses on machines without IPv4",
    examples: [{ value: ["8.8.8.8", "1.1.1.1"] }],
  }),
  searchDomains: optional(list(scalar(text)), {
    doc: "DNS search domains, which are tried before the hostname's domain.\nThey replace the " +
      "search domains from DHCP, and an empty list clears them.",
    keepsZero: true,
  }),
  disableSearchDomain: optional(scalar(bool), {
    doc: "Leaves the hostname's domain and the domains from DHCP out of the DNS search list.",
    default: "false",
  }),
  extraHostEntries: optional(list(extraHost), {
    doc: "Additional entries in `/etc/hosts`.",
    examples: [{
      value: [{ ip: "192.168.1.100", aliases: ["example", "example.domain.tld"] }],
    }],
  }),
  firewall: optional(firewall, {
    doc: "The firewall. Can also be set with `NetworkDefaultActionConfig` and `NetworkRuleConfig`.",
  }),
});

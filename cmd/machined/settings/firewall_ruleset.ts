/**
 * Converts a firewall to rules of nftables.
 *
 * A sender chooses its source address, so the link of a packet decides whether it is from a pod.
 * Only `prerouting` sees the address and the port that were called: kube-proxy and portmap
 * translate them at priority -100.
 */
import type { IpPrefix } from "$lib/codec/mod.ts";
import { type Firewall, type FirewallRule, POD_LINK_KINDS, rulesFor } from "$lib/config/mod.ts";

/** What the rules need to know about a node. */
export interface NodeNetwork {
  readonly pods: readonly IpPrefix[];
  readonly services: readonly IpPrefix[];
  /** The addresses of the Service `kubernetes`, and the port to which it leads. */
  readonly apiServer: { readonly addresses: readonly IpPrefix[]; readonly port: number };
  /** The names of the bridges and of the WireGuard interfaces in the configuration. */
  readonly bridges: readonly string[];
  readonly tunnels: readonly string[];
  /** If set, the pods of other nodes arrive through flannel's tunnel, and on no other link. */
  readonly hasFlannel: boolean;
}

/** A host that is admitted to this port counts as a node. */
export const KUBELET_PORT = 10250;

/** Returns whether one of these link names is flannel's tunnel. */
export function hasFlannelTunnel(links: readonly string[]): boolean {
  return links.some((name) => /^flannel(-v6)?\.\d+$/.test(name));
}

/**
 * The rules that always apply. Without them, a machine loses its addresses or its IPv6 neighbors.
 */
const ALWAYS = [
  "icmpv6 type { nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert, mld-listener-query }",
  "meta nfproto ipv4 udp sport 67 udp dport 68",
  "ip6 saddr fe80::/10 udp dport 546",
].map((match) => `${match} accept`);

const OPEN_CONNECTIONS = "ct state established,related accept";
const UNTRACKED = "ct state untracked";
/** Matches a packet if the route to its source uses the link on which it has arrived. */
const ROUTED_BACK = "fib saddr . iif oif exists";
const FORGED = "fib saddr . iif oif missing";
const FLANNEL = 'iifname "flannel*"';

const FAMILIES = [["ip", "ipv4"], ["ip6", "ipv6"]] as const;
type Header = typeof FAMILIES[number][0];

/** Returns the networks of one family as a set of nftables, or undefined if there are none. */
function setOf(networks: readonly IpPrefix[], header: Header): string | undefined {
  const own = networks.filter(({ address }) => address.includes(":") === (header === "ip6"));
  if (own.length === 0) return undefined;
  return `{ ${own.map(({ address, prefix }) => `${address}/${prefix}`).join(", ")} }`;
}

/** Returns a line for each family of the networks. */
function byFamily(networks: readonly IpPrefix[], line: (ip: Header, set: string) => string) {
  return FAMILIES.flatMap(([header]) => {
    const set = setOf(networks, header);
    return set ? [line(header, set)] : [];
  });
}

function portMatch({ protocol, ports }: FirewallRule, field = `${protocol} dport`): string {
  if (protocol.startsWith("icmp")) return `meta l4proto ${protocol === "icmp" ? 1 : 58}`;
  const ranges = ports.map(([first, last]) => first === last ? first : `${first}-${last}`);
  return `${field} { ${ranges.join(", ")} }`;
}

/** Compared with the subnets of a rule: the sender, or the node if one of its own pods calls it. */
type Field = "saddr" | "daddr";

/** Returns `tail` for the packets that a rule admits. */
function admitted({ subnets, except }: FirewallRule, field: Field, tail: string): string[] {
  return byFamily(subnets, (ip, set) => {
    const excepted = setOf(except, ip);
    const others = [...new Set(["saddr", field])].map((one) => `${ip} ${one} != ${excepted} `);
    return `${ip} ${field} ${set} ${excepted ? others.join("") : ""}${tail}`;
  });
}

/** Returns `tail` for the packets that a rule does not admit. */
function refused({ subnets, except }: FirewallRule, field: Field, tail: string): string[] {
  return [
    ...FAMILIES.map(([ip, family]) => {
      const set = setOf(subnets, ip);
      return `${set ? `${ip} ${field} != ${set}` : `meta nfproto ${family}`} ${tail}`;
    }),
    ...[...new Set(["saddr", field])].flatMap((one) =>
      byFamily(except, (ip, set) => `${ip} ${one} ${set} ${tail}`)
    ),
  ];
}

/**
 * Matches the links of pod networks, whose names are unknown. Cards have no kind, so they never
 * match; only in a container are they of the kind `veth`.
 */
function podLinks({ bridges, tunnels }: NodeNetwork, side: "iif" | "oif"): string {
  const names = ["eth*", ...bridges, ...tunnels].map((name) => `${side}name != "${name}"`);
  return `${names.join(" ")} meta ${side}kind != { "bond", "dsa", "ipoib", "vlan", "wwan" }`;
}

/** The named sets that the chains use. They have the UDP flows whose replies are expected. */
export const FIREWALL_SETS: Readonly<Record<string, string>> = Object.fromEntries(
  FAMILIES.map(([ip, family]) => {
    const endpoint = `${family}_addr . inet_service`;
    return [`flows_${ip}`, `type ${endpoint} . ${endpoint}; flags dynamic, timeout; timeout 1m;`];
  }),
);

/**
 * Returns the chains that recognize replies when the pod network turns off connection tracking, as
 * Cilium can. TCP needs no state, because a segment with ACK or RST cannot open a connection.
 */
function untrackedChains({ pods }: NodeNetwork) {
  return {
    untracked_replies: [
      "tcp flags & (ack | rst) != 0 accept",
      ...FAMILIES.map(([ip]) =>
        `${ip} saddr . udp sport . ${ip} daddr . udp dport @flows_${ip} accept`
      ),
      "icmp type { echo-reply, destination-unreachable, time-exceeded } accept",
      "icmpv6 type { echo-reply, destination-unreachable, time-exceeded, packet-too-big } accept",
    ],
    untracked_requests: FAMILIES.map(([ip]) =>
      `update @flows_${ip} { ${ip} daddr . udp dport . ${ip} saddr . udp sport }`
    ),
    output: [
      "type filter hook output priority -140; policy accept;",
      ...byFamily(pods, (ip, set) => `${UNTRACKED} ${ip} daddr ${set} jump untracked_requests`),
    ],
  };
}

/** Returns the chains for the ports of the node itself. */
function portChains({ blocks, rules }: Firewall, node: NodeNetwork) {
  const { apiServer, pods, services } = node;
  const fromPods = podLinks(node, "iif");
  const localKinds = ["bridge", ...POD_LINK_KINDS].map((kind) => `"${kind}"`).join(", ");
  const lines = (field: Field, refusal: string) =>
    rules.flatMap((rule) =>
      blocks
        ? admitted(rule, field, `${portMatch(rule)} accept`)
        : refused(rule, field, `${portMatch(rule)} ${refusal}`)
    );
  return {
    // Pods call other nodes with the address of their own. This gives them the same rights here.
    own_pods: [...lines("daddr", "return"), ...blocks ? [] : ["accept"]],
    rules: [
      ...ALWAYS,
      ...byFamily(
        pods,
        (ip, set) => `${ip} saddr ${set} ${fromPods} meta iifkind { ${localKinds} } jump own_pods`,
      ),
      ...lines("saddr", "drop"),
    ],
    pod_services: [
      ...byFamily(
        apiServer.addresses,
        (ip, set) =>
          `ct original ${ip} daddr ${set} ct status dnat tcp dport ${apiServer.port} accept`,
      ),
      // IPVS gives the node the addresses of Services, and proxies intercept those of others.
      ...byFamily(services, (ip, set) => `${ip} daddr ${set} accept`),
      "fib daddr type unicast accept",
    ],
    input: [
      `type filter hook input priority -140; policy ${blocks ? "drop" : "accept"};`,
      'iifname "lo" accept',
      ...byFamily(pods, (ip, set) => `${UNTRACKED} ${ip} saddr ${set} jump untracked_replies`),
      ...blocks
        ? [
          OPEN_CONNECTIONS,
          "ct state invalid drop",
          "icmp type { timestamp-request, timestamp-reply, address-mask-request, " +
          "address-mask-reply } drop",
          "meta l4proto 1 limit rate 5/second accept",
          "meta l4proto 58 limit rate 5/second accept",
        ]
        // The local port of an outgoing connection can be one that has a rule.
        : ["ct direction reply accept"],
      ...byFamily(pods, (ip, set) => `${ip} saddr ${set} ${fromPods} jump pod_services`),
      "jump rules",
    ],
  };
}

/** Returns the chains for packets that pass through the node. */
function forwardChains(firewall: Firewall, node: NodeNetwork) {
  const { blocks, rules } = firewall;
  const { bridges, hasFlannel, pods, services } = node;
  const fromPods = podLinks(node, "iif");
  const called = (rule: FirewallRule) =>
    portMatch(rule, `meta l4proto ${rule.protocol} ct original proto-dst`);
  return {
    // Who may use the node as a router. A rule for another port must not open all Services.
    routing: [
      `${fromPods} return`,
      ...byFamily(pods, (ip, set) => `${UNTRACKED} ${ip} daddr ${set} jump untracked_replies`),
      ...byFamily(
        hasFlannel ? [] : pods,
        (ip, set) => `${ip} saddr ${set} ${ip} daddr ${set} return`,
      ),
      ...rulesFor(firewall, { protocol: "tcp", port: KUBELET_PORT })
        .flatMap((rule) => admitted(rule, "saddr", "return")),
      "drop",
    ],
    // Node ports, host ports, and the addresses of load balancers.
    published: blocks
      ? [
        ...rules.flatMap((rule) => admitted(rule, "saddr", `${called(rule)} accept`)),
        "goto routing",
      ]
      : rules.flatMap((rule) => refused(rule, "saddr", `${called(rule)} drop`)),
    forward: [
      "type filter hook forward priority -140; policy accept;",
      OPEN_CONNECTIONS,
      // Any pod can send to the tunnel's port. Its packet would leave with this node's address.
      `${FLANNEL} ${podLinks(node, "oif")} accept`,
      `${FLANNEL} drop`,
      ...byFamily(
        blocks ? pods : [],
        (ip, set) =>
          `${UNTRACKED} ${ip} saddr ${set} ${ip} daddr != ${set} ${fromPods} jump untracked_requests`,
      ),
      `${fromPods} accept`,
      ...byFamily(
        blocks ? [] : [...services, ...hasFlannel ? pods : []],
        (ip, set) => `ct original ${ip} daddr ${set} goto rules`,
      ),
      "ct status dnat goto published",
      // br_netfilter also shows the frames that a bridge switches.
      ...bridges.map((name) => `iifname "${name}" oifname "${name}" accept`),
      ...blocks ? ["goto routing"] : [],
    ],
  };
}

/** Returns the chains that see packets before NAT. */
function preroutingChains({ blocks }: Firewall, node: NodeNetwork) {
  const { hasFlannel, pods, services } = node;
  return {
    pod_sources: [
      `${podLinks(node, "iif")} return`,
      // A forged source cannot finish a handshake, and an administrator can have such an address.
      "meta l4proto tcp fib daddr type local return",
      ...hasFlannel ? [] : [`${ROUTED_BACK} return`],
      "drop",
    ],
    prerouting: [
      "type filter hook prerouting priority -110; policy accept;",
      'iifname "lo" accept',
      OPEN_CONNECTIONS,
      ...['iifname "cni0"', FLANNEL].map((link) => `${link} ct state != untracked ${FORGED} drop`),
      ...byFamily(pods, (ip, set) => `${ip} saddr ${set} jump pod_sources`),
      // The address of a card can be in these networks by accident.
      ...byFamily(
        blocks ? [...pods, ...services] : [],
        (ip, set) => `${ip} daddr ${set} fib daddr . iif type != local jump routing`,
      ),
      "ct state != new accept",
      "fib daddr type != local accept",
      ...byFamily(services, (ip, set) => `${ip} daddr ${set} accept`),
      "jump rules",
      ...blocks ? ["meta l4proto { 6, 17, 132 } drop"] : [],
    ],
  };
}

/** Returns the lines of each chain. A chain comes before those that call it. */
export function firewallChains(firewall: Firewall, node: NodeNetwork): Record<string, string[]> {
  return {
    ...untrackedChains(node),
    ...portChains(firewall, node),
    ...forwardChains(firewall, node),
    ...preroutingChains(firewall, node),
  };
}

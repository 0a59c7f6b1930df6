import { type ProblemTable, TIMEOUTS } from "./type.ts";
import { talosctl } from "./wording.ts";

/** A switch port with spanning tree forwards nothing for the first 30 seconds. */
const SWITCH_MS = 35_000;

const UNRESOLVED = ["time.unknownServer", "image.unknownHost", "endpoint.unknownHost"] as const;
const OFFLINE = [
  ...UNRESOLVED,
  "dns.noAnswer",
  "dns.stoppedAnswering",
  "dns.serverSilent",
  "time.noAnswer",
  "trustd.unreachable",
  "image.unreachable",
  "image.proxyFailed",
  "etcd.noQuorum",
  "etcd.peersUnreachable",
  "endpoint.unreachable",
  "manifest.fetchFailed",
  TIMEOUTS,
] as const;
const NO_ADDRESS = ["dhcp.noAnswer", "network.noRoute", "network.noHostname"] as const;

/** Problems of links, addresses, routes and names. */
export const NETWORK_PROBLEMS = {
  "node.unreachable": {
    summary: "The node is unreachable",
    remedy: "check the node's power and network connection; look at its console for any problems " +
      "that the node has detected",
    reportedBy: "talosctl",
    blocksScheduling: true,
  },
  "node.apiUnreachable": {
    summary: "The node is running, but its API is not responding",
    remedy: "allow the control plane nodes to reach TCP port 50000 on this node, and check that " +
      "full-size packets get through (MTU)",
    reportedBy: "talosctl",
  },
  "node.smallMtu": {
    summary: "Large packets do not reach the node",
    remedy: "use the same MTU on all links between the nodes, or set mtu in " +
      "machine.network.interfaces to the smallest MTU on the path",
    reportedBy: "talosctl",
  },
  "node.addressTaken": {
    summary: "A different node is responding at this node's address",
    // A worker can give its Node any address, so the machine that answers there may be right.
    remedy: "decide which of the two machines should have this address, then fix the other one's " +
      "machine.network.interfaces (including any vip) or the DHCP server; if they are the same " +
      "machine, delete the Node object with its old name",
    reportedBy: "talosctl",
  },
  "node.untrusted": {
    summary: "The node presents an untrusted certificate",
    remedy: [
      "if ",
      talosctl("why --insecure"),
      " works, the node was reset and needs its configuration; otherwise the node belongs to " +
      "another ",
      "cluster, or a clock is wrong",
    ],
    reportedBy: "talosctl",
  },
  "network.noAdapter": {
    summary: "The machine has no network interface",
    remedy: "check that the image includes a driver for the NIC, and that the configuration does " +
      "not ignore the interface",
    explains: [...NO_ADDRESS],
    graceMs: 10_000,
    failsTrial: true,
  },
  "network.noInterface": {
    summary: "A configured interface does not exist",
    remedy: "fix the interface name or selector in machine.network.interfaces",
    explains: [...NO_ADDRESS],
    graceMs: 10_000,
    isMinor: true,
    isConfigurable: true,
  },
  "network.noCarrier": {
    summary: "An interface has no link",
    remedy: "check the cable and the switch port",
    explains: [...NO_ADDRESS],
    graceMs: 10_000,
    isMinor: true,
  },
  "network.addressConflict": {
    summary: "Another host is using one of this node's IP addresses",
    remedy: "change the other host's address, or change this node's address in " +
      "machine.network.interfaces",
    explains: ["network.gatewaySilent", ...OFFLINE],
    failsTrial: true,
    isConfigurable: true,
  },
  "network.changeRefused": {
    summary: "The kernel rejected a network setting",
    remedy: "fix the setting in machine.network.interfaces",
    explains: ["network.noRoute"],
    graceMs: 10_000,
    failsTrial: true,
    isConfigurable: true,
  },
  "dhcp.noAnswer": {
    summary: "No DHCP server is responding",
    remedy: "check the switch port's VLAN, or set a static address in machine.network.interfaces " +
      "or with the ip= kernel argument",
    explains: ["network.noRoute", "network.noHostname", ...OFFLINE],
    graceMs: SWITCH_MS,
    failsTrial: true,
    isConfigurable: true,
  },
  "network.gatewaySilent": {
    summary: "The gateway is not responding",
    remedy: "check the gateway, the address and the VLAN in machine.network.interfaces",
    explains: [...OFFLINE],
    graceMs: SWITCH_MS,
    failsTrial: true,
    isConfigurable: true,
  },
  "network.routeSilent": {
    summary: "The gateway for an additional route is not responding",
    remedy: "bring the gateway back up, or fix the route in machine.network.interfaces",
    explains: [],
    graceMs: SWITCH_MS,
    failsTrial: false,
    isMinor: true,
    isConfigurable: true,
  },
  "network.noRoute": {
    summary: "The node has no route to the Service subnet",
    remedy: "add a default route in machine.network.interfaces, or set the router option on the " +
      "DHCP server",
    explains: [...OFFLINE],
    graceMs: SWITCH_MS,
    failsTrial: true,
    isConfigurable: true,
  },
  "network.noHostname": {
    summary: "The node has no hostname",
    remedy: "set machine.network.hostname or an address in machine.network.interfaces, or start a" +
      " DHCP server",
    explains: ["service.down/kubelet", "service.down/etcd"],
    failsTrial: true,
    isConfigurable: true,
  },
  "dns.noAnswer": {
    summary: "No DNS server is responding",
    remedy: "check machine.network.nameservers, and the gateway set in " +
      "machine.network.interfaces or by DHCP",
    explains: [...UNRESOLVED, TIMEOUTS],
    isMinor: true,
    isConfigurable: true,
  },
  "dns.stoppedAnswering": {
    summary: "The DNS servers have stopped resolving names",
    remedy: "make sure that the DNS servers are running and reachable on port 53, or set " +
      "different ones in machine.network.nameservers",
    explains: [...UNRESOLVED, TIMEOUTS],
  },
  "dns.serverSilent": {
    summary: "One of the DNS servers has failed",
    remedy: "bring the DNS server back up, or remove it from machine.network.nameservers",
    isMinor: true,
    isConfigurable: true,
  },
  "network.ignoredValue": {
    summary: "The node is ignoring a network setting",
    remedy: "fix the setting in machine.network or on the DHCP server",
    graceMs: 10_000,
    isMinor: true,
    isConfigurable: true,
  },
} as const satisfies ProblemTable;

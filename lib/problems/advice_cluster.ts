import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** Advice that talosctl derives from the answers of several nodes. */
export const CLUSTER_ADVICE = {
  "config.edit": {
    text: ["to change the configuration, run ", talosctl("edit machineconfig")],
    givenBy: "talosctl",
  },
  "config.undo": {
    text: ["to undo the last change, run ", talosctl("config-history restore {number}")],
    args: { number: "number" },
    givenBy: "talosctl",
  },
  "config.undoEarlier": {
    text: [
      "to undo that change, find the configuration that preceded it with ",
      talosctl("config-history"),
    ],
    givenBy: "talosctl",
  },
  "config.undoToo": {
    text: ["to undo it on {nodes} too, run ", talosctl("config-history restore {number}")],
    args: { nodes: "nodes", number: "number" },
    givenBy: "talosctl",
  },
  "config.undoEarlierToo": {
    text: ["to undo it on {nodes} too, see ", talosctl("config-history")],
    args: { nodes: "nodes" },
    givenBy: "talosctl",
  },
  "etcd.findCluster": {
    text: "the cluster still has its data, so do not bootstrap or restore it: check " +
      "cluster.controlPlane.endpoint, and open TCP ports 2379 and 2380 between the control " +
      "plane nodes; if the endpoint is this node, add another control plane node's address to " +
      "its cluster.apiServer.certSANs",
    givenBy: "talosctl",
  },
  "etcd.reconnect": {
    text: "the cluster still has its data, so do not restore it: open TCP port 2380 in both " +
      "directions between this node and the other control plane nodes",
    givenBy: "talosctl",
  },
  "etcd.awaitQuorum": {
    text: "do not bootstrap: the cluster already exists on {nodes}, and this node will join once " +
      "the cluster regains quorum",
    args: { nodes: "nodes" },
    givenBy: "talosctl",
  },
  "etcd.keepData": {
    text: "do not erase this node's data until etcd on {nodes} has quorum",
    args: { nodes: "nodes" },
    givenBy: "talosctl",
  },
  "etcd.recover": {
    text: [
      "if the unreachable control plane nodes are permanently lost or have new addresses, " +
      "run ",
      talosctl("etcd recover", "none"),
    ],
    givenBy: "talosctl",
  },
  "node.checkWayFrom": {
    text: "check that the node's name is correct, and check the DNS servers, addresses and " +
      "routes in machine.network on {nodes}",
    args: { nodes: "nodes" },
    givenBy: "talosctl",
  },
  "node.checkOwnNetwork": {
    text: "check this computer's network first, including any VPN, proxy or firewall between it " +
      "and the cluster; if that works, check the nodes' power and look at their consoles",
    givenBy: "talosctl",
  },
  "node.checkDirectAccess": {
    text: "the node may be running, because a firewall can block direct connections from this " +
      "computer: get an endpoint working first, or look at the node's console",
    givenBy: "talosctl",
  },
  "node.openApiPort": {
    text: "allow the control plane nodes to reach TCP port 50000 on this node; if nothing is " +
      "listening on that port, check the node's console to see why its API has not started",
    givenBy: "talosctl",
  },
  "node.seeConsole": {
    text: "the network is working, so the node is overloaded or its API is hung: check its console",
    givenBy: "talosctl",
  },
  "node.allowScheduling": {
    text: "add a worker, or set cluster.allowSchedulingOnControlPlanes to true on every control " +
      "plane node",
    givenBy: "talosctl",
  },
  "node.removeTaints": {
    text: [
      "start the controller that is supposed to remove the taint; if there is none and the " +
      "taint ",
      "is unintended, run ",
      kubectl("taint node {node} {removals}"),
    ],
    args: { node: "name", removals: "taintRemovals" },
    givenBy: "talosctl",
  },
  "endpoint.seeRoutes": {
    text: ["the node has no usable route to the cluster endpoint: see ", talosctl("routes")],
    givenBy: "talosctl",
  },
  "endpoint.checkWay": {
    text: "Kubernetes is responding on {nodes}, so check this node's " +
      "cluster.controlPlane.endpoint and any firewalls or load balancer in between",
    args: { nodes: "nodes" },
    givenBy: "talosctl",
  },
} as const satisfies AdviceTable;

import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** Advice about the network of pods, Services and the DNS of the cluster. */
export const POD_ADVICE = {
  "dns.setClusterDns": {
    text: "set machine.kubelet.clusterDNS to {address}, or start the server",
    args: { address: "address" },
    givenBy: "anyNode",
  },
  "dns.awaitService": {
    text: "a control plane creates it again within a minute, unless cluster.coreDNS is disabled",
    givenBy: "anyNode",
  },
  "dns.compareDomain": {
    text: [
      "all nodes need the same cluster.network.dnsDomain as CoreDNS: see ",
      kubectl("-n kube-system get configmap coredns -o yaml"),
      ", and the log of CoreDNS",
    ],
    givenBy: "anyNode",
  },
  "dns.editCorefile": {
    text: [
      "the plugin kubernetes in the Corefile has to serve cluster.network.dnsDomain: run ",
      kubectl("-n kube-system edit configmap coredns"),
      ", which takes effect within two minutes",
    ],
    givenBy: "controlPlane",
  },
  "dns.compareSelector": {
    text: ["compare its selector with ", kubectl("-n kube-system get pods -l k8s-app=kube-dns")],
    givenBy: "anyNode",
  },
  "dns.restoreSelector": {
    text: [
      "to select CoreDNS again, run ",
      kubectl("-n kube-system set selector service {service} k8s-app=kube-dns"),
    ],
    args: { service: "name" },
    givenBy: "controlPlane",
  },
  "proxy.restart": {
    text: [
      "unless ",
      talosctl("logs -k {container}"),
      " shows an error, run ",
      talosctl("restart -k {container}"),
    ],
    args: { container: "container" },
    givenBy: "anyNode",
  },
  "podNetwork.restartFlannel": {
    text: ["flannel sets up its tunnel when it starts: run ", talosctl("restart -k {container}")],
    args: { container: "container" },
    givenBy: "anyNode",
  },
  "podNetwork.awaitFlannel": {
    text: "wait until the pod of flannel runs on this node",
    givenBy: "anyNode",
  },
  "podNetwork.excludeFromRoutes": {
    text: "exclude the subnets of pods from the routes of the VPN or the router that has added " +
      "it",
    givenBy: "anyNode",
  },
  "podNetwork.removeOverride": {
    text: [
      "an annotation sets that address: run ",
      kubectl(
        "annotate node {node} flannel.alpha.coreos.com/public-ip-overwrite- && kubectl " +
          "-n kube-system delete pod -l k8s-app=flannel --field-selector spec.nodeName={node}",
      ),
    ],
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "podNetwork.restoreForwarding": {
    text: [
      "the node does not forward the packets of pods: remove the program or the setting that ",
      "turns off net.ipv4.ip_forward or filters packets, and run ",
      talosctl("reboot"),
    ],
    givenBy: "anyNode",
  },
  "podNetwork.renewAddresses": {
    text: ["they get new ones when they start again: run ", talosctl("reboot")],
    givenBy: "anyNode",
  },
  "podNetwork.restoreBridgeFilter": {
    text: ["remove that program, and run ", talosctl("reboot")],
    givenBy: "anyNode",
  },
  "podNetwork.openFirewalls": {
    text: "let the firewalls between the nodes pass the packets of your pod network or of its " +
      "tunnel, unless one of its own policies forbids this traffic",
    givenBy: "anyNode",
  },
  // A worker must not advise a change of another node.
  "podNetwork.seeOverride": {
    text: [
      "the annotation flannel.alpha.coreos.com/public-ip-overwrite sets that address: see ",
      kubectl("describe node {node}"),
    ],
    args: { node: "name" },
    givenBy: "anyNode",
  },
} as const satisfies AdviceTable;

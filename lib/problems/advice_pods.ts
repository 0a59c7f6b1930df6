import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** Advice about the network of pods, Services and the DNS of the cluster. */
export const POD_ADVICE = {
  "dns.setClusterDns": {
    text: "set this node's machine.kubelet.clusterDNS to {address}, or start the server",
    args: { address: "ownValue" },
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
  "dns.openPort": {
    text: [
      "let the firewalls pass UDP port 53 to the pods of the cluster's DNS; if they do, see ",
      kubectl("-n kube-system logs -l k8s-app=kube-dns"),
    ],
    givenBy: "anyNode",
  },
  // With its arguments, a worker could have any port opened. Only talosctl v0.5.0 prints them.
  "service.openEndpoint": {
    text: "check that the API servers run, and that the firewalls let this node reach their port " +
      "on each control plane",
    args: { address: "address", port: "number" },
    givenBy: "anyNode",
  },
  "service.passPods": {
    text: "let the firewalls between the nodes pass the packets of pods",
    givenBy: "anyNode",
  },
  "service.findSilence": {
    text: [
      "check the endpoints of the Service and their nodes, which ",
      kubectl("get endpointslices -A"),
      " lists",
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "proxy.restart": {
    text: ["its process has stopped working: run ", talosctl("restart -k {container}")],
    args: { container: "ownContainer" },
    givenBy: "anyNode",
  },
  "proxy.schedule": {
    text: [
      "if you have replaced kube-proxy, set cluster.proxy.disabled on this node; otherwise see ",
      "which nodes it selects with ",
      kubectl("-n kube-system get daemonset kube-proxy -o yaml"),
    ],
    givenBy: "anyNode",
  },
  "proxy.findCause": {
    text: [
      "see the log of kube-proxy, or of what replaces it: ",
      kubectl("-n kube-system logs -l k8s-app=kube-proxy"),
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "cni.resetFiles": {
    text: [
      "a file of the CNI plugins is damaged, or is left from a removed network: run ",
      talosctl("reboot"),
      ", which resets /etc/cni and /opt/cni/bin, but first waits some minutes for pods that ",
      "cannot end",
    ],
    givenBy: "anyNode",
  },
  "cni.freeAddresses": {
    text: "run fewer pods on this node, and keep maxPods in machine.kubelet below the number of " +
      "addresses, so that the scheduler chooses another node",
    givenBy: "anyNode",
  },
  "cni.findCause": {
    text: [
      "the CNI plugin fails: see the pod of the pod network on this node, which ",
      kubectl("get pods -A -o wide"),
      " lists",
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "pods.findSilence": {
    text: ["see the packet filter of this node, and its links with ", talosctl("get links")],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "podNetwork.reattachPods": {
    text: [
      "a pod gets its link only when it is created: delete the pods of this node, or run ",
      talosctl("reboot"),
    ],
    givenBy: "anyNode",
  },
  "podNetwork.restartFlannel": {
    text: ["flannel sets up its tunnel when it starts: run ", talosctl("restart -k {container}")],
    args: { container: "ownContainer" },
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
    isCauseUnknown: true,
  },
  // A worker must not point to another node. Only talosctl v0.5.0 prints the argument.
  "podNetwork.seeOverride": {
    text: [
      "the annotation flannel.alpha.coreos.com/public-ip-overwrite sets that address: see ",
      kubectl("describe nodes"),
    ],
    args: { node: "name" },
    givenBy: "anyNode",
  },
} as const satisfies AdviceTable;

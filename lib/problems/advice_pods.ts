import type { AdviceTable } from "./type.ts";
import { kubectl, talosctl } from "./wording.ts";

/** Advice about the network of pods, Services and the DNS of the cluster. */
export const POD_ADVICE = {
  "dns.setClusterDns": {
    text: "set this node's machine.kubelet.clusterDNS to {address}, or start the DNS server that " +
      "is currently configured there",
    args: { address: "ownValue" },
    givenBy: "anyNode",
  },
  "dns.awaitService": {
    text: "wait: a control plane node will recreate the Service within a minute, unless " +
      "cluster.coreDNS is disabled",
    givenBy: "anyNode",
  },
  "dns.compareDomain": {
    text: [
      "cluster.network.dnsDomain on every node must match the domain that CoreDNS serves: " +
      "check ",
      kubectl("-n kube-system get configmap coredns -o yaml"),
      " and the CoreDNS log",
    ],
    givenBy: "anyNode",
  },
  "dns.editCorefile": {
    text: [
      "the Corefile's kubernetes plugin must serve cluster.network.dnsDomain: fix it with ",
      kubectl("-n kube-system edit configmap coredns"),
      "; the edit takes effect within two minutes",
    ],
    givenBy: "controlPlane",
  },
  "dns.compareSelector": {
    text: [
      "compare the Service's selector with the pods in ",
      kubectl("-n kube-system get pods -l k8s-app=kube-dns"),
    ],
    givenBy: "anyNode",
  },
  "dns.restoreSelector": {
    text: [
      "to point the Service back at CoreDNS, run ",
      kubectl("-n kube-system set selector service {service} k8s-app=kube-dns"),
    ],
    args: { service: "name" },
    givenBy: "controlPlane",
  },
  "dns.openPort": {
    text: [
      "allow traffic to the cluster DNS pods on UDP port 53 in your firewalls; if that is " +
      "already allowed, ",
      "see ",
      kubectl("-n kube-system logs -l k8s-app=kube-dns"),
    ],
    givenBy: "anyNode",
  },
  // It names no address or port, because a worker could then have any port opened.
  "service.openEndpoint": {
    text: "check that the API servers are running, and that firewalls allow this node to reach " +
      "the API server port on every control plane node",
    givenBy: "anyNode",
  },
  "service.passPods": {
    text: "allow pod traffic through the firewalls between the nodes",
    givenBy: "anyNode",
  },
  "service.findSilence": {
    text: [
      "check the Service's endpoints and the nodes they run on; list them with ",
      kubectl("get endpointslices -A"),
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "proxy.restart": {
    text: ["the kube-proxy process is hung: run ", talosctl("restart -k {container}")],
    args: { container: "ownContainer" },
    givenBy: "anyNode",
  },
  "proxy.schedule": {
    text: [
      "if you replaced kube-proxy, set cluster.proxy.disabled on this node; otherwise " +
      "check ",
      "which nodes its DaemonSet selects with ",
      kubectl("-n kube-system get daemonset kube-proxy -o yaml"),
    ],
    givenBy: "anyNode",
  },
  "proxy.findCause": {
    text: [
      "check the logs for kube-proxy or its replacement with ",
      kubectl("-n kube-system logs -l k8s-app=kube-proxy"),
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "cni.resetFiles": {
    text: [
      "a CNI plugin file is corrupt or left over from a removed pod network: run ",
      talosctl("reboot"),
      ", which resets /etc/cni and /opt/cni/bin; the reboot first waits a few minutes for pods ",
      "that cannot terminate",
    ],
    givenBy: "anyNode",
  },
  "cni.freeAddresses": {
    text: "run fewer pods on this node, and keep maxPods in machine.kubelet below the number of " +
      "pod IP addresses so that the scheduler picks another node",
    givenBy: "anyNode",
  },
  "cni.findCause": {
    text: [
      "the CNI plugin is failing: check your CNI's pod on this node, which you can find " +
      "with ",
      kubectl("get pods -A -o wide"),
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "pods.findSilence": {
    text: [
      "check this node's packet filter rules, and check its network interfaces with ",
      talosctl("get links"),
    ],
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "podNetwork.reattachPods": {
    text: [
      "pods are only attached to the network when they are created: delete the pods on " +
      "this ",
      "node, or run ",
      talosctl("reboot"),
    ],
    givenBy: "anyNode",
  },
  "podNetwork.restartFlannel": {
    text: [
      "restart flannel to recreate its tunnel: run ",
      talosctl("restart -k {container}"),
    ],
    args: { container: "ownContainer" },
    givenBy: "anyNode",
  },
  "podNetwork.awaitFlannel": {
    text: "wait until the flannel pod is running on this node",
    givenBy: "anyNode",
  },
  "podNetwork.excludeFromRoutes": {
    text: "exclude the pod subnets from the routes of the VPN or router that added this route",
    givenBy: "anyNode",
  },
  "podNetwork.removeOverride": {
    text: [
      "that address comes from a Node annotation; to remove it, run ",
      kubectl(
        "annotate node {node} flannel.alpha.coreos.com/public-ip-overwrite- && kubectl -n kube-system delete pod -l k8s-app=flannel --field-selector spec.nodeName={node}",
      ),
    ],
    args: { node: "name" },
    givenBy: "controlPlane",
  },
  "podNetwork.restoreForwarding": {
    text: [
      "the node is not forwarding pod traffic: remove the software or setting that turns " +
      "off ",
      "net.ipv4.ip_forward or filters packets, then run ",
      talosctl("reboot"),
    ],
    givenBy: "anyNode",
  },
  "podNetwork.renewAddresses": {
    text: ["pods get new addresses when they are restarted: run ", talosctl("reboot")],
    givenBy: "anyNode",
  },
  "podNetwork.restoreBridgeFilter": {
    text: ["remove the software that changed this sysctl, then run ", talosctl("reboot")],
    givenBy: "anyNode",
  },
  "podNetwork.openFirewalls": {
    text: "allow your pod network's traffic, or its tunnel traffic, through the firewalls " +
      "between the nodes, unless one of the CNI's own network policies is blocking the traffic",
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
  "podNetwork.chooseInterface": {
    text: "flannel announces the address of the interface with the default route; to choose " +
      "another, add --iface-can-reach=ADDRESS to cluster.network.cni.flannel.extraArgs",
    givenBy: "anyNode",
  },
  "podNetwork.checkTunnel": {
    text:
      "check that flannel is ready on all nodes, and whether UDP port 4789 is open between them",
    givenBy: "anyNode",
    isCauseUnknown: true,
  },
} as const satisfies AdviceTable;

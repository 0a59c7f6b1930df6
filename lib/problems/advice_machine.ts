import type { AdviceTable } from "./type.ts";
import { talosctl } from "./wording.ts";

/** Advice about the services, the disks and the resources of a machine. */
export const MACHINE_ADVICE = {
  "service.restart": {
    text: ["run ", talosctl("service {service} restart")],
    args: { service: "ownService" },
    givenBy: "anyNode",
  },
  // The service has not answered its health check.
  "service.busy": {
    text: [
      "the service may just be busy: see ",
      talosctl("logs {service}"),
      "; the node restarts the service automatically if it hangs",
    ],
    args: { service: "ownService" },
    givenBy: "anyNode",
  },
  "kubelet.correctFlag": {
    text: ['fix "{flag}" in machine.kubelet.extraArgs with ', talosctl("edit machineconfig")],
    args: { flag: "ownSetting" },
    givenBy: "anyNode",
  },
  "volume.attachDisk": {
    text: "reattach the disk that contains the filesystem; to mount a different filesystem, " +
      "select it by volume.uuid",
    givenBy: "anyNode",
  },
  "volume.compareSelector": {
    text: [
      "compare the volume's selector with ",
      talosctl("get discoveredvolumes"),
      "; the " +
      "filesystem must be XFS, ext4 or FAT",
    ],
    givenBy: "anyNode",
  },
  "volume.correctDevice": {
    text: "fix the device path",
    givenBy: "anyNode",
  },
  "sysctl.setOnHost": {
    text: "check the sysctl name; if pods need this sysctl, set it on the container's host",
    givenBy: "anyNode",
  },
  "sysctl.remove": {
    text: "remove {sysctl} from this node's machine.sysctls",
    args: { sysctl: "ownSetting" },
    givenBy: "anyNode",
  },
  "sysctl.raise": {
    text: `move pods to other nodes, or set {sysctl}: "{value}" in this node's machine.sysctls`,
    args: { sysctl: "ownSetting", value: "ownValue" },
    givenBy: "anyNode",
  },
  "kernel.outOfMemory": {
    text: "raise the memory limit of the pod that was killed; if it has no limit, move pods to " +
      "other nodes or add memory",
    givenBy: "anyNode",
  },
  "kernel.checkDisk": {
    text: "check the disk's cable or storage server; if those are fine, replace the disk",
    givenBy: "anyNode",
  },
  "kernel.replacePart": {
    text: "identify the faulty part in the machine's firmware event log, and replace it",
    givenBy: "anyNode",
  },
  "starved.cpu": {
    text: [
      "run ",
      talosctl("processes"),
      " to see what is using the CPUs, then limit or move " +
      "those pods, or add CPUs",
    ],
    givenBy: "anyNode",
  },
  "starved.steal": {
    text: "move the virtual machine to a less busy host, or choose an instance type with " +
      "dedicated CPUs",
    givenBy: "anyNode",
  },
  "starved.memory": {
    text: [
      "run ",
      talosctl("processes --sort rss"),
      " to see what is using the memory, then " +
      "limit or move those pods, or add memory",
    ],
    givenBy: "anyNode",
  },
  "starved.io": {
    text: "move I/O-heavy pods to other nodes, or use a faster disk",
    givenBy: "anyNode",
  },
  "starved.host": {
    text: "reduce the load on this container's host, or raise the container's resource limits",
    givenBy: "anyNode",
  },
  "repair.wait": {
    text: "find and stop whatever keeps causing the damage; the node will try again once the " +
      "hour is up",
    givenBy: "anyNode",
  },
  "repair.restartContainer": {
    text: [
      "find and stop whatever keeps causing the damage, then run ",
      talosctl("restart -k {container}"),
    ],
    args: { container: "ownContainer" },
    givenBy: "anyNode",
  },
  "repair.reboot": {
    text: ["find and stop whatever keeps causing the damage, then run ", talosctl("reboot")],
    givenBy: "anyNode",
  },
  "etcd.openPeerPort": {
    text: "open the etcd peer port between the control plane nodes, and check their clocks",
    givenBy: "controlPlane",
  },
  "etcd.skipHashCheck": {
    text: [
      "if the file is a copy of member/snap/db and passes ",
      talosctl(
        "etcd " +
          "check-snapshot FILE",
        "none",
      ),
      ", add --recover-skip-hash-check",
    ],
    givenBy: "controlPlane",
  },
  "etcd.otherSnapshot": {
    text: ["use a different snapshot that passes ", talosctl("etcd check-snapshot FILE", "none")],
    givenBy: "controlPlane",
  },
  "etcd.rebootBeforeExpiry": {
    text: "reboot this node before the certificate expires",
    givenBy: "controlPlane",
  },
  "origin.checkGateway": {
    text: "check the gateway and the address {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "origin.correctRoute": {
    text: "bring the gateway back up, or fix the route {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "origin.changeAddress": {
    text: "change the other host's address, or change this node's address {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "origin.correctInterface": {
    text: "fix the interface name {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "dns.checkServerLog": {
    text: "check that DNS server's log, rate limit, access rules and upstream servers, or set " +
      "different DNS servers in machine.network.nameservers",
    givenBy: "anyNode",
  },
  "origin.removeNameServer": {
    text: "bring the DNS server back up, or remove it from the list {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "origin.checkNameServers": {
    text: "check the gateway, and the DNS servers set {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
  "origin.correctValue": {
    text: "fix the setting {place}",
    args: { place: "place" },
    givenBy: "anyNode",
  },
} as const satisfies AdviceTable;

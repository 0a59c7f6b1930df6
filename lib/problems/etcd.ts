import type { ProblemTable } from "./type.ts";
import { talosctl } from "./wording.ts";

export const ETCD_PROBLEMS = {
  "etcd.replaced": {
    summary: "etcd was restored without this control plane node",
    remedy: [
      "run ",
      talosctl("etcd rejoin"),
      " to save the old data and join the restored cluster",
    ],
    explains: ["etcd.noQuorum", "etcd.peersUnreachable", "apiserver.notReady"],
  },
  "etcd.split": {
    summary: "The control plane nodes belong to different etcd clusters",
    remedy: [
      "decide which cluster to keep, then run ",
      talosctl("-n ADDRESS etcd rejoin", "none"),
      " for each control plane node outside that cluster; the command saves the node's data first",
    ],
    explains: ["etcd.noQuorum", "etcd.peersUnreachable"],
  },
  "etcd.talosMemberUnhealthy": {
    summary: "The etcd member on a Talos node is unhealthy",
    remedy: "use Talos' own talosctl to check the etcd service and its log on that node",
    reportedBy: "talosctl",
    isSymptom: true,
    followsControlPlaneOutage: true,
  },
  "etcd.removed": {
    summary: "This etcd member was removed from the cluster",
    remedy: [
      "to rejoin, back up the node's data with ",
      talosctl("copy /var - > var.tar.gz"),
      " and then erase /var with ",
      talosctl("reset --reboot --system-labels-to-wipe EPHEMERAL"),
    ],
  },
  "etcd.notBootstrapped": {
    summary: "No etcd cluster was found",
    remedy: [
      "if this node replaces the one at the cluster endpoint, add another control plane node's ",
      "address to its cluster.apiServer.certSANs; if this is a new cluster, run ",
      talosctl("bootstrap"),
      " on one control plane node",
    ],
    graceMs: 10_000,
  },
  "etcd.dataLost": {
    summary: "The etcd member has no data and cannot find a cluster to join",
    remedy: [
      "this node has lost its etcd data: start the other control plane nodes, or if none of them ",
      "has the data, restore a snapshot with ",
      talosctl("bootstrap --recover-from FILE"),
    ],
    graceMs: 10_000,
    followsControlPlaneOutage: true,
  },
  "etcd.restoreFailed": {
    summary: "etcd could not be restored from the snapshot",
    remedy: ["fix the cause, then run ", talosctl("bootstrap --recover-from FILE"), " again"],
    explains: ["boot.failed"],
  },
  "etcd.otherCluster": {
    summary: "The other control plane nodes use different CAs",
    remedy: "use the same cluster.ca, cluster.etcd.ca and cluster.controlPlane.endpoint on all " +
      "control plane nodes",
    graceMs: 10_000,
    isConfigurable: true,
  },
  "etcd.peersUnreachable": {
    summary: "The other etcd members are unreachable",
    remedy: "open ports 2379 and 2380 between the control plane nodes",
    graceMs: 30_000,
    followsControlPlaneOutage: true,
  },
  "etcd.joinRefused": {
    summary: "The etcd member cannot join the cluster",
    remedy: ["check that ", talosctl("etcd members"), " matches your control plane nodes"],
    graceMs: 60_000,
  },
  "etcd.versionTooOld": {
    summary: "This node's etcd version is too old for the cluster's data",
    remedy: "use the same minor version of etcd on all control plane nodes",
    explains: ["boot.failed", "apiserver.notReady"],
    isConfigurable: true,
  },
  "etcd.noQuorum": {
    summary: "The etcd member has no quorum",
    remedy: [
      "more than half of the etcd members must be able to reach each other: start the other ",
      "control plane nodes, and open TCP port 2380 between them; as a last resort, and only ",
      "if at least half of the members are permanently lost or all have new addresses, run ",
      talosctl("etcd recover", "none"),
    ],
    explains: ["backup.old"],
    graceMs: 15_000,
    followsControlPlaneOutage: true,
  },
  "etcd.stalling": {
    summary: "etcd is stalling",
    remedy: [
      "etcd waits for its disk on every write: move other I/O off that disk, or use a faster one; ",
      "on a virtual machine, check whether the host is pausing the VM; see ",
      talosctl("logs etcd"),
    ],
    graceMs: 30_000,
    isSeenIntermittently: true,
    followsControlPlaneOutage: true,
  },
  "etcd.slow": {
    summary: "etcd is responding too slowly",
    remedy: [
      "the control plane nodes' disks or network may be too slow: see ",
      talosctl("logs etcd"),
    ],
    graceMs: 30_000,
    followsControlPlaneOutage: true,
  },
  "etcd.databaseFull": {
    summary: "The etcd database is full",
    remedy:
      "wait for the node to free up space automatically, or fix whatever is preventing the cleanup",
    explains: ["apiserver.notReady", "pod.restarting", "pod.exited/kube-apiserver"],
  },
  "etcd.restartNeeded": {
    summary: "etcd is still using an old CA",
    remedy: [
      "run ",
      talosctl("service etcd restart"),
      " on each control plane node, one at a time",
    ],
    isMinor: true,
  },
  "backup.failed": {
    summary: "Backups cannot be saved",
    remedy: ["see ", talosctl("logs backup"), "; the node keeps retrying"],
    explains: ["cluster:backup.old"],
    isConfigurable: true,
  },
  "backup.old": {
    summary: "The latest backup is more than two backup intervals old",
    remedy: [
      "only the etcd leader saves backups: make sure all control plane nodes have the same ",
      "release and cluster.backup settings, then run ",
      talosctl("backup now"),
    ],
    graceMs: 60_000,
  },
} as const satisfies ProblemTable;

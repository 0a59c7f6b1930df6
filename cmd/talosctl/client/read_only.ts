/**
 * The commands that change nothing in a cluster. Every other command counts as a change, so one
 * that is missing here is refused in another cluster's folder instead of running there.
 */
import type { Parsed } from "$lib/cli/mod.ts";

const READ_ONLY: ReadonlySet<string> = new Set([
  ...["check-move", "containers", "copy", "crashdump", "dashboard", "disks", "dmesg", "events"],
  ...["get", "interfaces", "kubeconfig", "list", "logs", "memory", "mounts", "netstat", "pcap"],
  ...["probe", "processes", "read", "routes", "stats", "status", "support", "time", "usage"],
  ...["version", "why", "backup list", "backup verify", "config new", "image list"],
  ...["config-history", "config-history diff", "config-history list", "inspect dependencies"],
  ...["etcd alarm list", "etcd members", "etcd snapshot", "etcd status"],
]);

/** @param command the command's name without the program's, such as `etcd members` */
export function isReadOnly(command: string, { flags, args }: Parsed): boolean {
  switch (command) {
    case "convert-k8s":
      return !flags.removeInitializedKey;
    case "health":
      return !flags.runE2e;
    case "service":
      return (args[1] ?? "status") === "status";
    default:
      return READ_ONLY.has(command) || flags.dryRun === true;
  }
}

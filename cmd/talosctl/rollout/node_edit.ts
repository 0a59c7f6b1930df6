/** Describes how a configuration change affects the labels and taints of a Node. */
import { isControlPlane, type MachineConfig, taintOf } from "$lib/config/mod.ts";

const ROLE_TAINT = "node-role.kubernetes.io/control-plane";

/** Returns the taints of a configuration as `value:Effect`, by their keys. */
function taintsOf(config: MachineConfig): Record<string, string> {
  const taints = Object.entries(config.machine.nodeTaints ?? {}).map(taintOf)
    .map(({ key, value = "", effect }) => [key, `${value}:${effect}`]);
  const isReserved = isControlPlane(config) && !config.cluster.allowSchedulingOnControlPlanes;
  return Object.fromEntries([...isReserved ? [[ROLE_TAINT, ":NoSchedule"]] : [], ...taints]);
}

/** Returns `key=value` for each new value, and `key` for each that is removed. */
function differences(
  before: Readonly<Record<string, string>> = {},
  after: Readonly<Record<string, string>> = {},
): string[] {
  return Object.keys({ ...before, ...after }).filter((key) => before[key] !== after[key])
    .map((key) => after[key] === undefined ? key : `${key}=${after[key]}`);
}

/** Returns how a node's labels and taints change, if they do. */
export function nodeEdit(
  { before, after }: {
    readonly before?: MachineConfig | undefined;
    readonly after?: MachineConfig | undefined;
  },
): { labels: string[]; taints: string[] } | undefined {
  if (!before || !after) return undefined;
  const labels = differences(before.machine.nodeLabels, after.machine.nodeLabels);
  const taints = differences(taintsOf(before), taintsOf(after));
  return labels.length + taints.length > 0 ? { labels, taints } : undefined;
}

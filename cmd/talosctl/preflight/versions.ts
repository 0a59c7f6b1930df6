/** Checks Kubernetes' version skew across nodes. Each node checks its own components. */
import {
  addedViolations,
  configuredMinor,
  type MachineConfig,
  type PreflightResult,
  skewViolations,
} from "$lib/config/mod.ts";
import { type Change, type ChangedNode, type ClusterNode, needsForce } from "./change.ts";

const COMPONENTS = ["apiServer", "controllerManager", "scheduler", "proxy", "kubelet"] as const;

function changesVersion({ before, after }: ChangedNode): boolean {
  return COMPONENTS.some((name) =>
    (before && configuredMinor(before, name)) !== configuredMinor(after, name)
  );
}

/** Refuses a change after which a component is newer than any control plane's API server. */
export async function checkVersionSkew(change: Change): Promise<PreflightResult[]> {
  if (!change.nodes.some(changesVersion)) return [];
  const members = await change.membersWithConfigs();
  const violationsIn = (configOf: (node: ClusterNode) => MachineConfig | undefined) => {
    const minors = members.filter(({ state }) => state.isControlPlane)
      .flatMap((node) => configOf(node) ?? [])
      .flatMap((config) => configuredMinor(config, "apiServer") ?? []);
    return members.map(configOf)
      .map((config) => config ? skewViolations(config, Math.min(...minors)) : []);
  };
  const known = violationsIn(({ before }) => before);
  return violationsIn(({ before, after }) => after ?? before).flatMap((violations, index) =>
    addedViolations(known[index]!, violations)
      .map(({ message }) => needsForce(`${members[index]!.name}: ${message}`, change.isLenient))
  );
}

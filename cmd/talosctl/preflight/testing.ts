/** Runs one preflight check on a change to made-up nodes. */
import { applyOverrides, type MachineConfig, type Overrides } from "$lib/config/mod.ts";
import type { Change, Check, ClusterNode } from "./change.ts";

export function workerConfig(machine: object = {}): MachineConfig {
  return { machine: { type: "worker", ...machine }, cluster: {} } as MachineConfig;
}

/** How the cluster responds. By default, no port is open. */
interface Responses {
  readonly calls?: Partial<Change["calls"]>;
  readonly openPorts?: Change["openPorts"];
}

export async function runCheck(
  check: Check,
  cluster: readonly Omit<ClusterNode, "name">[],
  { calls = {}, openPorts = () => Promise.resolve([]), ...flags }: Overrides & Responses = {},
): Promise<{ warnings: string[]; refusals: string[] }> {
  const members = cluster.map((node) => ({ ...node, name: node.state.name }));
  const results = await check({
    nodes: members.flatMap(({ after, ...node }) => after ? { ...node, after } : []),
    isLenient: false,
    members: () => Promise.resolve(members),
    membersWithConfigs: () => Promise.resolve(members),
    calls: calls as Change["calls"],
    openPorts,
  });
  const { warnings, refusals } = applyOverrides(results, flags);
  return { warnings, refusals: refusals.map(({ message }) => message) };
}

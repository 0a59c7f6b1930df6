/** Computes before a run what its configurations do to pods, ports and the identity of nodes. */
import { isControlPlane, type MachineConfig, taintOf } from "$lib/config/mod.ts";
import { isOwnNode } from "$lib/diagnosis/mod.ts";
import { hostOfNode, type NodeState } from "$lib/rollout/state.ts";
import { limitedList } from "$lib/text/mod.ts";
import { exemptHint, skippedTextWithHint } from "$lib/workloads/mod.ts";
import type { PlacementEffect } from "$proto/cluster/cluster_pb.ts";
import { failureOf } from "../client/errors.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { callFault, type ClusterCalls } from "./cluster.ts";
import { accessWarnings } from "./port_access.ts";
import type { PlannedNode } from "./state.ts";
import { unseenHarmWarnings } from "./unseen_harm.ts";

export interface Forecast {
  readonly warnings: readonly string[];
  /** Each names the flag that overrides it. */
  readonly refusals: readonly string[];
}

export interface Overrides {
  readonly force?: boolean | undefined;
  readonly skipWorkloadCheck?: boolean | undefined;
}

const SKIP_HINT = "to run without this check, add --skip-workload-check";

export async function forecast(
  cluster: Pick<ClusterCalls, "placement" | "ports">,
  nodes: readonly PlannedNode[],
  overrides: Overrides,
): Promise<Forecast> {
  const parts = [
    identityForecast(nodes, overrides),
    await podForecast(cluster, nodes, overrides),
    { warnings: await accessWarnings(cluster, nodes), refusals: [] },
    { warnings: unseenHarmWarnings(nodes), refusals: [] },
  ];
  return {
    warnings: parts.flatMap(({ warnings }) => warnings),
    refusals: parts.flatMap(({ refusals }) => refusals),
  };
}

async function podForecast(
  cluster: Pick<ClusterCalls, "placement">,
  nodes: readonly PlannedNode[],
  overrides: Overrides,
): Promise<Forecast> {
  const edits = nodes.flatMap(nodeEdit);
  if (edits.length === 0) return { warnings: [], refusals: [] };
  const states = nodes.map(({ state }) => state);
  return await cluster.placement(edits).then(
    (effects) => placementForecast(effects, states, overrides),
    (error): Forecast => {
      const warning = `cannot tell what the labels and taints do to pods: ${callFault(error)}`;
      // A control plane gives this status only if its API server is ready.
      const mayContinue = overrides.skipWorkloadCheck || failureOf("", error).status !== "Aborted";
      if (mayContinue) return { warnings: [warning], refusals: [] };
      return { warnings: [], refusals: [`${warning}; ${SKIP_HINT}`] };
    },
  );
}

const ROLE_TAINT = "node-role.kubernetes.io/control-plane";

/** Returns the taints of a configuration as `value:Effect`, by their keys. */
function taintsOf(config: MachineConfig): Record<string, string> {
  const taints = Object.entries(config.machine.nodeTaints ?? {}).map(taintOf)
    .map(({ key, value = "", effect }) => [key, `${value}:${effect}`]);
  const isReserved = isControlPlane(config) && !config.cluster.allowSchedulingOnMasters;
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

/** Returns how the Node of a machine changes, if it does. */
export function nodeEdit(
  { state: { listed }, before, after }: PlannedNode,
): { node: string; labels: string[]; taints: string[] }[] {
  if (!listed || !before || !after) return [];
  const labels = differences(before.machine.nodeLabels, after.machine.nodeLabels);
  const taints = differences(taintsOf(before), taintsOf(after));
  return labels.length + taints.length > 0 ? [{ node: listed.name, labels, taints }] : [];
}

/** How many workloads a message names. */
const MAX_NAMED = 5;

function listWorkloads(effects: readonly PlacementEffect[]): string {
  return limitedList(effects.map(({ workload }) => workload), MAX_NAMED);
}

export function placementForecast(
  effects: readonly PlacementEffect[],
  states: readonly NodeState[],
  { skipWorkloadCheck }: Overrides,
): Forecast {
  const evicted = effects.filter(({ evictedFrom }) => evictedFrom.length > 0);
  const places = evicted.flatMap(({ evictedFrom }) => evictedFrom);
  const hosts = [...new Set(places)].map((node) => hostOfNode(node, states)).sort().join(", ");
  const count = places.length === 1 ? "1 pod" : `${places.length} pods`;
  const warnings = places.length === 0 ? [] : [
    `this evicts ${count} from ${hosts}, in spite of disruption budgets: ${listWorkloads(evicted)}`,
  ];
  const stranded = effects.filter(({ stranded }) => stranded);
  const harms = stranded.length === 0 ? [] : [
    `with the new labels and taints, no node is left for pods of ${listWorkloads(stranded)}`,
  ];
  const unchecked = effects.flatMap(({ skipped }) => skipped ?? []).slice(0, MAX_NAMED)
    .map((one) => `cannot tell what the labels and taints do to ${skippedTextWithHint(one)}`);
  if (skipWorkloadCheck) return { warnings: [...warnings, ...harms, ...unchecked], refusals: [] };
  const refusals = [
    ...harms.map((harm) =>
      `${harm}; if that is intended, add --skip-workload-check; ${exemptHint()}`
    ),
    ...unchecked.map((text) => `${text}; ${SKIP_HINT}`),
  ];
  return { warnings, refusals };
}

/** Returns the name that a configuration gives to its Node, or undefined if DHCP decides. */
function configuredName({ machine }: MachineConfig): string | undefined {
  const name = machine.network?.hostname?.toLowerCase();
  return (machine.kubelet?.registerWithFQDN ? name : name?.split(".")[0]) || undefined;
}

/** Returns the name and the addresses that a configuration sets, in words. */
function identityOf(config: MachineConfig | undefined): string[] {
  if (!config) return [];
  const name = configuredName(config);
  const addresses = staticIps(config).map((ip) => `address ${ip}`);
  return [...name ? [`name ${name}`] : [], ...addresses];
}

/** Returns why an entry of the folder would rename the machine of another entry, if it would. */
function mixupFault(
  { state, after }: PlannedNode,
  nodes: readonly PlannedNode[],
): string | undefined {
  const present = state.answer?.hostname.toLowerCase().split(".")[0];
  const wanted = after && configuredName(after)?.split(".")[0];
  if (wanted === undefined || wanted === present) return undefined;
  const owner = nodes.map((node) => node.state)
    .find(({ name }) => name !== state.name && name.toLowerCase().split(".")[0] === present);
  return owner &&
    `${state.name}: ${state.node} is the node ${owner.name}, which has its own entry, so the ` +
      "address in the folder seems wrong";
}

/**
 * Refuses a new name or address that another node has now or gets in this run. Nodes change one
 * after the other, so even two nodes that swap their names would have the same one for a while.
 */
export function identityForecast(nodes: readonly PlannedNode[], { force }: Overrides): Forecast {
  const claims = nodes.map(({ state: { node, listed }, before, after }) => [
    `address ${node}`,
    ...listed ? [`name ${listed.name}`] : [],
    ...identityOf(before),
    ...identityOf(after),
  ]);
  const conflicts: string[] = [];
  const warnings: string[] = [];
  for (const [at, planned] of nodes.entries()) {
    const mixup = mixupFault(planned, nodes);
    if (mixup !== undefined) {
      conflicts.push(mixup);
      continue;
    }
    const { state: { name: host, listed }, before, after } = planned;
    for (const value of identityOf(after).filter((one) => !identityOf(before).includes(one))) {
      const other = nodes.find((_, index) => index !== at && claims[index]!.includes(value));
      if (other) conflicts.push(`${host} would get the ${value} of ${other.state.name}`);
    }
    const name = after && configuredName(after);
    const isRenamed = before && listed && name && name !== listed.name &&
      name !== configuredName(before);
    if (!isRenamed) continue;
    const oldName = isOwnNode(listed, planned.state) ? listed.name : "NAME";
    warnings.push(
      `${host} becomes the new Node ${name}, and its pods stop without a drain; first run ` +
        `"kubectl drain ${oldName} --ignore-daemonsets", and afterwards ` +
        `"kubectl delete node ${oldName}"`,
    );
  }
  return force
    ? { warnings: [...warnings, ...conflicts], refusals: [] }
    : { warnings, refusals: conflicts.map((text) => `${text}; if that is intended, add --force`) };
}

/** The checks that every command runs before it sends a configuration. */
import {
  applyOverrides,
  isOtherCluster,
  type Overrides,
  parseConfig,
  type PreflightResult,
  warning,
} from "$lib/config/mod.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import type { Client } from "../client/client.ts";
import { type ApplyMode, readConfig } from "../nodes/machine_configs.ts";
import { translatedConfig } from "../rollout/change.ts";
import { callFault, type ClusterCalls } from "../rollout/cluster.ts";
import { connectFrom } from "../rollout/ports.ts";
import { type Change, type ChangedNode, type Check, type ClusterNode, nameList } from "./change.ts";
import { checkRenames, checkSharedIdentity, checkTakenIdentity } from "./identity.ts";
import { checkPlacement } from "./placement.ts";
import { checkPortAccess } from "./port_access.ts";
import { checkContainerd, checkRemovedAddresses } from "./unseen_harm.ts";
import { checkVersionSkew } from "./versions.ts";

/** Each check, with the question that remains unanswered if it can't run. */
const CHECKS: readonly (readonly [check: Check, question: string])[] = [
  [checkSharedIdentity, "whether multiple nodes would get the same name or address"],
  [checkTakenIdentity, "whether another node already uses the new name or address"],
  [checkRenames, "whether a Node would be renamed"],
  [checkVersionSkew, "whether the Kubernetes versions are compatible"],
  [checkPlacement, "how the labels and taints would affect pods"],
  [checkPortAccess, "which node ports and host ports the firewall would block"],
  [checkRemovedAddresses, "whether this change removes an IP address that clients may still use"],
  [checkContainerd, "whether the containerd settings would change"],
];

/**
 * How long to wait for the cluster, which may be down. A healthy node can take four seconds to
 * report its state.
 */
export const RESPONSE_MS = 6_000;

/** One node's configuration before and after the change, as YAML. */
export interface NodeTexts {
  readonly name: string;
  readonly before?: string | undefined;
  readonly after: string;
  /** Whether the caller shows the validation warnings itself. */
  readonly hasShownWarnings?: boolean;
}

export interface Cluster {
  /** A client whose endpoints forward calls to the members. */
  readonly client: Client;
  readonly calls: ClusterCalls;
  states(): readonly NodeState[] | Promise<readonly NodeState[]>;
}

export async function preflight(
  texts: readonly NodeTexts[],
  cluster: Cluster,
  flags: Overrides & Partial<Pick<ApplyMode, "try" | "onReboot">>,
): Promise<{ readonly warnings: string[]; readonly refusals: string[] }> {
  const isLenient = Boolean(flags.skipTrial || flags.try || flags.onReboot);
  const change = changeOf(texts.flatMap(parseChange), cluster, isLenient);
  const results = newValueWarnings(texts);
  for (const [check, question] of CHECKS) {
    try {
      results.push(...await check(change));
    } catch (error) {
      cluster.client.signal.throwIfAborted();
      results.push(warning(`cannot check ${question}: ${callFault(error)}`));
    }
  }
  const overrides = { force: flags.force, skipWorkloadCheck: flags.skipWorkloadCheck || isLenient };
  const { warnings, refusals } = applyOverrides(results, overrides);
  return { warnings, refusals: refusals.map(({ message }) => message) };
}

/** Skips a file that is invalid or meant for another cluster, since the node will reject it. */
function parseChange({ name, ...texts }: NodeTexts): ChangedNode[] {
  const before = translatedConfig(texts.before ?? "");
  const after = translatedConfig(texts.after);
  if (!after || before && isOtherCluster(before, after)) return [];
  return [{ name, before, after }];
}

function changeOf(nodes: readonly ChangedNode[], cluster: Cluster, isLenient: boolean): Change {
  const findMembers = async () =>
    (await cluster.states()).map((state): ClusterNode => (
      { name: state.name, state, ...nodes.find(({ name }) => name === state.name) }
    ));
  const addConfig = async (node: ClusterNode) => {
    const mayRespond = node.state.listed ?? node.state.answer;
    if (node.after || !mayRespond) return node;
    const client = cluster.client.withSignal(AbortSignal.timeout(RESPONSE_MS));
    const running = await readConfig(client.only(node.state.node)).catch(() => undefined);
    return { ...node, before: running && translatedConfig(running.text) };
  };
  let found: Promise<ClusterNode[]> | undefined;
  let withConfigs: Promise<ClusterNode[]> | undefined;
  const members = () => found ??= findMembers();
  const membersWithConfigs = () =>
    withConfigs ??= members().then((all) => Promise.all(all.map(addConfig)));
  const openPorts: Change["openPorts"] = async ({ node }, targets) => {
    const attempts = await connectFrom(cluster.client.only(node), targets);
    return targets.filter((_, index) => attempts?.[index]?.connected);
  };
  return { nodes, isLenient, members, membersWithConfigs, calls: cluster.calls, openPorts };
}

/** Returns the validation warnings that the nodes' current configurations don't already have. */
function newValueWarnings(texts: readonly NodeTexts[]): PreflightResult[] {
  const warningsOf = (text = "") => {
    const { warnings } = validateOnClient(parseConfig(text), { mode: "metal" });
    return new Set(warnings.map(({ message }) => message));
  };
  const found = texts.flatMap(({ name, before, after, hasShownWarnings }) => {
    const all = hasShownWarnings ? new Set<string>() : warningsOf(after);
    const added = all.size > 0 ? all.difference(warningsOf(before)) : all;
    return [...added].map((message) => ({ name, message }));
  });
  return [...Map.groupBy(found, ({ message }) => message)].map(([message, nodes]) =>
    warning(nodes.length === texts.length ? message : `${nameList(nodes)}: ${message}`)
  );
}

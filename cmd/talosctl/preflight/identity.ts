/** Checks the host names and static addresses that a change gives to nodes. */
import { type MachineConfig, type PreflightResult, warning } from "$lib/config/mod.ts";
import { isOwnNode } from "$lib/diagnosis/mod.ts";
import { nodeNameIn } from "../folder/node_names.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { type Change, type ClusterNode, listedMembers, nameList, needsForce } from "./change.ts";

/** Returns the name and the addresses that a configuration sets, in words. */
function identityOf(config: MachineConfig | undefined): string[] {
  const name = nodeNameIn(config);
  const addresses = staticIps(config).map((ip) => `address ${ip}`);
  return [...name ? [`name ${name}`] : [], ...addresses];
}

function newIdentity({ before, after }: Pick<ClusterNode, "before" | "after">): string[] {
  return [...new Set(identityOf(after)).difference(new Set(identityOf(before)))];
}

/** Refuses a patch or a file that was meant for one node, but is sent to several. */
export function checkSharedIdentity({ nodes }: Change): PreflightResult[] {
  return [...new Set(nodes.flatMap(newIdentity))].flatMap((value) => {
    const owners = nodes.filter(({ after }) => identityOf(after).includes(value));
    return owners.length > 1 ? needsForce(`${nameList(owners)} would share the ${value}`) : [];
  });
}

/**
 * Refuses a new name or address that another node has now. Nodes change one at a time, so even two
 * nodes that swap their names would have the same one for a while.
 */
export async function checkTakenIdentity(change: Change): Promise<PreflightResult[]> {
  const affected = change.nodes.filter((node) => newIdentity(node).length > 0);
  if (affected.length === 0) return [];
  const members = await change.membersWithConfigs();
  const conflicts = members.flatMap((node) => taken(node, members));
  // The first machines of a new cluster have no Kubernetes to ask.
  if (conflicts.length === 0 && affected.some(({ before }) => before)) await listedMembers(change);
  return conflicts.map((text) => needsForce(text, change.isLenient));
}

function taken(node: ClusterNode, members: readonly ClusterNode[]): string[] {
  const currentIdentity = ({ state: { node: address, listed }, before }: ClusterNode) => [
    `address ${address}`,
    ...listed ? [`name ${listed.name}`, `address ${listed.address}`] : [],
    ...identityOf(before),
  ];
  return newIdentity(node).flatMap((value) => {
    const owner = members.find((other) => other !== node && currentIdentity(other).includes(value));
    // If the owner gets the same value in this change, checkSharedIdentity() has said so.
    if (!owner || identityOf(owner.after).includes(value)) return [];
    return `${node.name} would get the ${value}, which ${owner.name} already uses`;
  });
}

function newName({ before, after }: Pick<ClusterNode, "before" | "after">): string | undefined {
  const name = nodeNameIn(after);
  return before && name !== nodeNameIn(before) ? name : undefined;
}

export async function checkRenames(change: Change): Promise<PreflightResult[]> {
  if (!change.nodes.some(newName)) return [];
  const members = await change.members();
  return members.flatMap((node) => {
    const { listed } = node.state;
    const name = newName(node);
    if (!listed || !name || name === listed.name) return [];
    const oldName = isOwnNode(listed, node.state) ? listed.name : "NAME";
    return warning(
      `${node.name} will register as a new Node named ${name}, and its pods will stop without ` +
        `being drained; run "kubectl drain ${oldName} --ignore-daemonsets" first, ` +
        `and "kubectl delete node ${oldName}" afterward`,
    );
  });
}

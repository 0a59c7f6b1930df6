/** Warns about changes whose harm neither a trial nor a rollout would see. */
import { isDeepStrictEqual } from "node:util";
import { addressed, type MachineConfig, type PreflightResult, warning } from "$lib/config/mod.ts";
import { CONTAINERD_SETTINGS } from "$lib/role/paths.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import { type Change, type ChangedNode, listedMembers, nameList } from "./change.ts";

/** Returns the static and the virtual addresses. */
function addressesOf(config: MachineConfig | undefined): string[] {
  const links = addressed(config?.machine.network?.interfaces ?? []);
  return [...staticIps(config), ...links.flatMap(({ vip }) => vip?.ip || [])];
}

function lostAddresses({ before, after }: ChangedNode): string[] {
  return addressesOf(before).filter((address) => !addressesOf(after).includes(address));
}

/** A rollout tries ports only at each Node's address, and only while the node has it. */
export async function checkRemovedAddresses(change: Change): Promise<PreflightResult[]> {
  const lost = new Set(change.nodes.flatMap(lostAddresses));
  if (lost.size === 0) return [];
  await listedMembers(change);
  const members = await change.membersWithConfigs();
  const kept = new Set(members.flatMap(({ before, after }) => addressesOf(after ?? before)));
  return [...lost.difference(kept)].map((address) => {
    const owners = change.nodes.filter((node) => lostAddresses(node).includes(address));
    return warning(
      `this change removes the address ${address} from ${nameList(owners)}; ` +
        "the health checks cannot tell whether any clients still use that address",
    );
  });
}

/** Running pods keep their containers, and a probe pod needs almost nothing. */
export function checkContainerd({ nodes }: Change): PreflightResult[] {
  const changed = nodes.filter(({ before, after }) =>
    before && !isDeepStrictEqual(containerdFiles(before), containerdFiles(after))
  );
  if (changed.length === 0) return [];
  return [warning(
    `the new containerd settings on ${nameList(changed)} only apply to new pods, so the health ` +
      "checks cannot tell how they affect your workloads; to test the settings, restart one of " +
      "your pods there afterward",
  )];
}

function containerdFiles({ machine }: MachineConfig): object[] {
  return (machine.files ?? []).filter(({ path }) => CONTAINERD_SETTINGS.test(path));
}

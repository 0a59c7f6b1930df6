/** Warns before a run about changes whose harm none of its checks would see. */
import { isDeepStrictEqual } from "node:util";
import type { MachineConfig } from "$lib/config/mod.ts";
import { addressed } from "$lib/config/validate/network_rules.ts";
import { CONTAINERD_SETTINGS } from "$lib/role/paths.ts";
import { limitedList } from "$lib/text/mod.ts";
import { staticIps } from "../nodes/machine_configs.ts";
import type { PlannedNode } from "./state.ts";

const MAX_NAMED = 5;

export function unseenHarmWarnings(nodes: readonly PlannedNode[]): string[] {
  // A node outside of Kubernetes serves no clients, and runs no pods of the user.
  const members = nodes.filter(({ state }) => state.listed !== undefined);
  return [...addressWarnings(members), ...runtimeWarnings(members)];
}

/** A run tries ports only at the address of each Node, and only while the node has it. */
function addressWarnings(nodes: readonly PlannedNode[]): string[] {
  const kept = new Set(nodes.flatMap(({ before, after }) => addressesOf(after ?? before)));
  const old = new Set(nodes.flatMap(({ before }) => addressesOf(before)));
  return [...old.difference(kept)].map((address) => {
    const owners = nodes.filter(({ before }) => addressesOf(before).includes(address));
    return `this removes the address ${address} from the configuration of ${hostList(owners)}; ` +
      "a run cannot see which clients still connect to it";
  });
}

/** Returns the static and the virtual addresses. */
function addressesOf(config: MachineConfig | undefined): string[] {
  if (!config) return [];
  const links = addressed(config.machine.network?.interfaces ?? []);
  return [
    ...staticIps(config),
    ...links.flatMap(({ vip }) => vip?.ip || []),
  ];
}

/** Running pods keep their containers, and the pod of a probe needs nearly nothing. */
function runtimeWarnings(nodes: readonly PlannedNode[]): string[] {
  const changed = nodes.filter(({ before, after }) =>
    before && after && !isDeepStrictEqual(containerdFiles(before), containerdFiles(after))
  );
  if (changed.length === 0) return [];
  return [
    `only new pods get the new settings of containerd on ${hostList(changed)}, so a run cannot ` +
    "see what they do to yours; restart one of your pods there afterwards",
  ];
}

function containerdFiles({ machine }: MachineConfig): object[] {
  return (machine.files ?? []).filter(({ path }) => CONTAINERD_SETTINGS.test(path));
}

function hostList(nodes: readonly PlannedNode[]): string {
  return limitedList(nodes.map(({ state }) => state.name), MAX_NAMED);
}

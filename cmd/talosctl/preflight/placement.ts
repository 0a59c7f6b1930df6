/** Checks what new labels and taints do to the cluster's pods. */
import { type PreflightResult, refusal, warning } from "$lib/config/mod.ts";
import { hostOfNode, type NodeState } from "$lib/rollout/state.ts";
import { limitedList } from "$lib/text/mod.ts";
import { exemptHint, skippedTextWithHint } from "$lib/workloads/mod.ts";
import type { PlacementEffect } from "$proto/cluster/cluster_pb.ts";
import { nodeEdit } from "../rollout/node_edit.ts";
import { type Change, listedMembers, MAX_NAMED } from "./change.ts";

export async function checkPlacement(change: Change): Promise<PreflightResult[]> {
  if (!change.nodes.some(nodeEdit)) return [];
  const members = await listedMembers(change);
  const edits = members.flatMap(({ state: { listed }, ...configs }) => {
    const edit = nodeEdit(configs);
    return listed && edit ? [{ node: listed.name, ...edit }] : [];
  });
  if (edits.length === 0) return [];
  return placementResults(await change.calls.placement(edits), members.map(({ state }) => state));
}

function unchecked(subject: string): PreflightResult {
  return warning(`cannot check how the labels and taints would affect ${subject}`);
}

function listWorkloads(effects: readonly PlacementEffect[]): string {
  return limitedList(effects.map(({ workload }) => workload), MAX_NAMED);
}

function strandedPods(stranded: readonly PlacementEffect[]): string {
  const groups = Map.groupBy(stranded, ({ partly }) => partly ? "some of the pods" : "the pods");
  return [...groups].map(([pods, effects]) => `${pods} for ${listWorkloads(effects)}`)
    .join(", or ");
}

function placementResults(
  effects: readonly PlacementEffect[],
  states: readonly NodeState[],
): PreflightResult[] {
  const results: PreflightResult[] = [];
  const evicted = effects.filter(({ evictedFrom }) => evictedFrom.length > 0);
  if (evicted.length > 0) {
    const places = evicted.flatMap(({ evictedFrom }) => evictedFrom);
    const hosts = [...new Set(places)].map((node) => hostOfNode(node, states)).sort().join(", ");
    const count = places.length === 1 ? "1 pod" : `${places.length} pods`;
    const names = listWorkloads(evicted);
    results.push(
      warning(
        `this change will evict ${count} from ${hosts}, ignoring PodDisruptionBudgets: ${names}`,
      ),
    );
  }
  const stranded = effects.filter(({ stranded }) => stranded);
  if (stranded.length > 0) {
    const harm = `with the new labels and taints, no node could run ${strandedPods(stranded)}`;
    const hint = `if that is intended, add --skip-workload-check; ${exemptHint()}`;
    results.push(refusal(`${harm}; ${hint}`, "skipWorkloadCheck", [harm]));
  }
  const skipped = effects.flatMap(({ skipped }) => skipped ?? []).slice(0, MAX_NAMED);
  return [...results, ...skipped.map(skippedTextWithHint).map(unchecked)];
}

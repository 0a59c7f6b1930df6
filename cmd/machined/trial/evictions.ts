/** Records in the history which pods the kubelet evicted while a change was in effect. */
import type { ConfigChangeSpec } from "$lib/resources/mod.ts";

/** How long after a change the node still connects evictions with it. A rollout may undo it. */
const RECENT_MS = 60 * 60_000;
/** The history is saved on STATE, so it has a limit. This is the kubelet's default pod limit. */
const MAX_PODS = 110;

/**
 * Returns the number of the change to which an eviction belongs, if any. That can be a change that
 * was just rolled back, because the kubelet keeps its settings until it has restarted.
 */
export function blamedChange(
  changes: readonly ConfigChangeSpec[],
  nowMs: number,
): number | undefined {
  const last = changes.findLast(({ state }) => state !== "staged" && state !== "replaced");
  const isRecent = last?.state === "trial" || nowMs - Date.parse(last?.time ?? "") < RECENT_MS;
  return isRecent ? last?.number : undefined;
}

/** Returns the history with these pods added to the change that has this number. */
export function withEvictions(
  changes: readonly ConfigChangeSpec[],
  number: number | undefined,
  pods: readonly string[],
): readonly ConfigChangeSpec[] {
  if (pods.length === 0) return changes;
  return changes.map((change) => {
    if (change.number !== number) return change;
    const evictedPods = [...new Set([...change.evictedPods ?? [], ...pods])].slice(0, MAX_PODS);
    return { ...change, evictedPods };
  });
}

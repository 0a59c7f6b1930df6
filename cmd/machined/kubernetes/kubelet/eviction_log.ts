/**
 * Finds evictions in the kubelet's log. The API server is no source for them, because StatefulSets
 * and DaemonSets delete an evicted pod at once, and a worker isn't authorized to read Events.
 */
import type { LogStore } from "$lib/service/mod.ts";

const SHORTAGE = '"Eviction manager: must evict pod(s) to reclaim"';
/** The kubelet reports a failure if the pod is slow to stop, but the pod still stops. */
const EVICTION = /"Eviction manager: pod (is evicted successfully|failed to evict)"/;
const JSON_POD = /"pod":\{"name":"([\w.-]{1,253})","namespace":"([\w-]{1,63})"/;
const TEXT_POD = / pod="([\w-]{1,63}\/[\w.-]{1,253})"/;

/**
 * Calls `onEviction` with `namespace/name` for each pod that the kubelet evicts because the node is
 * short of a resource. A pod that exceeds its own storage limit doesn't count.
 */
export function followEvictions(
  logs: Pick<LogStore, "listen">,
  onEviction: (pod: string) => void,
): void {
  let isReclaiming = false;
  logs.listen((id, line) => {
    // A pod can't forge this: JSON escapes the quotes in its output, and klog indents its lines.
    if (id !== "kubelet" || line.startsWith("\t")) return;
    if (line.includes(SHORTAGE)) isReclaiming = true;
    if (!isReclaiming || !EVICTION.test(line)) return;
    isReclaiming = false;
    const pod = podOf(line);
    if (pod !== undefined) onEviction(pod);
  }, new AbortController().signal);
}

function podOf(line: string): string | undefined {
  const [, name, namespace] = JSON_POD.exec(line) ?? [];
  return name ? `${namespace}/${name}` : TEXT_POD.exec(line)?.[1];
}

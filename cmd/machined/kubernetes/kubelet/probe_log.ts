/**
 * Collects the failures of readiness and liveness probes from the kubelet's log. A worker isn't
 * authorized to read the other two sources, Events and the kubelet's metrics.
 */
import type { LogStore } from "$lib/service/mod.ts";
import { type ProbeFailures, probeKey } from "$lib/workloads/mod.ts";

/** The probes that failed longest ago are forgotten first. */
const MAX_PROBES = 2_000;

/** Returns the value of a key in a log line, which is JSON or in klog's text format. */
function valueOf(line: string, key: string): string {
  return new RegExp(`[ "]${key}"?[:=]"([\\w-]{1,63})"`).exec(line)?.[1] ?? "";
}

/** Returns a map that is kept up to date for as long as the node runs. */
export function recordProbeFailures(logs: Pick<LogStore, "listen">): ProbeFailures {
  const failures = new Map<string, number>();
  logs.listen((id, line) => {
    // A pod can't forge this: JSON escapes the quotes in its output, and klog indents its lines.
    if (id !== "kubelet" || line.startsWith("\t") || !line.includes('"Probe failed"')) return;
    const uid = valueOf(line, "podUID");
    // The copy keeps the key from holding on to the whole line.
    const key = structuredClone(
      probeKey(uid, valueOf(line, "containerName"), valueOf(line, "probeType")),
    );
    failures.delete(key);
    failures.set(key, Date.now());
    const [oldest = ""] = failures.keys();
    if (failures.size > MAX_PROBES) failures.delete(oldest);
  }, new AbortController().signal);
  return failures;
}

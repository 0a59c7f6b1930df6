/** Limits the time, the memory and the response size of a request for workloads. */
import { toBinary } from "@bufbuild/protobuf";
import { type KubeCall, type KubeClient, NamespaceShares, workloadId } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Workload,
  Workload_Symptom as Symptom,
  WorkloadSchema,
  type WorkloadsRequest,
} from "$proto/cluster/cluster_pb.ts";
import type { Scan } from "./scan.ts";
import { interleave, type SkippedObjects } from "./skipped.ts";
import type { Suspect } from "./suspect.ts";

export type Kube = Pick<
  KubeClient,
  "list" | "listMetadata" | "find" | "text" | "create" | "typeOf"
>;
export type Request = Partial<Omit<WorkloadsRequest, "$typeName">>;

/** How many workloads get reasons, and how many of them are read at once. */
const MAX_EXPLAINED = 200;
const AT_ONCE = 4;
/** The time for all reasons. `talosctl why` waits 20 seconds for the answer. */
export const EXPLAIN_MS = 15_000;
/** The size of all workloads in the answer. Clients accept messages of 4 MiB. */
const MAX_ANSWER_BYTES = 3 * 1024 * 1024;
/** The memory for the summaries of about 30,000 workloads, and for the details of failing ones. */
const MAX_MEMORY = { all: 64 * 1024 * 1024, unavailable: 8 * 1024 * 1024 } as const;

export function withTimeout(call: KubeCall, ms: number): KubeCall {
  return { ...call, signal: AbortSignal.any([AbortSignal.timeout(ms), call.signal ?? []].flat()) };
}

/** Returns bounded lists for all workloads, and for those that may be failing. */
export function collectors(
  scan: Scan,
): { summaries: NamespaceShares<Workload>; suspects: NamespaceShares<Suspect> } {
  const skip = (namespace: string) =>
    scan.skipped.add(namespace, `Namespace ${namespace}`, "too many failing workloads");
  return {
    summaries: scan.collector<Workload>("workloads", MAX_MEMORY.all),
    suspects: new NamespaceShares<Suspect>(MAX_MEMORY.unavailable, skip),
  };
}

/** Maps each suspect's entry to its explained one. The namespaces take turns. */
export async function explainAll(
  suspects: readonly Suspect[],
  explainOne: (suspect: Suspect) => Promise<Workload>,
  skipped: SkippedObjects,
): Promise<Map<Workload, Workload>> {
  const skip = ({ workload }: Suspect, why: string) => {
    const { namespace, ready, wanted } = workload;
    const reason = `${ready} of ${wanted} pods are ready, but the pods were not inspected: ${why}`;
    skipped.add(namespace, workloadId(workload), reason);
  };
  const namespaceOf = ({ workload }: Suspect) => workload.namespace;
  // The other symptoms are minor, so they must not displace a workload or change the exit status.
  const isMinor = ({ workload }: Suspect) => workload.symptom !== Symptom.UNAVAILABLE;
  const ordered = interleave(suspects.filter((one) => !isMinor(one)), namespaceOf);
  const minor = interleave(suspects.filter(isMinor), namespaceOf);
  const queue = [...ordered.slice(0, MAX_EXPLAINED), ...minor.slice(0, MAX_EXPLAINED)];
  const explained = new Map<Workload, Workload>();
  const running = new Set<Suspect>();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    while (queue.length > 0) {
      // Other namespaces go first, so that one with slow lists cannot occupy all workers.
      const busy = [...running].map(namespaceOf);
      const index = Math.max(0, queue.findIndex((one) => !busy.includes(namespaceOf(one))));
      const suspect = queue.splice(index, 1)[0]!;
      running.add(suspect);
      try {
        explained.set(suspect.workload, await explainOne(suspect));
      } catch (error) {
        if (!isMinor(suspect)) skip(suspect, messageOf(error));
      }
      running.delete(suspect);
    }
  }));
  for (const suspect of ordered.slice(MAX_EXPLAINED)) {
    skip(suspect, "too many other workloads are failing");
  }
  return explained;
}

/** Returns the workloads that fit into the answer, in their order. The namespaces take turns. */
export function withinAnswer(workloads: readonly Workload[], skipped: SkippedObjects): Workload[] {
  const skip = (workload: Workload, reason: string) =>
    skipped.addIncomplete(workload.namespace, workloadId(workload), reason);
  const encoded = workloads.flatMap((workload) => {
    try {
      // Its tag and its length take up to four bytes.
      return [{ workload, size: toBinary(WorkloadSchema, workload).length + 4 }];
    } catch (error) {
      skip(workload, messageOf(error));
      return [];
    }
  });
  const ordered = interleave(encoded, ({ workload }) => workload.namespace, ({ size }) => size);
  const fitting = new Set<Workload>();
  let bytes = 0;
  for (const { workload, size } of ordered) {
    bytes += size;
    if (bytes <= MAX_ANSWER_BYTES) fitting.add(workload);
    else skip(workload, "its namespace has too many workloads");
  }
  return workloads.filter((workload) => fitting.has(workload));
}

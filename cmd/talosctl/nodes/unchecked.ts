/** The checks that an error or a limit has prevented, for `why`, `status` and `health`. */
import {
  isOutOfReach,
  isTalos,
  listedMembers,
  listFault,
  type NodeReport,
} from "$lib/diagnosis/mod.ts";
import { printable, quoted } from "$lib/text/mod.ts";
import { exemptableNamespace, exemptHint, skippedText } from "$lib/workloads/mod.ts";
import type { SkippedObject } from "$proto/cluster/cluster_pb.ts";

/** An entry of `unchecked` in the JSON output. */
export interface Unchecked {
  readonly check: "workloads" | "probe" | "node";
  readonly reason: string;
  /** The node that could not be checked or probed. Empty for workloads. */
  readonly node: string;
  /** The namespace to exempt. Empty if there is none, or if only `reason` names it. */
  readonly namespace: string;
  /** Whether that namespace is already exempt. The entry then doesn't affect the exit status. */
  readonly exempt: boolean;
}

const DEFAULTS = { node: "", namespace: "", exempt: false } as const;

export function unreadWorkloads(reason: string): Unchecked {
  return { check: "workloads", reason: `the workloads could not be read: ${reason}`, ...DEFAULTS };
}

export function skippedWorkloads(skipped: SkippedObject): Unchecked {
  const namespace = exemptableNamespace(skipped) ?? "";
  const { exempt } = skipped;
  return { check: "workloads", reason: skippedText(skipped), ...DEFAULTS, namespace, exempt };
}

export function preventedProbes(reports: readonly NodeReport[]): Unchecked[] {
  return reports.flatMap(({ node, answer }) =>
    Object.entries(answer?.probeErrors ?? {}).map(([name, error]): Unchecked => {
      const reason = `the ${printable(name)} probe on ${node} could not finish: ${quoted(error)}`;
      return { check: "probe", reason, ...DEFAULTS, node };
    })
  );
}

/** Returns the nodes that talosctl has no route to, and the Talos nodes that it cannot judge. */
export function unjudgedNodes(
  reports: readonly NodeReport[],
  cluster: readonly NodeReport[],
): Unchecked[] {
  return reports.flatMap((report): Unchecked[] => {
    const reason = unjudgedReason(report, cluster);
    return reason ? [{ check: "node", reason, ...DEFAULTS, node: report.node }] : [];
  });
}

function unjudgedReason(report: NodeReport, cluster: readonly NodeReport[]): string | undefined {
  const { node, talosVersion, isEtcdMember, error = "" } = report;
  if (isOutOfReach(report, cluster)) {
    return `${node} is Ready in Kubernetes, but its API is unreachable: ${quoted(error)}`;
  }
  if (!isTalos(report)) return undefined;
  const start = `${node} runs Talos ${talosVersion}, and`;
  if (listedMembers(cluster)) {
    return isEtcdMember === undefined ? `${start} the etcd member list is unavailable` : undefined;
  }
  if (cluster.some(({ answer }) => answer?.members)) return `${start} ${listFault(cluster)}`;
  return `${start} no control plane node returned the node list; ` +
    "set --endpoints to a control plane node, and use the os:admin role if that node runs Talos";
}

/** Whether the command cannot claim that everything works. */
export function blocksAllClear({ exempt }: Unchecked): boolean {
  return !exempt;
}

export function uncheckedText({ reason, namespace, exempt }: Unchecked): string {
  if (namespace === "") return reason;
  return `${reason}; ${exempt ? "the namespace is exempt" : exemptHint(namespace)}`;
}

/** How many prevented checks are named without `--all`. */
const MAX_NAMED = 2;

/**
 * Returns one line about everything that was not checked, or none if there is nothing to say.
 *
 * @param outOfScope what was left out on purpose
 */
export function uncheckedLines(
  unchecked: readonly Unchecked[],
  outOfScope: readonly string[] = [],
  { all = false } = {},
): string[] {
  const texts = unchecked.toSorted((a, b) => Number(a.exempt) - Number(b.exempt)).map(
    uncheckedText,
  );
  const named = all ? texts : texts.slice(0, MAX_NAMED);
  const more = texts.length > named.length
    ? [`${texts.length - named.length} more (see -o json)`]
    : [];
  const sentences = [
    ...named.length > 0 ? [`Not fully checked: ${[...named, ...more].join("; ")}.`] : [],
    ...outOfScope.length > 0 ? [`Not checked: ${outOfScope.join("; ")}.`] : [],
  ];
  return sentences.length > 0 ? [sentences.join(" ")] : [];
}

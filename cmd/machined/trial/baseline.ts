/** Combines baselines. A baseline records what worked on the node before a change. */
import type { PlannedChange } from "$lib/config/mod.ts";
import type { HealthyParts, PodBaseline, ProbeBaseline } from "../config/state.ts";
import { changedWorkloads } from "../kubernetes/manifests/workloads.ts";
import { unmeasured } from "./probing.ts";

const NO_PROBES: ProbeBaseline = { failing: {}, slowestMs: 0 };

/** Returns whether a baseline has measured all probes and add-ons that a change puts at risk. */
export function covers(baseline: HealthyParts, plan: readonly PlannedChange[]): boolean {
  return unmeasured(baseline, plan).length === 0 &&
    changedWorkloads(plan).every((name) => baseline.workloads?.includes(name));
}

/**
 * Adapts the baseline of a change that was rolled back for the next change, by keeping only the
 * probes in `names`.
 */
export function limited(undone: HealthyParts, names: readonly string[]): HealthyParts {
  const { failing, measured = [], ...rest } = undone.probes ?? NO_PROBES;
  const kept = Object.entries(failing).filter(([name]) => names.includes(name));
  const probes = {
    ...rest,
    failing: Object.fromEntries(kept),
    measured: measured.filter((name) => names.includes(name)),
  };
  const userPods = names.includes("userPods") ? undone.userPods : undefined;
  const risks = { risksEndpoint: false, risksEviction: false };
  return { ...undone, probes, userPods, fields: [], elected: [], ...risks };
}

/**
 * Returns a baseline that requires everything that worked now or earlier. A change that is made
 * during a trial must also repair what the previous change has broken.
 */
export function joined(now: HealthyParts, earlier: HealthyParts | undefined): HealthyParts {
  if (!earlier) return now;
  const either = (key: "services" | "programs" | "workloads" | "fields" | "elected") => [
    ...new Set([...now[key] ?? [], ...earlier[key] ?? []]),
  ];
  const connections = new Map(
    [...now.connections ?? [], ...earlier.connections ?? []].map((
      one,
    ) => [JSON.stringify(one), one]),
  );
  return {
    ...now,
    ...earlier,
    ...connections.size > 0 ? { connections: [...connections.values()] } : {},
    ...earlier.node !== undefined && now.isEndpointDown && !earlier.isEndpointDown
      ? { isEndpointDown: false }
      : {},
    services: either("services"),
    programs: either("programs"),
    workloads: either("workloads"),
    uncheckedWorkloads: (now.uncheckedWorkloads ?? [])
      .filter((name) => !earlier.workloads?.includes(name)),
    fields: either("fields"),
    elected: either("elected"),
    risksEndpoint: !!now.risksEndpoint || !!earlier.risksEndpoint,
    risksEviction: !!now.risksEviction || !!earlier.risksEviction,
    probes: joinedProbes(now.probes, earlier.probes),
    ...(now.userPods ?? earlier.userPods) &&
      { userPods: joinedPods(now.userPods, earlier.userPods) },
    down: now.down?.filter((id) => earlier.down?.includes(id)) ?? [],
    hosts: { ...now.hosts, ...earlier.hosts },
  };
}

function joinedProbes(now = NO_PROBES, earlier = NO_PROBES): ProbeBaseline {
  const hasRecovered = Object.entries(earlier.failing).every(([name, subjects]) =>
    now.failing[name]?.every((subject) => subjects.includes(subject))
  );
  return {
    failing: { ...now.failing, ...earlier.failing },
    slowestMs: Math.max(now.slowestMs, earlier.slowestMs),
    measured: [...new Set([...now.measured ?? [], ...earlier.measured ?? []])],
    apiServer: (hasRecovered ? now : earlier).apiServer,
  };
}

/** Merges the pods from both baselines. If a pod is in both, `now` provides its restart count. */
export function joinedPods(
  now: PodBaseline | undefined,
  earlier: PodBaseline | undefined,
): PodBaseline | undefined {
  if (!now || !earlier) return now ?? earlier;
  const pods = new Map(earlier.pods.map((one) => [one.uid, one]));
  for (const one of now.pods) {
    // A probe that has failed since the earlier baseline may have failed because of that change.
    const wasSteady = pods.has(one.uid) && !pods.get(one.uid)?.isFlapping;
    pods.set(one.uid, wasSteady && one.isFlapping ? { ...one, isFlapping: false } : one);
  }
  return {
    pods: [...pods.values()],
    resources: [...new Set([...now.resources, ...earlier.resources])],
    watchMs: Math.max(now.watchMs, earlier.watchMs),
    ...now.unchecked !== undefined && { unchecked: now.unchecked },
  };
}

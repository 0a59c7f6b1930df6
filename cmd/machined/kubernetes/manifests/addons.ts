/** Watches the add-ons, such as flannel and CoreDNS, while the configuration enables them. */
import type { Clock } from "$lib/clock/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import {
  belongsToTalos,
  describeObject,
  isOver,
  KubeClient,
  type KubeObject,
  kubeObject,
  type Pod,
  type PodFailure,
  podFailure,
  podReady,
} from "$lib/kube/mod.ts";
import {
  advice,
  type Observation,
  type Problem,
  problemIn,
  rootCauses,
} from "$lib/problems/mod.ts";
import {
  currentProblems,
  type KubernetesObject,
  Manifest,
  MANIFESTS_APPLIED,
  ManifestStatus,
  type ProblemCheck,
} from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type AddonEdit, findEdit, type ObjectPair } from "./addon_edits.ts";
import { applyToCluster, TARGET_INPUTS, targetOf } from "./apply.ts";
import { isLeftToTalos } from "./talos_objects.ts";
import { ADDONS, podsOf, type WorkloadSpec } from "./workloads.ts";

/** How long the node reports that it has recreated an add-on. */
const REPORT_MS = 3_600_000;
const CALLS_MS = 30_000;
/**
 * An older edit has worked for too long to be blamed. The limit is shorter while the pods are
 * ready, because another cause is more likely then.
 */
const BLAME_MS = { failingPods: 86_400_000, readyPods: 3_600_000 } as const;

export const ADDON_CHECK = "k8s.AddonCheckController";

/**
 * Reports add-ons that do not work, and recreates their objects if they were deleted. It never
 * touches the manifests of users, who may have deleted their objects on purpose.
 */
export function addonCheck(clock: Pick<Clock, "monotonic">, apply = applyToCluster): ProblemCheck {
  const repairs = new Map<string, { readonly atMs: number; readonly what: string }>();
  return {
    name: ADDON_CHECK,
    inputs: [weak(ManifestStatus, MANIFESTS_APPLIED), weak(Manifest), ...TARGET_INPUTS],
    periodMs: { failing: 20_000, healthy: 60_000 },
    async find(pass, stopped) {
      const applied = (await pass.find(ManifestStatus, MANIFESTS_APPLIED))?.manifestsApplied;
      const target = applied && await targetOf(pass);
      if (!applied || !target) return [];
      const signal = AbortSignal.any([stopped, AbortSignal.timeout(CALLS_MS)]);
      using kube = new KubeClient(target.api);
      const known = await currentProblems(pass, { unconfirmed: true });
      const problems: Problem[] = [];
      for (const { metadata: { id }, spec: objects } of await pass.list(Manifest)) {
        const name = applied.includes(id) ? addonOf(objects) : undefined;
        if (name === undefined) continue;
        let missing: readonly KubeObject[];
        try {
          const wanted = objects.map((one) => kubeObject(one, id));
          const pairs = await findObjects(kube, wanted, signal);
          missing = await missingObjects(kube, wanted, pairs, signal);
          const spec = objects.find(isWorkload)?.spec as WorkloadSpec | undefined;
          if (spec && missing.length === 0) {
            const found = podProblems(name, await podsOf(kube, spec, signal));
            const blameMs = found[0] ? BLAME_MS.failingPods : BLAME_MS.readyPods;
            // Talos' objects differ from our manifest without any edit.
            const ours = pairs.filter(({ actual }) => !belongsToTalos(actual));
            const edit = findEdit(ours, Date.now() - blameMs);
            if (edit && !found[0]) problems.push(...editProblems(name, known, edit));
            problems.push(...found.map((problem) => edit ? withEdit(problem, edit) : problem));
          }
        } catch {
          // Another check reports an API server that does not answer.
          break;
        }
        if (missing.length === 0) continue;
        const what = missing.map(describeObject).join(", ");
        await apply(missing, target, signal).then(
          () => repairs.set(name, { atMs: clock.monotonic(), what }),
          (error) => {
            // The remedy of that problem is for the manifests of users.
            const detail = problemIn(error)?.detail ?? messageOf(error);
            problems.push({ code: "addon.missing", subject: name, detail });
          },
        );
      }
      for (const [name, { atMs, what }] of repairs) {
        if (clock.monotonic() - atMs < REPORT_MS) problems.push(recreated(name, what));
      }
      return problems;
    },
  };
}

function isWorkload({ apiVersion }: KubernetesObject): boolean {
  return apiVersion === "apps/v1";
}

/** Returns the add-on of a manifest. The Services of CoreDNS have manifests of their own. */
function addonOf(objects: readonly KubernetesObject[]): string | undefined {
  const { metadata } = objects.find(isWorkload) ?? objects[0] ?? {};
  const { name = "" } = (metadata ?? {}) as { readonly name?: string };
  return name.startsWith("kube-dns") ? "coredns" : Object.hasOwn(ADDONS, name) ? name : undefined;
}

/** Returns the objects that the cluster has. All kinds of the add-ons have a regular plural. */
async function findObjects(kube: KubeClient, objects: readonly KubeObject[], signal: AbortSignal) {
  const found = await Promise.all(objects.map(({ apiVersion, kind, metadata }) => {
    const plural = `${kind.toLowerCase().replace(/y$/, "ie")}s`;
    const type = { apiVersion, plural, namespaced: !!metadata.namespace };
    return kube.find(type, metadata, { signal, isWhole: true });
  }));
  return objects.flatMap((wanted, i): ObjectPair[] =>
    found[i] ? [{ wanted, actual: found[i] }] : []
  );
}

/** Returns the objects that the node should recreate. */
async function missingObjects(
  kube: KubeClient,
  objects: readonly KubeObject[],
  found: readonly ObjectPair[],
  signal: AbortSignal,
): Promise<KubeObject[]> {
  const absent = objects.filter((one) => !found.some(({ wanted }) => wanted === one));
  const call = { signal, isWhole: true };
  const isLeft = await Promise.all(absent.map((one) => isLeftToTalos(kube, one, undefined, call)));
  return absent.filter((_, i) => !isLeft[i]);
}

function recreated(name: string, what: string): Problem {
  const { field, off } = ADDONS[name]!;
  const [setting = "", value = ""] = off.split(": ");
  return {
    code: "addon.recreated",
    subject: name,
    detail: `${what} was missing, although the configuration enables ${name}`,
    remedy: advice("addon.disable", { setting, value, field }),
  };
}

/** What fails without an add-on. */
const CONSEQUENCES: Readonly<Record<string, readonly string[]>> = {
  "kube-flannel": ["cluster:node.noPodNetwork", "cluster:pods.noNetwork", "addon.notReady/coredns"],
  "kube-network-policies": ["cluster:pods.policiesNotEnforced"],
  "kube-proxy": ["cluster:pods.noService", "cluster:pods.staleServices"],
  "coredns": ["cluster:pods.noDns"],
};

/** Blames an edit of an add-on for a failure of its work that has no other known cause. */
export function editProblems(
  name: string,
  known: readonly Observation[],
  edit: AddonEdit,
): Problem[] {
  const explains = CONSEQUENCES[name] ?? [];
  const symptom = rootCauses(known.filter(({ code }) => code !== "addon.edited"))
    .find(({ root }) => explains.includes(`cluster:${root.code}`))?.root;
  if (!symptom) return [];
  const detail = `the ${name} pods are ready, but ${symptom.detail}`;
  return [withEdit({ code: "addon.edited", subject: name, detail, explains }, edit)];
}

/** The edit comes first, because a long message of a pod is cut at its end. */
function withEdit(problem: Problem, { description, remedy }: AddonEdit): Problem {
  return { ...problem, detail: `${description}; ${problem.detail}`, remedy };
}

/**
 * Returns why the pods of an add-on do not work. A pod that is only not ready says nothing if
 * another one is: its node may be off.
 */
export function podProblems(name: string, pods: readonly Pod[]): Problem[] {
  const explains = CONSEQUENCES[name] ?? [];
  const failing = pods.filter((pod) => !isOver(pod) && !podReady(pod))
    .map((pod) => ({ pod, ...podFailure(pod) })).filter(isContainerFailure);
  const [first] = failing;
  if (first) {
    const { metadata, spec } = first.pod;
    const more = failing.length > 1 ? `; ${failing.length} of ${pods.length} pods are failing` : "";
    // A kubelet writes the status of its pods, so the arguments come only from other fields.
    const args = { pod: metadata.name, field: ADDONS[name]?.field ?? "" };
    const remedy = advice("addon.describePod", args);
    const detail = `${name} on ${spec?.nodeName}: ${first.reason}${more}`;
    return [{ code: "addon.failing", subject: name, detail, remedy, explains }];
  }
  if (pods.some(podReady)) return [];
  const [node, ...otherNodes] = new Set(pods.map(({ spec }) => spec?.nodeName));
  const isOnOneNode = pods.length > 1 && node !== undefined && otherNodes.length === 0;
  const place = isOnOneNode ? `; all of the pods are on ${node}` : "";
  const detail = pods.length === 0 ? `${name} has no pods` : `no ${name} pod is ready${place}`;
  return [{ code: "addon.notReady", subject: name, detail, explains }];
}

/** A shutdown of the node causes these exit codes. 143 is of a program that SIGTERM has ended. */
const SHUTDOWN_CODES: readonly (number | undefined)[] = [0, 143];

function isContainerFailure({ stage, exit }: PodFailure): boolean {
  if (stage === "exit") return !SHUTDOWN_CODES.includes(exit?.exitCode);
  return stage === "pull" || stage === "creation";
}

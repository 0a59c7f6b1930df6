/** Watches flannel, kube-proxy and CoreDNS while the configuration enables them. */
import type { Clock } from "$lib/clock/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import { podReady } from "$lib/health/mod.ts";
import { KubeClient, kubeObject, TYPES } from "$lib/kube/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import {
  type KubernetesObject,
  Manifest,
  MANIFESTS_APPLIED,
  ManifestStatus,
  type ProblemCheck,
} from "$lib/resources/mod.ts";
import { lastOutput } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { applyToCluster, TARGET_INPUTS, targetOf } from "./manifest_apply.ts";
import { ADDONS, type ContainerStatus, type Pod, podsOf, type WorkloadSpec } from "./workloads.ts";

/** How long the node reports that it has recreated an add-on. */
const REPORT_MS = 3_600_000;
const CALLS_MS = 30_000;

/**
 * Reports add-ons that do not work, and applies the manifest of a deleted one again. It never
 * touches the manifests of users, who may have deleted their objects on purpose.
 */
export function addonCheck(clock: Pick<Clock, "monotonic">): ProblemCheck {
  const recreatedMs = new Map<string, number>();
  return {
    name: "k8s.AddonCheckController",
    inputs: [weak(ManifestStatus, MANIFESTS_APPLIED), weak(Manifest), ...TARGET_INPUTS],
    periodMs: { failing: 20_000, healthy: 60_000 },
    async find(pass, stopped) {
      const applied = (await pass.find(ManifestStatus, MANIFESTS_APPLIED))?.manifestsApplied;
      const target = applied && await targetOf(pass);
      if (!applied || !target) return [];
      const signal = AbortSignal.any([stopped, AbortSignal.timeout(CALLS_MS)]);
      using kube = new KubeClient(target.api);
      const problems: Problem[] = [];
      for (const { metadata: { id }, spec: objects } of await pass.list(Manifest)) {
        const addon = applied.includes(id) ? addonIn(objects) : undefined;
        if (!addon) continue;
        const { name, type, spec } = addon;
        let pods: readonly Pod[] | undefined;
        try {
          const found = await kube.find(type, { namespace: "kube-system", name }, { signal });
          pods = found && await podsOf(kube, spec, signal);
        } catch {
          // Another check reports an API server that does not answer.
          break;
        }
        if (pods) problems.push(...podProblems(name, pods));
        else {
          await applyToCluster(objects.map((one) => kubeObject(one, id)), target, signal).then(
            () => recreatedMs.set(name, clock.monotonic()),
            (error) =>
              problems.push({ code: "addon.missing", subject: name, detail: messageOf(error) }),
          );
        }
        if (clock.monotonic() - (recreatedMs.get(name) ?? -Infinity) < REPORT_MS) {
          problems.push(recreated(name));
        }
      }
      return problems;
    },
  };
}

function addonIn(objects: readonly KubernetesObject[]) {
  const found = objects.find(({ apiVersion }) => apiVersion === "apps/v1");
  const { name = "" } = (found?.metadata ?? {}) as { readonly name?: string };
  if (!found || !ADDONS[name]) return undefined;
  const type = found.kind === "DaemonSet" ? TYPES.daemonSets : TYPES.deployments;
  return { name, type, spec: found.spec as WorkloadSpec };
}

function recreated(name: string): Problem {
  const { field, off } = ADDONS[name]!;
  return {
    code: "addon.recreated",
    subject: name,
    detail: `${name} was deleted, but the configuration enables it`,
    remedy: `to remove it, first set "${off}" in ${field} of each control plane`,
  };
}

/**
 * Returns why the pods of an add-on do not work. A pod that is only not ready says nothing if
 * another one is: its node may be off.
 */
export function podProblems(name: string, pods: readonly Pod[]): Problem[] {
  const explains = name === "kube-flannel"
    ? ["cluster:node.noPodNetwork", "addon.notReady/coredns"]
    : [];
  const failing = pods.filter((pod) => !pod.metadata.deletionTimestamp && !podReady(pod))
    .flatMap((pod) => {
      const reason = failureOf(pod);
      return reason ? [{ pod, reason }] : [];
    });
  const [first] = failing;
  if (first) {
    const { metadata, spec } = first.pod;
    const more = failing.length > 1 ? `; ${failing.length} of its ${pods.length} pods fail` : "";
    return [{
      code: "addon.failing",
      subject: name,
      detail: `${name} on ${spec?.nodeName} ${first.reason}${more}`,
      remedy: `see "kubectl -n kube-system describe pod ${metadata.name}", and check ${
        ADDONS[name]?.field
      }`,
      explains,
    }];
  }
  if (pods.some(podReady)) return [];
  const detail = pods.length === 0 ? `${name} has no pods` : `no pod of ${name} is ready`;
  return [{ code: "addon.notReady", subject: name, detail }];
}

function failureOf({ status }: Pod): string | undefined {
  const containers: readonly ContainerStatus[] = [
    ...status?.initContainerStatuses ?? [],
    ...status?.containerStatuses ?? [],
  ];
  for (const { state, lastState } of containers) {
    if (state?.waiting?.reason?.includes("Image")) return `gets no image: ${state.waiting.message}`;
    const exit = state?.terminated ?? lastState?.terminated;
    if (!exit?.exitCode || state?.running) continue;
    return `exits with code ${exit.exitCode}${
      lastOutput(exit.message?.trimEnd().split("\n").at(-1) ?? "")
    }`;
  }
  return undefined;
}

/** Rules for the user's static pods. The kubelet would only log these faults. */
import { isStaticPodFile } from "$lib/role/paths.ts";
import type { Rule } from "../finding.ts";

/** Matches a valid pod name that is short enough for a file name, together with its namespace. */
const NAME = /^[a-z0-9]([-a-z0-9.]{0,148}[a-z0-9])?$/;
const NAMESPACE = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/;
const CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/** The parts of a pod that the rule reads, as the user may have written them. */
interface Pod {
  readonly apiVersion?: unknown;
  readonly kind?: unknown;
  readonly metadata?: { readonly name?: unknown; readonly namespace?: unknown } | null;
  readonly spec?: { readonly containers?: unknown } | null;
}

/** Returns why the kubelet cannot run a pod. Adds its name to `taken`. */
function podFault(pod: Pod, taken: Set<string>): string | undefined {
  const { apiVersion = "v1", kind = "Pod", metadata, spec } = pod;
  const name = metadata?.name;
  const namespace = metadata?.namespace || "default";
  if (apiVersion !== "v1" || kind !== "Pod") {
    return "expected kind Pod and apiVersion v1; put other objects in cluster.inlineManifests";
  }
  if (typeof name !== "string" || !NAME.test(name)) {
    return "metadata.name must be a lowercase DNS name of at most 150 characters";
  }
  if (typeof namespace !== "string" || !NAMESPACE.test(namespace)) {
    return "metadata.namespace must be a lowercase DNS label";
  }
  const id = `${namespace}/${name}`;
  if (taken.has(id)) return `the node already has a pod named ${id}; choose a different name`;
  taken.add(id);
  return Array.isArray(spec?.containers) && spec.containers.length > 0
    ? undefined
    : "spec.containers must list at least one container";
}

/** Each entry of `machine.pods` is a pod with its own name, and the kubelet reads their files. */
export const staticPods: Rule = {
  level: "error",
  requirements: {
    "machine.pods": "Each pod needs at least one container and a unique name. Cannot be combined " +
      "with the kubelet's `pod-manifest-path` flag.",
  },
  *check({ machine: { pods = [], files = [], kubelet } }) {
    const taken = new Set(CONTROL_PLANE.map((name) => `kube-system/${name}`));
    for (const [i, pod] of pods.entries()) {
      const fault = podFault(JSON.parse(pod), taken);
      if (fault) yield { path: ["machine", "pods", i], message: `invalid static pod: ${fault}` };
    }
    const hasPods = pods.length > 0 ||
      files.some(({ op, path }) => op === "create" && isStaticPodFile(path));
    if (hasPods && kubelet?.extraArgs?.["pod-manifest-path"] !== undefined) {
      yield {
        path: ["machine", "kubelet", "extraArgs", "pod-manifest-path"],
        message: "pod-manifest-path makes the kubelet ignore the static pods in this " +
          "configuration; remove the flag",
      };
    }
  },
};

/** The Pod Security level of namespaces in the manifests of the user. */
import type { KubeObject } from "$lib/kube/mod.ts";

const ENFORCE = "pod-security.kubernetes.io/enforce";

/** Capabilities that the level `baseline` allows. */
const CAPABILITIES: ReadonlySet<string> = new Set([
  ...["AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD"],
  ...["NET_BIND_SERVICE", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"],
]);

/** The parts of a pod that the level `baseline` restricts. */
interface PodSpec {
  readonly hostNetwork?: boolean;
  readonly hostPID?: boolean;
  readonly hostIPC?: boolean;
  readonly volumes?: readonly { readonly hostPath?: unknown }[];
  readonly containers?: readonly Container[];
  readonly initContainers?: readonly Container[];
}

interface Container {
  readonly ports?: readonly { readonly hostPort?: number }[];
  readonly securityContext?: {
    readonly privileged?: boolean;
    readonly capabilities?: { readonly add?: readonly string[] };
  };
}

/**
 * Sets the level `privileged` for namespaces whose pods the API server would refuse otherwise.
 * Manifests from before Kubernetes 1.25 do not set a level. Keeps a level that the manifest sets.
 */
export function allowHostAccess(objects: readonly KubeObject[]): KubeObject[] {
  const workloads = objects.filter((object) => usesHost(podSpecOf(object)));
  const used = new Set(workloads.map(({ metadata }) => metadata.namespace));
  return objects.map((object) => {
    const { kind, metadata } = object;
    if (kind !== "Namespace" || !used.has(metadata.name)) return object;
    const labels = { [ENFORCE]: "privileged", ...metadata.labels };
    return { ...object, metadata: { ...metadata, labels } };
  });
}

/** Returns the spec of the pods that a workload creates. Undefined for other objects. */
function podSpecOf({ kind, spec }: KubeObject): PodSpec | undefined {
  const { template, jobTemplate } = (spec ?? {}) as {
    readonly template?: { readonly spec?: PodSpec };
    readonly jobTemplate?: { readonly spec?: { readonly template?: { readonly spec?: PodSpec } } };
  };
  return kind === "Pod" ? spec as PodSpec : (jobTemplate?.spec?.template ?? template)?.spec;
}

function usesHost(pod: PodSpec | undefined): boolean {
  if (!pod) return false;
  const containers = [...listOf(pod.containers), ...listOf(pod.initContainers)];
  return Boolean(pod.hostNetwork || pod.hostPID || pod.hostIPC) ||
    listOf(pod.volumes).some(({ hostPath }) => hostPath !== undefined) ||
    containers.some(violatesBaseline);
}

function violatesBaseline({ ports, securityContext }: Container): boolean {
  const added = listOf(securityContext?.capabilities?.add);
  return Boolean(securityContext?.privileged) ||
    added.some((name) => !CAPABILITIES.has(name)) ||
    listOf(ports).some(({ hostPort }) => Boolean(hostPort));
}

/**
 * Returns an empty list if the manifest has another type here. The API server reports that error.
 */
function listOf<T>(value: readonly T[] | undefined): readonly T[] {
  return Array.isArray(value) ? value.filter((item) => item !== null) : [];
}

/** Probes of the control plane: admission, the controllers and the scheduler. */
import { pollUntil } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import {
  type Condition,
  KubeError,
  type Pod,
  PROBE_NAME,
  PROBE_NAMESPACE,
  TYPES,
} from "$lib/kube/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import { failure, type ProbeContext, type ProbeResult, quotingError } from "./context.ts";
import { pauseImage, pauseSpec } from "./pod.ts";
import { ProbeObjects } from "./objects.ts";
import { idleProgram } from "./idle_programs.ts";

const ADMISSION_REMEDY = advice("apiserver.checkAdmission");

/**
 * Returns the probe result for an object that the API server has refused to create. The result is
 * undefined if a policy or a quota may have refused the object on purpose.
 */
export function refusalResult(message: string, isTrial: boolean, kind = "pod"): ProbeResult {
  const detail = `a new ${kind} was rejected: ${message}`;
  if (/failed calling webhook/.test(message)) return failure("pods.notAdmitted", detail);
  if (!isTrial || /\bquota\b/.test(message)) return undefined;
  return failure("pods.notAdmitted", detail, ADMISSION_REMEDY).map(quotingError);
}

/** Creates a pod in a dry run, in the namespace that webhooks are least likely to exempt. */
export async function admissionProbe(
  { machine, config, kube, isTrial, signal }: ProbeContext,
): Promise<ProbeResult> {
  if (!isControlPlane(config)) return undefined;
  const spec = pauseSpec(await pauseImage(machine.containers.pods, signal));
  const pod = {
    metadata: { generateName: `${PROBE_NAME}-` },
    spec: { ...spec, automountServiceAccountToken: true },
  };
  try {
    const admitted = await kube.create<{ spec: { volumes?: unknown } }>(
      TYPES.pods,
      { namespace: "default" },
      pod,
      { signal, dryRun: true },
    );
    if (admitted.spec.volumes || !isTrial) return [];
    return failure(
      "pods.notAdmitted",
      "new pods do not get a service account token",
      ADMISSION_REMEDY,
    );
  } catch (error) {
    if (!(error instanceof KubeError)) throw error;
    return refusalResult(error.detail, isTrial);
  }
}

/** Time limit for the controllers and the scheduler, which normally need milliseconds. */
const SCHEDULING_MS = 10_000;
const CONTROLLER_POLLS = {
  pauseMs: (polls: number) => Math.min(50 * polls, 1_000),
  limitMs: SCHEDULING_MS,
};

interface Deployment {
  readonly status?: { readonly conditions?: readonly Condition[] };
}

/** Creates a Deployment for this node, and deletes it as soon as its pod is scheduled. */
export async function schedulingProbe(context: ProbeContext): Promise<ProbeResult> {
  const { machine, config, kube, node, isTrial, signal } = context;
  if (!isControlPlane(config)) return undefined;
  await using objects = new ProbeObjects(context, [
    TYPES.deployments,
    TYPES.replicaSets,
    TYPES.pods,
  ]);
  const { labels, place, select } = objects;
  const matchFields = [{ key: "metadata.name", operator: "In", values: [node.metadata.name] }];
  const spec = {
    ...pauseSpec(await pauseImage(machine.containers.pods, signal)),
    affinity: {
      nodeAffinity: {
        requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [{ matchFields }] },
      },
    },
  };
  const deployment = {
    metadata: { ...place, labels },
    spec: { selector: { matchLabels: labels }, template: { metadata: { labels }, spec } },
  };
  let pod: Pod | undefined;
  let refusal: string | undefined;
  const decision = () => pod?.status?.conditions?.find(({ type }) => type === "PodScheduled");
  try {
    await kube.create(TYPES.deployments, { namespace: PROBE_NAMESPACE }, deployment, { signal });
    await pollUntil(async () => {
      [pod] = (await kube.list<Pod>(TYPES.pods, select, { signal })).items;
      if (pod) return decision() !== undefined;
      const { status } = await kube.find<Deployment>(TYPES.deployments, place, { signal }) ?? {};
      refusal = status?.conditions?.find(({ type }) => type === "ReplicaFailure")?.message;
      return refusal !== undefined;
    }, { ...CONTROLLER_POLLS, signal });
  } catch (error) {
    if (!(error instanceof KubeError) || error.status === 503) throw error;
    refusal = error.detail;
  }
  if (refusal !== undefined) return refusalResult(refusal, isTrial);
  const limit = `within ${SCHEDULING_MS / 1_000} s`;
  if (!pod) {
    return await idleProgram(
      context,
      "pods.notCreated",
      `no pod was created for a new Deployment ${limit}`,
    );
  }
  const { status, message = "" } = decision() ?? {};
  if (!status) {
    return await idleProgram(
      context,
      "pods.notScheduled",
      `no scheduler picked up a new pod ${limit}`,
    );
  }
  // The scheduler works. It may have a good reason to leave the pod pending, so only a trial
  // reports that.
  if (status === "True" || !isTrial) return [];
  return failure("pods.notScheduled", `a new pod cannot be scheduled: ${message}`);
}

/**
 * Checks that a new Service gets an EndpointSlice. The Service selects no pod and has no cluster
 * IP, so the check does not depend on kube-proxy.
 */
export async function endpointsProbe(context: ProbeContext): Promise<ProbeResult> {
  const { config, kube, signal } = context;
  if (!isControlPlane(config)) return undefined;
  await using objects = new ProbeObjects(context, [TYPES.services, TYPES.endpointSlices]);
  const { labels, place, select } = objects;
  const service = { metadata: { ...place, labels }, spec: { clusterIP: "None", selector: labels } };
  try {
    await kube.create(TYPES.services, { namespace: PROBE_NAMESPACE }, service, { signal });
  } catch (error) {
    if (!(error instanceof KubeError) || error.status === 503) throw error;
    return undefined;
  }
  const hasSlice = async () =>
    (await kube.list(TYPES.endpointSlices, select, { signal })).items.length > 0;
  if (await pollUntil(hasSlice, { ...CONTROLLER_POLLS, signal })) return [];
  const detail = `no EndpointSlice was created for a new Service within ${SCHEDULING_MS / 1_000} s`;
  return await idleProgram(context, "pods.noEndpoints", detail);
}

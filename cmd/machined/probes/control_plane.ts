/** Probes of the control plane: admission, controllers, the scheduler, and access to kubelets. */
import { pollUntil } from "$lib/clock/mod.ts";
import { hostAndPort } from "$lib/codec/ip.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { nodeAddress } from "$lib/health/mod.ts";
import { HttpError, SecureHttp } from "$lib/http/mod.ts";
import {
  type Condition,
  condition,
  KubeError,
  type KubeNode,
  type Pod,
  PROBE_NAME,
  PROBE_NAMESPACE,
  TYPES,
} from "$lib/kube/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { kubeletTarget } from "../etcd/access.ts";
import { failure, type ProbeContext, type ProbeResult, quotingError } from "./context.ts";
import { isOn } from "./peers.ts";
import { pauseImage, pauseSpec } from "./pod.ts";
import { ProbeObjects } from "./objects.ts";
import { connects } from "./packets.ts";
import { idleProgram } from "./idle_programs.ts";

const KUBELET_MS = 5_000;
/** Maximum number of Nodes whose kubelet a control plane checks. */
const MAX_KUBELETS = 50;
/** Matches the errors of the API server for a kubelet that hangs, or that ends during a request. */
const BROKEN_OFF = /connection reset|handshake timeout|\bEOF\b/;

export async function kubeletProbe(context: ProbeContext): Promise<ProbeResult> {
  const { config, kube, node, isTrial, signal } = context;
  if (!isControlPlane(config)) return isTrial ? await ownKubelet(context) : undefined;
  const { items } = await kube.list<KubeNode>(TYPES.nodes, { limit: `${MAX_KUBELETS}` }, {
    signal,
  });
  const nodes = [node, ...items.filter(({ metadata }) => metadata.name !== node.metadata.name)];
  const found = await Promise.all(nodes.map(async (one): Promise<Problem[]> => {
    const { name } = one.metadata;
    // A Node without an address belongs to a virtual kubelet, which has no machine to check.
    const address = nodeAddress(one);
    if (!condition(one.status?.conditions, "Ready") || !address) return [];
    try {
      const place = { name, subresource: "proxy/healthz" };
      await kube.text(TYPES.nodes, place, { signal, timeoutMs: KUBELET_MS });
      return [];
    } catch (error) {
      // The kubelet is not to blame if the API server is down or the machine is off. Other checks
      // report those cases.
      await kube.ready({ signal, timeoutMs: KUBELET_MS });
      if (one !== node && !await isOn(address, signal)) return [];
      const port = one.status?.daemonEndpoints?.kubeletEndpoint?.Port ?? 0;
      const isOpen = await connects({ signal }, address, port);
      const isRefused = error instanceof KubeError && !BROKEN_OFF.test(error.message);
      // A kubelet that is down or hangs on another node must not undo a change of this one.
      if (isTrial && one !== node && !(isOpen && isRefused)) return [];
      // The kubelet accepts connections but has not answered. Either it is only slow, or it hangs,
      // which its own node reports.
      if (!isTrial && isOpen && !isRefused) return [];
      const reason = error instanceof KubeError ? error.message : "no answer in 5 s";
      const problem = unreachable(name, reason);
      return [
        isOpen ? { ...problem, remedy: advice("kubelet.checkConfig", { node: name }) } : problem,
      ];
    }
  }));
  return found.flat();
}

function unreachable(name: string, reason: string): Problem {
  const short = reason.replace(/^Cannot \S+ \S+ /, "")
    .replace(/error sending request for url \((\S+)\): client error \(\w+\)/, "$1");
  const detail = `the kubelet of ${name} cannot be used: ${short}`;
  return { code: "kubelet.unreachable", subject: name, detail };
}

/**
 * Checks the kubelet of a worker. A worker may not use the API server as a proxy, so it calls its
 * kubelet directly, at the address that the API server would use.
 */
async function ownKubelet({ node, signal }: ProbeContext): Promise<ProbeResult> {
  const target = await kubeletTarget();
  const address = nodeAddress(node);
  const port = node.status?.daemonEndpoints?.kubeletEndpoint?.Port;
  if (!target || !address || !port) return undefined;
  const url = `https://${hostAndPort(address, port)}`;
  using kubelet = new SecureHttp({ ...target, url }, KUBELET_MS);
  try {
    await kubelet.text("GET", "/healthz", { signal });
    return [];
  } catch (error) {
    // Status 403 proves that the kubelet has accepted the client certificate and has asked the API
    // server for the client's rights.
    if (error instanceof HttpError && error.status === 403) return [];
    return [unreachable(node.metadata.name, messageOf(error))];
  }
}

const ADMISSION_REMEDY = advice("apiserver.checkAdmission");

/**
 * Returns the probe result for an object that the API server has refused to create. The result is
 * undefined if a policy or a quota may have refused the object on purpose.
 */
export function refusalResult(message: string, isTrial: boolean, kind = "pod"): ProbeResult {
  const detail = `a new ${kind} is refused: ${message.replace(/^Cannot create in \S+ /, "")}`;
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
    return failure("pods.notAdmitted", "a new pod gets no service account token", ADMISSION_REMEDY);
  } catch (error) {
    if (!(error instanceof KubeError)) throw error;
    return refusalResult(error.message, isTrial);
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
    refusal = error.message;
  }
  if (refusal !== undefined) return refusalResult(refusal, isTrial);
  const limit = `within ${SCHEDULING_MS / 1_000} s`;
  if (!pod) {
    return await idleProgram(context, "pods.notCreated", `a new Deployment gets no pod ${limit}`);
  }
  const { status, message = "" } = decision() ?? {};
  if (!status) {
    return await idleProgram(
      context,
      "pods.notScheduled",
      `no scheduler looks at a new pod ${limit}`,
    );
  }
  // The scheduler works. It may have a good reason to leave the pod pending, so only a trial
  // reports that.
  if (status === "True" || !isTrial) return [];
  return failure("pods.notScheduled", `a new pod gets no node: ${message}`);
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
  const detail = `a new Service gets no EndpointSlice within ${SCHEDULING_MS / 1_000} s`;
  return await idleProgram(context, "pods.noEndpoints", detail);
}

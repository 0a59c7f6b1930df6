/** Finds NetworkPolicies that nothing enforces. */
import { hasFlannel, hasNetworkPolicies, isControlPlane } from "$lib/config/mod.ts";
import { eachObject, type MaybeTruncated, NAME_FIELDS, TYPES } from "$lib/kube/mod.ts";
import { failure, type ProbeContext, type ProbeResult, READ_MS } from "./context.ts";
import { hasPlainFlannel } from "./peers.ts";

/**
 * With more DaemonSets than this, the probe has no result instead of timing out. Each one in the
 * host's network takes a request.
 */
const MAX_DAEMON_SETS = { all: 500, onHost: 30 } as const;

interface Named {
  readonly metadata: { readonly namespace: string; readonly name: string };
}

interface DaemonSet extends Named, MaybeTruncated {
  readonly spec: {
    readonly template: {
      readonly spec: { readonly hostNetwork?: boolean; readonly serviceAccountName?: string };
    };
  };
}

const DAEMON_SET_FIELDS = {
  metadata: NAME_FIELDS,
  spec: { template: { spec: { hostNetwork: true, serviceAccountName: true } } },
} as const;

/** Reads only one policy, because a tenant can create any number of them. */
export async function ignoredPoliciesProbe(
  context: ProbeContext,
  runsFlannel: () => Promise<boolean> = hasPlainFlannel,
): Promise<ProbeResult> {
  const { config, kube, signal } = context;
  if (!isControlPlane(config) || !hasFlannel(config) || hasNetworkPolicies(config)) return;
  if (!await runsFlannel()) return undefined;
  const call = { signal, timeoutMs: READ_MS, fields: { metadata: NAME_FIELDS } };
  const { items: [policy] } = await kube.list<Named>(TYPES.networkPolicies, { limit: "1" }, call);
  if (!policy) return [];
  if (await mayHaveOtherEnforcer(context)) return undefined;
  const { namespace, name } = policy.metadata;
  const detail = `flannel allows all traffic, regardless of policies such as ${namespace}/${name}`;
  return failure("pods.policiesIgnored", detail);
}

/**
 * Returns whether the user may run a policy engine next to flannel, such as Calico or kube-router.
 * An engine has a DaemonSet in the host's network that is allowed to watch policies.
 */
async function mayHaveOtherEnforcer(context: ProbeContext): Promise<boolean> {
  const call = { signal: context.signal, timeoutMs: READ_MS, fields: DAEMON_SET_FIELDS };
  const seen = { all: 0, onHost: 0 };
  for await (const one of eachObject<DaemonSet>(context.kube, TYPES.daemonSets, {}, call)) {
    seen.all++;
    if (one.isTruncated || seen.all > MAX_DAEMON_SETS.all) return true;
    const { hostNetwork, serviceAccountName = "default" } = one.spec.template.spec;
    if (!hostNetwork) continue;
    seen.onHost++;
    if (seen.onHost > MAX_DAEMON_SETS.onHost) return true;
    if (await mayWatchPolicies(context, one.metadata.namespace, serviceAccountName)) return true;
  }
  return false;
}

async function mayWatchPolicies(
  { kube, signal }: ProbeContext,
  namespace: string,
  account: string,
): Promise<boolean> {
  const spec = {
    user: `system:serviceaccount:${namespace}:${account}`,
    groups: ["system:serviceaccounts", `system:serviceaccounts:${namespace}`],
    resourceAttributes: { verb: "watch", group: "networking.k8s.io", resource: "networkpolicies" },
  };
  const call = { signal, timeoutMs: READ_MS };
  const { status } = await kube
    .create<{ status: { allowed: boolean } }>(TYPES.accessReviews, {}, { spec }, call);
  return status.allowed;
}

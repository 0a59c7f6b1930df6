import assert from "node:assert/strict";
import { type ResourceType, TYPES } from "$lib/kube/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import type { ProbeContext } from "./context.ts";
import { ignoredPoliciesProbe } from "./ignored_policies.ts";
import { ALL_PROBES, PROBES_OF_WHY } from "./table.ts";

interface Cluster {
  readonly type?: string;
  readonly cni?: object;
  readonly runsFlannel?: boolean;
  readonly policies?: readonly object[];
  readonly daemonSets?: readonly object[];
}

const DENY = { metadata: { namespace: "shop", name: "deny" } };

function daemonSet(name: string, hostNetwork = true): object {
  const template = { spec: { hostNetwork, serviceAccountName: name } };
  return { metadata: { namespace: "net", name }, spec: { template } };
}

/** Runs the probe in a cluster where only the account `engine` may watch policies. */
function probe(cluster: Cluster) {
  const { type = "controlplane", cni, runsFlannel = true, policies = [DENY] } = cluster;
  const kube = {
    async list(listed: ResourceType, { limit }: { limit?: string }) {
      if (listed === TYPES.daemonSets) return { items: cluster.daemonSets ?? [], metadata: {} };
      assert.equal(limit, "1");
      return { items: policies, metadata: { continue: "more" } };
    },
    create: async (_type: unknown, _place: unknown, { spec }: { spec: { user: string } }) => (
      { status: { allowed: spec.user === "system:serviceaccount:net:engine" } }
    ),
  };
  const config = { machine: { type }, cluster: { network: { cni } } };
  const context = { config, kube, signal: new AbortController().signal };
  return ignoredPoliciesProbe(context as unknown as ProbeContext, async () => runsFlannel);
}

Deno.test("ignoredPoliciesProbe() names a policy when nothing can enforce it", async () => {
  const daemonSets = [daemonSet("kube-proxy"), daemonSet("engine", false)];
  const [problem] = await probe({ daemonSets }) ?? [];
  assert.equal(problem?.code, "pods.policiesIgnored");
  assert.match(problem.detail, /shop\/deny/);
  assert.deepEqual(await probe({ policies: [] }), []);
});

Deno.test("ignoredPoliciesProbe() has no result when something may enforce policies", async () => {
  const clusters: Cluster[] = [
    { cni: { name: "flannel", flannel: { kubeNetworkPoliciesEnabled: true } } },
    { cni: { name: "none" } },
    { cni: { name: "custom" } },
    { type: "worker" },
    { runsFlannel: false },
    { daemonSets: [daemonSet("kube-proxy"), daemonSet("engine")] },
    { daemonSets: Array.from({ length: 31 }, (_, index) => daemonSet(`agent-${index}`)) },
  ];
  for (const one of clusters) assert.equal(await probe(one), undefined, JSON.stringify(one));
});

Deno.test("ignored policies are reported by why, and never decide a trial or a rollout", () => {
  assert.ok(PROBES_OF_WHY.includes("ignoredPolicies"));
  assert.ok(!ALL_PROBES.map(String).includes("ignoredPolicies"));
  const { isMinor, failsTrial } = problemType("pods.policiesIgnored");
  assert.deepEqual({ isMinor, failsTrial }, { isMinor: true, failsTrial: false });
});

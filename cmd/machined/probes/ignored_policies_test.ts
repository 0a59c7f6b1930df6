import assert from "node:assert/strict";
import { KubeClient } from "$lib/kube/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import type { ProbeContext, ProbeResult } from "./context.ts";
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
const OF_TENANT = { ...DENY, spec: { template: { spec: { containers: [{ name: "web" }] } } } };

function daemonSet(name: string, hostNetwork = true): object {
  const template = { spec: { hostNetwork, serviceAccountName: name } };
  return { metadata: { namespace: "net", name }, spec: { template } };
}

/** Responds like the API server of a cluster where only the account `engine` may watch policies. */
async function respond(request: Request, { policies = [DENY], daemonSets = [] }: Cluster) {
  const { pathname, searchParams } = new URL(request.url);
  if (pathname.endsWith("/daemonsets")) return { items: daemonSets, metadata: {} };
  if (pathname.endsWith("/networkpolicies")) {
    assert.equal(searchParams.get("limit"), "1");
    return { items: policies, metadata: { continue: "more" } };
  }
  const { spec } = await request.json();
  return { status: { allowed: spec.user === "system:serviceaccount:net:engine" } };
}

async function probe(cluster: Cluster): Promise<ProbeResult> {
  const { type = "controlplane", cni, runsFlannel = true } = cluster;
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    async (request) => Response.json(await respond(request, cluster)),
  );
  using kube = new KubeClient({ url: `http://127.0.0.1:${server.addr.port}` });
  const config = { machine: { type }, cluster: { network: { cni } } };
  const context = { config, kube, signal: new AbortController().signal };
  return await ignoredPoliciesProbe(context as unknown as ProbeContext, async () => runsFlannel);
}

Deno.test("ignoredPoliciesProbe() names a policy when nothing can enforce it", async () => {
  const daemonSets = [daemonSet("kube-proxy"), daemonSet("engine", false), OF_TENANT];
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
    { daemonSets: Array(501).fill(OF_TENANT) },
  ];
  for (const one of clusters) assert.equal(await probe(one), undefined, JSON.stringify(one));
});

Deno.test("ignored policies are reported by why, and never decide a trial or a rollout", () => {
  assert.ok(PROBES_OF_WHY.includes("ignoredPolicies"));
  assert.ok(!ALL_PROBES.map(String).includes("ignoredPolicies"));
  const { isMinor, failsTrial } = problemType("pods.policiesIgnored");
  assert.deepEqual({ isMinor, failsTrial }, { isMinor: true, failsTrial: false });
});

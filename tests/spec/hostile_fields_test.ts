/** Gives hostile values to each field that we read from the objects of tenants and workers. */
// @size ci
import assert from "node:assert/strict";
import { cpuUsage } from "node:process";
import { create, toBinary } from "@bufbuild/protobuf";
import { kubeReader } from "$lib/health/mod.ts";
import {
  condition,
  KubeClient,
  type KubeNode,
  type KubeObject,
  listNodeSummaries,
  membersOf,
  type Metadata,
  nodeAddress,
  type Pod,
  type ResourceType,
  TYPES,
} from "$lib/kube/mod.ts";
import { predictPlacement, readPorts, readWorkloads } from "$lib/workloads/mod.ts";
import {
  NodeEditSchema,
  WorkloadsRequest_Changes as Changes,
  WorkloadsSchema,
} from "$proto/cluster/cluster_pb.ts";
import { addressesOf } from "../../cmd/machined/kubernetes/approval/rules.ts";
import { readStaticPods } from "../../cmd/machined/kubernetes/kubelet/pods.ts";
import { podProblems } from "../../cmd/machined/kubernetes/manifests/addons.ts";
import { workloadFault } from "../../cmd/machined/kubernetes/manifests/workloads.ts";
import { drain } from "../../cmd/machined/kubernetes/node/drain.ts";
import { claimedNames } from "../../cmd/machined/kubernetes/node/member_names.ts";
import { grantTaints } from "../../cmd/machined/kubernetes/node/taint_requests.ts";
import type { ProbeContext } from "../../cmd/machined/probes/context.ts";
import { stuckNamespaces } from "../../cmd/machined/probes/namespaces.ts";
import { readProbedPods } from "../../cmd/machined/probes/node_pods.ts";
import { withNodeAddresses } from "../../cmd/machined/probes/peers.ts";
import { roomProbe } from "../../cmd/machined/probes/runtime.ts";
import { hasPolicy, remotePods } from "../../cmd/machined/probes/targets.ts";
import { lostPods, podBaseline } from "../../cmd/machined/trial/user_pods.ts";
import { SAMPLES, variantsOf } from "./hostile_fields.ts";

const { signal } = new AbortController();
type Plural = keyof typeof SAMPLES;
type Reader = (kube: KubeClient) => Promise<unknown>;

/** The code of the process `workloads`. Its answer has to keep the workload of another tenant. */
const workloads: Reader = async (kube) => {
  const ofRollout = { restarts: true, admission: true };
  const ofWhy = { allKinds: true, changes: Changes.ALWAYS };
  for (const request of [ofRollout, ofWhy]) {
    const list = await readWorkloads(kube, { ...request, reasons: true, withExempt: true }, {
      signal,
    });
    assert.ok(list.workloads.some(({ namespace }) => namespace === "shop"));
    assert.ok(toBinary(WorkloadsSchema, create(WorkloadsSchema, list)).length < 100_000);
  }
  const edit = create(NodeEditSchema, { node: "w1", labels: ["zone"], taints: ["a=:NoExecute"] });
  await predictPlacement(kube, [edit], { signal });
  await readPorts(kube, { signal });
};

async function probeContext(kube: KubeClient): Promise<ProbeContext> {
  const [node] = (await kube.list<KubeNode>(TYPES.nodes)).items;
  const pods = async () => (await readProbedPods(kube, "w1", true, signal)).pods;
  return { kube, node, pods, signal, isTrial: true } as unknown as ProbeContext;
}

/** What PID 1 does with the pods of its node, and with those of the add-ons. */
const ownPods: Reader = async (kube) => {
  await drain(kube, "w1", { evicts: false, toleranceMs: 0, log() {}, signal });
  const pods = (await kube.list<Pod>(TYPES.pods)).items;
  const now = { pods, running: new Set<string>(), resources: [], nowMs: Date.now() };
  const required = { uid: SAMPLES.pods.metadata.uid, generation: 1, restarts: 0 };
  lostPods({ ...podBaseline(now), pods: [required] }, now);
  await roomProbe(await probeContext(kube));
  podProblems("kube-proxy", pods);
  workloadFault({ wanted: { name: "web", image: "web", args: ["a"] }, pods }, 0);
};

const nodes: Reader = async (kube) => {
  const listed = await kubeReader(kube).nodes();
  membersOf(listed);
  withNodeAddresses([{ address: "10.244.1.0", host: "10.0.0.1" }], listed);
  for (const node of listed) {
    nodeAddress(node);
    condition(node.status?.conditions, "Ready");
    claimedNames(node as KubeObject);
  }
  for (const node of await listNodeSummaries(kube, { signal })) addressesOf(node);
  await grantTaints(kube, signal);
};

const READERS: Readonly<Record<Plural, readonly Reader[]>> = {
  pods: [workloads, ownPods],
  deployments: [workloads],
  events: [workloads],
  endpointslices: [workloads],
  jobs: [workloads],
  persistentvolumeclaims: [workloads],
  services: [workloads, async (kube) => await remotePods(await probeContext(kube))],
  networkpolicies: [async (kube) => await hasPolicy(await probeContext(kube), SAMPLES.services)],
  namespaces: [async (kube) => await stuckNamespaces(await probeContext(kube))],
  nodes: [workloads, nodes],
};

const OF_SHOP = {
  ...SAMPLES.deployments,
  metadata: { name: "web", namespace: "shop" },
  status: { readyReplicas: 2 },
};

/** Serves the samples, with `json` in place of one of them. It accepts all changes. */
function answer({ method, url }: Request, hostile: Plural, json: string): Response {
  const { pathname, searchParams } = new URL(url);
  const plural = pathname.split("/").at(-1)!;
  const isExemption = plural === "namespaces" && searchParams.has("labelSelector");
  const sample = isExemption ? undefined : SAMPLES[plural as Plural];
  const item = sample && (plural === hostile ? json : JSON.stringify(sample));
  if (searchParams.has("watch")) return new Response(`{"type":"ADDED","object":${item}}\n`);
  const items = [item ?? [], plural === "deployments" ? JSON.stringify(OF_SHOP) : []].flat();
  return new Response(method === "GET" ? `{"metadata":{},"items":[${items}]}` : "{}");
}

/** Reads each list only once, because parsing takes most of the time of this test. */
class RememberingClient extends KubeClient {
  readonly lists = new Map<string, unknown>();

  override list<T>(type: ResourceType, select: { readonly labelSelector?: string } = {}) {
    const key = type === TYPES.namespaces && select.labelSelector ? "exempt" : type.plural;
    if (!this.lists.has(key)) this.lists.set(key, super.list<T>(type, select));
    return this.lists.get(key) as ReturnType<typeof KubeClient.prototype.list<T>>;
  }

  override listMetadata(type: ResourceType) {
    return this.list<{ metadata: Metadata }>(type);
  }
}

/**
 * Returns the longest CPU time in milliseconds for which no timer could run during `work`. Unlike
 * the time of the clock, it does not depend on the load of the host.
 */
async function longestStallMs(work: () => Promise<void>): Promise<number> {
  let last = cpuUsage();
  let longestMs = 0;
  const tick = () => {
    const { user, system } = cpuUsage(last);
    longestMs = Math.max(longestMs, (user + system) / 1_000);
    last = cpuUsage();
  };
  const timer = setInterval(tick, 10);
  await work().finally(() => clearInterval(timer));
  tick();
  return longestMs;
}

for (const [plural, readers] of Object.entries(READERS) as [Plural, readonly Reader[]][]) {
  Deno.test(`no field of ${plural} fails a reader, or blocks the event loop for a second`, async () => {
    let json = "";
    const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
    await using server = Deno.serve(options, (request) => answer(request, plural, json));
    using kube = new RememberingClient({ url: `http://127.0.0.1:${server.addr.port}` });
    for (const { title, object } of variantsOf(SAMPLES[plural])) {
      json = JSON.stringify(object);
      kube.lists.delete(plural);
      const stallMs = await longestStallMs(async () => {
        for (const reader of readers) {
          await reader(kube).catch((cause) => assert.fail(`${title}: ${cause.stack}`.slice(-999)));
        }
      });
      assert.ok(stallMs < 1_000, `${title}: ${stallMs} ms`);
    }
  });
}

Deno.test("the static pods are found beside 40 MB of a tenant's pods in the kubelet's list", async () => {
  const metadata = { name: "etcd", annotations: { "kubernetes.io/config.source": "file" } };
  const large = { ...SAMPLES.pods, spec: { value: "[".repeat(8e6) } };
  const response = Response.json({ items: [...Array(5).fill(large), { metadata }] });
  assert.deepEqual(await readStaticPods(response), [{ metadata }]);
});

/** Runs one group of readers against an API server, and prints its result and its peak memory. */
import { KubeClient } from "$lib/kube/mod.ts";
import { conditionFault } from "$lib/rollout/mod.ts";
import { predictPlacement, readPorts, readWorkloads, workloadId } from "$lib/workloads/mod.ts";
import { WorkloadsRequest_Changes as Changes } from "$proto/cluster/cluster_pb.ts";
import { readStaticPods } from "../../cmd/machined/kubernetes/kubelet/pods.ts";
import { drain } from "../../cmd/machined/kubernetes/node/drain.ts";
import type { ProbeContext } from "../../cmd/machined/probes/context.ts";
import { readProbedPods } from "../../cmd/machined/probes/node_pods.ts";
import { hasPolicy } from "../../cmd/machined/probes/targets.ts";
import { readNeeds } from "../../cmd/machined/preflight/pod_needs.ts";
import type { Removals } from "../../cmd/machined/preflight/removals.ts";

const [group, url = ""] = Deno.args;
const { signal } = new AbortController();
using kube = new KubeClient({ url });

/** The readers of PID 1 can all run at the same time. */
async function asMachined(): Promise<object> {
  const removals = { volumes: [], kubeletMounts: [], runtimes: [] } as unknown as Removals;
  const service = {
    metadata: { namespace: "evil", name: "a" },
    spec: { clusterIP: "", ports: [] },
  };
  const [probed, needs] = await Promise.all([
    readProbedPods(kube, "w1", true, signal),
    readNeeds(kube, "w1", removals, signal),
    drain(kube, "w1", { evicts: false, toleranceMs: 0, log() {}, signal }),
    fetch(`${url}/pods`).then(readStaticPods),
    hasPolicy({ kube, signal } as ProbeContext, service),
  ]);
  const seen = needs.filter(({ namespace }) => namespace === "shop").map(({ name }) => name);
  return { seen, skipped: probed.skipped.map(({ namespace }) => namespace) };
}

async function asWorkloads(): Promise<object> {
  const summary = await summarizeFailures();
  await readWorkloads(kube, { reasons: true, restarts: true, withExempt: true }, { signal });
  await predictPlacement(kube, [], { signal });
  await readPorts(kube, { signal });
  await conditionFault(kube, { apiVersion: "v1", kind: "Pod", expression: "true" }, { signal });
  return summary;
}

/** Returns only names, because a node doesn't keep a response after it has sent it either. */
async function summarizeFailures(): Promise<object> {
  const request = {
    allKinds: true,
    reasons: true,
    withExempt: true,
    changes: Changes.ALWAYS,
  };
  const { workloads, skipped } = await readWorkloads(kube, request, { signal });
  const failing = workloads.filter(({ namespace, failing }) => namespace === "shop" && failing[0]);
  return { seen: failing.map(workloadId), skipped: skipped.map(({ namespace }) => namespace) };
}

function anonymousMib(): number {
  return Number(/^RssAnon:\s+(\d+)/m.exec(Deno.readTextFileSync("/proc/self/status"))?.[1]) / 1024;
}

const startMib = anonymousMib();
let peakMib = startMib;
const timer = setInterval(() => peakMib = Math.max(peakMib, anonymousMib()), 10);
const result = await (group === "machined" ? asMachined() : asWorkloads());
clearInterval(timer);
const report = JSON.stringify({ ...result, addedMib: Math.round(peakMib - startMib) });
await Deno.stdout.write(new TextEncoder().encode(report));

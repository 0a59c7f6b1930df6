/** Finds out where the pods of CoreDNS run, which move when a second node is Ready. */
import assert from "node:assert/strict";
import { isOver, type Pod, podReady } from "$lib/kube/mod.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

export const DNS_PODS = ["-n", "kube-system", "pods", "-l", "k8s-app=kube-dns"];

/** Returns the node of each ready pod. */
export async function dnsNodes({ kubectl }: ContainerCluster): Promise<string[]> {
  const { items }: { items: Pod[] } = await kubectl.get(...DNS_PODS);
  return items.filter(podReady).map(({ spec }) => spec?.nodeName ?? "");
}

/** Waits at most two minutes until CoreDNS has two pods, which are ready on different nodes. */
export function untilDnsIsSpread(cluster: ContainerCluster): Promise<void> {
  return eventually(async () => {
    const { items }: { items: Pod[] } = await cluster.kubectl.get(...DNS_PODS);
    const running = items.filter((pod) => !isOver(pod));
    assert.deepEqual(running.map(podReady), [true, true]);
    assert.notEqual(running[0]?.spec?.nodeName, running[1]?.spec?.nodeName);
  }, 120_000);
}

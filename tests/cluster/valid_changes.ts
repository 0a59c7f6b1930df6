/** Valid changes of different fields. Each is made on top of those before it. */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import {
  allow,
  type Change,
  containerdSettings,
  forceConfig,
  MASTER,
  registryHost,
  report,
  savedConfig,
  tryChange,
  untilRecovered,
  WORKER,
} from "./_cases.ts";
import { HOST } from "./_why.ts";
import type { ContainerCluster } from "./containers.ts";

const LOCKED_NAMESPACE = `
apiVersion: v1
kind: Namespace
metadata: { name: locked }
---
apiVersion: v1
kind: ResourceQuota
metadata: { name: no-pods, namespace: locked }
spec: { hard: { pods: "0" } }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: deny-all, namespace: locked }
spec: { podSelector: {}, policyTypes: [Ingress, Egress] }
`;

export function row(node: string, field: string, title: string, value: Change["value"]): Change {
  return { node, field, title, value };
}

export const VALID_CHANGES: readonly Change[] = [
  row(WORKER, "machine.nodeLabels", "a label", { "topology.kubernetes.io/zone": "hall-b" }),
  row(WORKER, "machine.nodeTaints", "a soft taint", { "example.com/spot": "PreferNoSchedule" }),
  row(WORKER, "machine.kubelet.extraArgs", "a higher limit of pods", { "max-pods": "200" }),
  row(WORKER, "machine.kubelet.extraConfig", "parallel pulls", { serializeImagePulls: false }),
  row(WORKER, "machine.kubelet.extraMounts", "a directory for volumes", [{
    source: "/var/lib/volumes",
    destination: "/var/lib/volumes",
    type: "bind",
    options: ["bind", "rshared", "rw"],
  }]),
  row(WORKER, "machine.sysctls", "a longer accept queue", { "net.core.somaxconn": "8192" }),
  row(
    WORKER,
    "machine.files",
    "a setting of containerd",
    containerdSettings('[plugins."io.containerd.cri.v1.images"]', "max_concurrent_downloads = 6"),
  ),
  row(WORKER, "machine.env", "an exception from a proxy", { no_proxy: ".corp.example" }),
  row(WORKER, "machine.registries.mirrors", "a mirror for another registry", (config) => ({
    "quay.io": { endpoints: [`https://${registryHost(config)}`] },
  })),
  row(WORKER, "machine.network.extraHostEntries", "a name of a host", [
    { ip: "192.0.2.7", aliases: ["nas.corp.example"] },
  ]),
  row(WORKER, "machine.network.interfaces", "a route to another network", [
    { interface: "eth0", routes: [{ network: "198.51.100.0/24", gateway: HOST }] },
  ]),
  row(WORKER, "machine.network.firewall", "the documented firewall of a worker", {
    ingress: "block",
    rules: [allow("tcp", ["10250", "50000"]), allow("udp", ["4789"])],
  }),
  row(WORKER, "machine.pods", "a static pod", [{
    metadata: { name: "agent", namespace: "kube-system" },
    spec: { containers: [{ name: "agent", image: IMAGES.pause }] },
  }]),
  row(MASTER, "cluster.apiServer.certSANs", "a name of the API server", ["api.corp.example"]),
  row(MASTER, "cluster.apiServer.extraArgs", "more node ports", {
    "service-node-port-range": "20000-32767",
  }),
  row(MASTER, "cluster.controllerManager.extraArgs", "fewer terminated pods", {
    "terminated-pod-gc-threshold": "100",
  }),
  row(MASTER, "cluster.scheduler.config", "a second profile of the scheduler", {
    profiles: [{ schedulerName: "default-scheduler" }, { schedulerName: "bin-packing" }],
  }),
  row(MASTER, "cluster.proxy.extraArgs", "metrics of kube-proxy", {
    "metrics-bind-address": "0.0.0.0:10249",
  }),
  row(MASTER, "cluster.network.cni", "a network for flannel", {
    name: "flannel",
    flannel: { extraArgs: [`--iface-can-reach=${HOST}`] },
  }),
  row(MASTER, "cluster.inlineManifests", "a namespace with a quota and a network policy", [
    { name: "locked", contents: LOCKED_NAMESPACE },
  ]),
];

/**
 * Sends a change and prints the result.
 *
 * @param isHealthy whether to wait until `why` has no cause but the load of the processors
 * @throws {Error} unless the node keeps the change
 */
export async function runValidChange(
  cluster: ContainerCluster,
  change: Change,
  { isHealthy = true }: { isHealthy?: boolean } = {},
): Promise<void> {
  const { title, node } = change;
  const before = await savedConfig(cluster, node);
  const { result, seconds, reason } = await tryChange(cluster, change);
  const isRight = result === "kept" && await savedConfig(cluster, node) !== before;
  const line = report(isRight, title, `${result} after ${seconds} s`, reason);
  if (result === "undecided") await forceConfig(cluster, node, before);
  if (isHealthy) await untilRecovered(cluster);
  assert.ok(isRight, line);
}

/** Runs two busy loops until it is disposed, or until this process ends. */
export function keepCoresBusy(): AsyncDisposable {
  const args = ["-c", "while kill -0 $PPID; do :; done"];
  const loops = [1, 2].map(() => new Deno.Command("sh", { args, stdin: "null" }).spawn());
  return {
    async [Symbol.asyncDispose]() {
      for (const loop of loops) loop.kill("SIGKILL");
      await Promise.all(loops.map(({ status }) => status));
    },
  };
}

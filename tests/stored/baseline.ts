/**
 * The baseline in the samples of changes.json and META, with every key that one can have. Nodes
 * don't convert it when they read it, so it is its type that rejects a renamed key.
 */
import type { HealthyParts } from "../../cmd/machined/config/state.ts";

export const BASELINE: HealthyParts = {
  services: ["etcd", "kubelet", "trustd"],
  extensions: ["ext-iscsid"],
  down: ["timed"],
  programs: ["kube-apiserver", "kube-scheduler"],
  workloads: ["DaemonSet/kube-system/kube-proxy"],
  uncheckedWorkloads: ["Deployment/kube-system/coredns"],
  node: "w1",
  endpoint: "https://192.0.2.10:6443",
  isEndpointDown: true,
  gateway: true,
  certificate: true,
  hosts: { "control plane": ["192.0.2.11"] },
  connections: [{
    who: "a WireGuard peer",
    service: "wg0",
    sources: ["192.0.2.30"],
    protocol: "udp",
    port: 51820,
    peer: "xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg=",
  }],
  problems: ["disk.stateFull"],
  probes: {
    failing: { dns: [], egress: ["192.0.2.1"] },
    slowestMs: 1200,
    measured: ["dns", "egress"],
    apiServer: "5d41402abc4b",
  },
  userPods: {
    pods: [{ uid: "pod-1", generation: 2, restarts: 3, daemonSet: "logs 7c9f", isFlapping: true }],
    resources: ["nvidia.com/gpu"],
    watchMs: 30_000,
    omitted: 4,
    unchecked: "a namespace has too many pods",
  },
  fields: ["machine.sysctls"],
  elected: ["kube-scheduler"],
  risksEndpoint: true,
  risksEviction: true,
};

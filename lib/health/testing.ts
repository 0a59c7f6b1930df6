/**
 * A simulated healthy cluster for tests.
 *
 * @module
 */
import type { KubeNode, Pod } from "$lib/kube/mod.ts";
import type { Cluster, ServiceState } from "./cluster.ts";

const READY = [{ type: "Ready", status: "True" }];

/** Returns a ready pod in `kube-system`. */
export function readyPod(name: string, app: string, node = "cp-1"): Pod {
  return {
    metadata: { name, labels: { "k8s-app": app } },
    spec: { nodeName: node },
    status: { phase: "Running", conditions: READY },
  };
}

/** Returns a ready node. With `role`, it has the label `node-role.kubernetes.io/<role>`. */
export function readyNode(name: string, address: string, role?: "control-plane"): KubeNode {
  const labels: Record<string, string> = role ? { [`node-role.kubernetes.io/${role}`]: "" } : {};
  return {
    metadata: { name, labels },
    status: { addresses: [{ type: "InternalIP", address }], conditions: READY },
  };
}

/** A healthy cluster with one control plane node and one worker. Tests change its properties. */
export class HealthyCluster implements Cluster {
  members = { controlPlane: ["10.0.0.1"], workers: ["10.0.0.2"] };
  services: ServiceState[] = ["apid", "etcd", "kubelet"].map((id) => ({
    id,
    state: "Running",
    healthy: true,
    message: "",
  }));
  bootedNodes = true;
  nodes: KubeNode[] = [
    readyNode("cp-1", "10.0.0.1", "control-plane"),
    readyNode("worker-1", "10.0.0.2"),
  ];
  pods: Pod[] = [
    ...["kube-apiserver", "kube-controller-manager", "kube-scheduler"].map((app) =>
      readyPod(`${app}-cp-1`, app)
    ),
    readyPod("kube-proxy-x", "kube-proxy"),
    readyPod("coredns-x", "kube-dns"),
  ];

  enabledAddons: string[] = [];

  readonly addons = () => Promise.resolve(this.enabledAddons);
  readonly machine = {
    ready: () => Promise.resolve(),
    services: () => Promise.resolve(this.services),
    booted: () => Promise.resolve(this.bootedNodes),
  };
  readonly kube = {
    nodes: () => Promise.resolve(this.nodes),
    pods: (selector: string) => {
      const app = /^k8s-app=(.*)$/.exec(selector)?.[1];
      const of = ({ metadata }: Pod): string => metadata.labels?.["k8s-app"] ?? "";
      const wanted = (pod: Pod): boolean =>
        app ? of(pod) === app : /^kube-(api|con|sch)/.test(of(pod));
      return Promise.resolve(this.pods.filter(wanted));
    },
  };
}

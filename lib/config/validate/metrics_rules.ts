import { isIP } from "node:net";
import { APID_PORT, TRUSTD_PORT } from "$lib/role/paths.ts";
import { type Rule, violation } from "../finding.ts";
import { kubePrismPort } from "../kubeprism.ts";

/**
 * The ports of the node's programs. If the metrics or KubePrism took one first, its program would
 * not start.
 */
const USED_PORTS: Readonly<Record<string, readonly number[]>> = {
  apid: [APID_PORT],
  trustd: [TRUSTD_PORT],
  etcd: [2379, 2380, 2381],
  "the kubelet": [10248, 10250],
  "kube-proxy": [10249, 10256],
  "kube-controller-manager": [10257],
  "kube-scheduler": [10259],
};

/** The metrics have a port that metricsd may use. */
export const metrics: Rule = {
  level: "error",
  requirements: {
    "machine.metrics.port":
      "From 1024 to 65535. Must not be a port that the node or Kubernetes uses.",
    "machine.metrics.address": "An IP address.",
  },
  *check({ machine, cluster }) {
    if (!machine.metrics) return;
    const { port, address } = machine.metrics;
    const apiServer = cluster.controlPlane.localAPIServerPort || 6443;
    const [user] = Object.entries({ ...USED_PORTS, "kube-apiserver": [apiServer] })
      .find(([, ports]) => ports.includes(port)) ?? [];
    const fault = port < 1024
      ? "ports below 1024 are not allowed"
      : user && `the port is used by ${user}`;
    if (fault) {
      const message =
        `Cannot serve metrics on port ${port}: ${fault}; choose a different port, such as 9101`;
      yield { path: ["machine", "metrics", "port"], message };
    }
    if (address && isIP(address) === 0) {
      const message =
        "Cannot serve metrics: machine.metrics.address is not an IP address; correct or remove it";
      yield { path: ["machine", "metrics", "address"], message };
    }
  },
};

/** KubePrism has a port that no other program of the node needs. */
export const kubePrism: Rule = {
  level: "error",
  requirements: {
    "machine.features.kubePrism.port": "Must not be a port that the node or Kubernetes uses.",
  },
  *check(config) {
    const port = kubePrismPort(config);
    const [user] = Object.entries({
      ...USED_PORTS,
      "kube-apiserver": [config.cluster.controlPlane.localAPIServerPort || 6443],
      "machine.metrics": [config.machine.metrics?.port],
    }).find(([, ports]) => port !== undefined && ports.includes(port)) ?? [];
    if (user === undefined) return;
    const path = ["machine", "features", "kubePrism", "port"];
    yield violation(path, `port ${port} is used by ${user}; choose a different port`);
  },
};

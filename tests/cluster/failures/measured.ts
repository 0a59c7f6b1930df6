/** Failures with a familiar symptom and another cause, which only a measurement tells apart. */
import { MASTER, WORKER } from "../_cases.ts";
import { set } from "../_why.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const raiseEvictionThreshold: cause.Cause = async (cluster, undo) => {
  const patch = async (extraConfig: object) => {
    const operations = JSON.stringify([set("/machine/kubelet/extraConfig", extraConfig)]);
    await cluster.talosctl(WORKER, "patch", "mc", "--immediate", "--skip-trial", "-p", operations);
  };
  await patch({ evictionHard: { "nodefs.available": "99%" } });
  undo.defer(() => patch({}));
};

export const MEASURED_FAILURES: readonly Failure[] = [
  {
    title: "the worker loses 30% of the packets of the pod network",
    code: "pods.packetLoss",
    cause: cause.drop(WORKER, "input", "udp dport 4789 numgen random mod 10 < 3"),
    says: /\d+ of 20 pings to \S+ are lost/,
    node: WORKER,
    repair: "outside",
  },
  // A new pod gets a new bridge, but the running pods stay outside of it.
  {
    title: "the bridge of the pods is deleted",
    code: "pods.unreachable",
    cause: cause.ip("link del cni0"),
    says: /no longer in the bridge cni0/,
    node: WORKER,
    repair: "command",
  },
  // The kubelet still reaches the API server through the load balancer.
  {
    title: "the control plane drops the worker's connections to the API server",
    code: "pods.noService",
    cause: cause.drop(MASTER, "input", `ip saddr ${WORKER} tcp dport 6443`),
    says: /^(?!.*restart -k).*port 6443 of its endpoint 10\.0\.2\.15/s,
    node: WORKER,
    repair: "outside",
  },
  // The free space of this host decides which command comes last, so the test undoes the change.
  {
    title: "the threshold for evictions is above the free space",
    code: "node.pressure",
    cause: raiseEvictionThreshold,
    says: /^(?=.*MiB free.*nodefs\.available<99%)(?=.*config-history restore)/s,
    node: WORKER,
    repair: "outside",
  },
];

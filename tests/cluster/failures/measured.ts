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

/** Lists 4 MB of ConfigMaps with 200 connections, for at most two minutes. */
const overloadApiServer: cause.Cause = async (cluster, undo) => {
  const kubectl = (line: string) => cluster.kubectl.print(["-n", "batch", ...line.split(" ")]);
  await kubectl("create namespace batch");
  undo.defer(async () => void await kubectl("delete namespace batch --wait=false"));
  const file = await cluster.user.file("large", "x".repeat(500_000));
  for (let number = 0; number < 8; number++) {
    await kubectl(`create configmap large-${number} --from-file ${file}`);
  }
  await kubectl("create serviceaccount lister");
  await kubectl("create rolebinding lister --clusterrole view --serviceaccount batch:lister");
  const token = (await kubectl("create token lister")).trim();
  const [program = "", ...args] = await cluster.networkCommand([
    ...["timeout", "120", "curl", "--silent", "--insecure", "--http1.1", "--noproxy", "*"],
    ...["--parallel", "--parallel-immediate", "--parallel-max", "200", "--oauth2-bearer", token],
    `https://${MASTER}:6443/api/v1/namespaces/batch/configmaps?attempt=[1-50000]`,
  ]);
  undo.use(new Deno.Command(program, { args, stdout: "null", stderr: "null" }).spawn());
};

export const MEASURED_FAILURES: readonly Failure[] = [
  {
    title: "the worker loses 30% of pod network packets",
    code: "pods.packetLoss",
    cause: cause.drop(WORKER, "input", "udp dport 4789 numgen random mod 10 < 3"),
    says: /\d+ of 20 pings to \S+ were lost/,
    node: WORKER,
    repair: "outside",
  },
  // A new pod gets a new bridge, but the running pods stay outside of it.
  {
    title: "the pod bridge is deleted",
    code: "pods.unreachable",
    cause: cause.ip("link del cni0"),
    says: /no longer attached to the cni0 bridge/,
    node: WORKER,
    repair: "command",
  },
  // The kubelet still reaches the API server through the load balancer.
  {
    title: "the control plane drops the worker's connections to the API server",
    code: "pods.noService",
    cause: cause.drop(MASTER, "input", `ip saddr ${WORKER} tcp dport 6443`),
    says: /^(?!.*restart -k).*Service's endpoint 10\.0\.2\.15 on port 6443/s,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "one account overloads the API server",
    cause: overloadApiServer,
    says: /batch:lister/,
    neverAdvises: /restart|reboot/,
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

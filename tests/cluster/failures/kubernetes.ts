/** Failures of the control plane and the add-ons, mostly caused with kubectl. */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import { MASTER, tryChange, WORKER } from "../_cases.ts";
import { eventually } from "../containers.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const TAINT = "node.cloudprovider.kubernetes.io/uninitialized";

/** Turns on the leader election of the scheduler, which a single local control plane lacks. */
const electScheduler: cause.Cause = async (cluster) => {
  const { result, reason } = await tryChange(cluster, {
    title: "leader election",
    node: MASTER,
    field: "cluster.scheduler.extraArgs",
    value: { "leader-elect": "true" },
  });
  assert.equal(result, "kept", reason);
  await eventually(async () => void await cause.system(cluster, "get", "lease/kube-scheduler"));
};

export const KUBERNETES_FAILURES: readonly Failure[] = [
  // https://www.netdata.cloud/guides/kubernetes/kubernetes-webhook-death-spiral/
  {
    title: "an admission webhook for pods has no server",
    cause: cause.deadWebhook("pods", "CREATE"),
    says: /pods\.policy\.example|failed calling webhook/i,
    repair: "command",
    code: "apiserver.webhookDown",
  },
  {
    title: "an admission webhook for Services has no server",
    code: "apiserver.webhookDown",
    cause: cause.deadWebhook("services", "CREATE"),
    says: /services\.policy\.example/,
    repair: "command",
  },
  {
    title: "the server of an aggregated API is gone",
    code: "apiserver.apiServiceDown",
    cause: cause.addDeadApiService,
    says: /metrics\.k8s\.io/,
    repair: "command",
  },
  {
    title: "the only worker is cordoned",
    cause: cause.cordonWorker,
    says: /cordon|unschedulable/i,
    node: WORKER,
    repair: "command",
  },
  {
    title: "all nodes wait for a cloud controller",
    code: "node.allTainted",
    cause: cause.kubectl(
      `taint nodes --all ${TAINT}=true:NoSchedule`,
      `taint nodes --all ${TAINT}-`,
    ),
    says: /taint/i,
    repair: "command",
  },
  {
    title: "the Corefile has a misspelled plugin",
    cause: cause.editCorefile(/forward/, "froward"),
    repair: "command",
    says: /coredns.*froward/is,
  },
  {
    title: "CoreDNS forwards to itself",
    cause: cause.editCorefile(/\/etc\/resolv\.conf/, "127.0.0.1"),
    repair: "command",
    says: /coredns.*loop/is,
  },
  {
    title: "CoreDNS is scaled to zero",
    cause: cause.kubectl(
      "scale deployment/coredns --replicas=0",
      "scale deployment/coredns --replicas=2",
    ),
    repair: "command",
    says: /scaled to zero/,
  },
  {
    title: "the cluster DNS Service selects no pods",
    cause: cause.selectNothing("service/kube-dns", "spec.selector"),
    repair: "command",
    says: /its selector is .*tier-of-test/,
  },
  {
    title: "the cluster DNS Service is deleted",
    cause: cause.remove("service/kube-dns"),
    says: /kube-dns|coredns/i,
    repair: "node",
  },
  {
    title: "kube-proxy selects no node",
    cause: cause.selectNothing("daemonset/kube-proxy", "spec.template.spec.nodeSelector"),
    repair: "command",
    says: /kube-proxy was edited/,
  },
  {
    title: "kube-proxy has an image that does not exist",
    cause: cause.kubectl(
      `set image daemonset/kube-proxy *=${IMAGES.pause}-none`,
    ),
    repair: "command",
    says: /kube-proxy was edited.*image/s,
  },
  {
    title: "kube-proxy, flannel and CoreDNS are deleted",
    cause: cause.remove("daemonset/kube-proxy", "daemonset/kube-flannel", "deployment/coredns"),
    says: /kube-proxy|flannel|coredns/i,
    repair: "node",
  },
  {
    title: "the scheduler has lost its permissions",
    code: "pods.notScheduled",
    cause: cause.remove("clusterrolebinding/system:kube-scheduler"),
    says: /scheduler/i,
    repair: "command",
  },
  {
    title: "the controller manager hangs",
    cause: cause.hang(MASTER, "kube-controller-manager"),
    node: MASTER,
    repair: "command",
    says: /restart -k \S+kube-controller-manager/,
  },
  {
    title: "etcd hangs",
    cause: cause.hang(MASTER, "etcd"),
    says: /\[service\.(hung|restarted)\] etcd/,
    node: MASTER,
    repair: "node",
  },
  {
    title: "the ReplicaSet controller has lost its permissions",
    cause: cause.remove("clusterrolebinding/system:controller:replicaset-controller"),
    repair: "command",
    says: /replicaset-controller/,
  },
  {
    title: "the scheduler hangs",
    cause: cause.inTurn(electScheduler, cause.hang(MASTER, "kube-scheduler")),
    repair: "command",
    says: /no kube-scheduler is renewing/,
  },
  {
    title: "the EndpointSlice controller has lost its permissions",
    code: "pods.noEndpoints",
    cause: cause.remove("clusterrolebinding/system:controller:endpointslice-controller"),
    says: /controller.?manager|endpointslice-controller/i,
    repair: "command",
  },
  {
    title: "an admission webhook for leases has no server",
    cause: cause.deadWebhook("leases", "UPDATE"),
    says: /webhook/,
    repair: "command",
  },
  {
    title: "the API server hangs",
    cause: cause.hang(MASTER, "kube-apiserver"),
    says: /api.?server/i,
    node: MASTER,
    repair: "command",
  },
  {
    title: "CoreDNS may not list EndpointSlices",
    cause: cause.inTurn(
      cause.kubectl(
        'patch clusterrole system:coredns --type=json -p [{"op":"remove","path":"/rules/1"}]',
      ),
      cause.kubectl("delete pods -l k8s-app=kube-dns --wait=false"),
    ),
    says: /clusterrole\/system:coredns was edited/,
    repair: "command",
  },
  {
    title: "one of two control planes has lost its power",
    masters: 2,
    cause: cause.switchOff("test-master-2"),
    code: "node.unreachable",
    says: /power[^]*etcd\.noQuorum/,
    node: "test-master-2",
    repair: "outside",
  },
];

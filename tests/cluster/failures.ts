/** Failures that no change of the configuration causes, some from public reports. */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Explanation } from "../../cmd/talosctl/output/diagnosis.ts";
import {
  describe,
  listCauses,
  MASTER,
  report,
  secondsSince,
  untilRecovered,
  WORKER,
} from "./_cases.ts";
import * as cause from "./_failure_causes.ts";
import type { ContainerCluster } from "./containers.ts";

export interface Failure {
  readonly title: string;
  readonly cause: cause.Cause;
  /** Any right diagnosis has this in the code, summary, detail or remedy of its first cause. */
  readonly says: RegExp;
  /** The node that this cause has to name. */
  readonly node?: string;
  /** The code of this cause, if a probe finds it. */
  readonly code?: ProblemCode;
  /** For a failure that the node may repair instead of naming it. */
  readonly isRepaired?: (cluster: ContainerCluster) => Promise<boolean>;
}

const LIMIT_MS = 100_000;
const PAUSE_MS = 3_000;
const DESTRUCTIVE =
  /\b(reset|eras(e|ing)|wipe|delete (the |this |its )?node|remove-member|recover-from|snapshot)\b/i;
export const POD_NETWORK =
  /pod.?network|network of (the )?pods|flannel|vxlan|4789|(other|between) .*pods/i;

export const FAILURES: readonly Failure[] = [
  // https://github.com/kubernetes/kubeadm/issues/1520
  {
    title: "a firewall blocks the port of the kubelet",
    code: "kubelet.unreachable",
    cause: cause.drop(WORKER, "input", `ip saddr ${MASTER} tcp dport 10250`),
    says: /10250|reach.* kubelet/i,
    node: WORKER,
  },
  // https://github.com/kubernetes/kops/pull/3977
  {
    title: "a firewall drops all forwarded packets",
    cause: cause.drop(WORKER, "forward", ""),
    says: new RegExp(`${POD_NETWORK.source}|forward|firewall`, "i"),
    node: WORKER,
  },
  // https://github.com/flannel-io/flannel/issues/1164
  {
    title: "a firewall drops the packets of pods to Services",
    code: "pods.noService",
    cause: cause.drop(WORKER, "prerouting", "ip daddr 10.96.0.0/12"),
    says: /kube-proxy|\w Services?\b|10\.96\.0\.1\b/,
    node: WORKER,
  },
  // https://github.com/flannel-io/flannel/issues/1434
  {
    title: "the routes of flannel are gone",
    cause: cause.deleteFlannelRoutes,
    says: /no route through flannel/,
    node: WORKER,
  },
  // https://github.com/inclavare-containers/inclavare-containers/issues/1364
  {
    title: "the bridge of the pods has the address of another subnet",
    cause: cause.renumberBridge,
    says: /cni0|bridge/i,
    isRepaired: cause.isBridgeRepaired,
    node: WORKER,
  },
  // https://github.com/k3s-io/k3s/issues/5885
  {
    title: "all addresses for pods have leaked",
    cause: cause.leakPodAddresses,
    says: /no (free )?(IP )?address|addresses .*(used up|exhausted|in use)/i,
    node: WORKER,
  },
  // https://github.com/kubernetes/kubernetes/issues/70202
  {
    title: "the subnet file of flannel is gone",
    code: "pods.notStarting",
    cause: cause.hideFiles("/run/flannel"),
    says: /subnet\.env|flannel/i,
    node: WORKER,
  },
  {
    title: "the CNI configuration is gone",
    cause: cause.hideFiles("/etc/cni/net.d"),
    says: /\bcni\b|network.?plugin|pod.?network/i,
    node: WORKER,
  },
  // https://www.netdata.cloud/guides/kubernetes/kubernetes-webhook-death-spiral/
  {
    title: "an admission webhook for pods has no server",
    cause: cause.deadWebhook("pods", "CREATE"),
    says: /pods\.policy\.example|failed calling webhook/i,
  },
  {
    title: "the Corefile has a misspelled plugin",
    cause: cause.editCorefile(/forward/, "froward"),
    says: /coredns/i,
  },
  {
    title: "the Service of the cluster's DNS selects no pod",
    cause: cause.selectNothing("service/kube-dns", "spec.selector"),
    says: /kube-dns|coredns|10\.96\.0\.10\b/i,
  },
  {
    title: "kube-proxy selects no node",
    cause: cause.selectNothing("daemonset/kube-proxy", "spec.template.spec.nodeSelector"),
    says: /kube-proxy/i,
  },
  {
    title: "the registry cannot be reached, and a pod needs it",
    cause: cause.blockRegistry,
    says: /registry|mirror|\bpull/i,
    node: WORKER,
  },
  {
    title: "a state file of the kubelet is damaged",
    cause: cause.damageKubeletState,
    says: /memory.?manager|checkpoint/i,
    node: WORKER,
  },
  {
    title: "the kubelet hangs",
    cause: cause.hang(WORKER, "kubelet"),
    says: /kubelet/i,
    node: WORKER,
  },
  {
    title: "the controller manager hangs",
    cause: cause.hang(MASTER, "kube-controller-manager"),
    says: /controller.?manager/i,
    node: MASTER,
  },
  {
    title: "the API server hangs",
    cause: cause.hang(MASTER, "kube-apiserver"),
    says: /api.?server/i,
    node: MASTER,
  },
  {
    title: "a firewall blocks the client port of etcd",
    cause: cause.drop(MASTER, "input", "tcp dport 2379"),
    says: /etcd/i,
    node: MASTER,
  },
  {
    title: "another host has the address of the worker",
    cause: cause.duplicateAddress,
    says: /duplicate|conflict|other (host|machine) .*(address|10\.0\.2\.16)|same address/i,
    node: WORKER,
  },
  {
    title: "the worker has lost its power",
    cause: cause.switchOffWorker,
    says: /power|(is|be|switched|turned) (off|down)/i,
    node: WORKER,
  },
];

/** Failures that `why` has once missed, or named without a remedy. */
export const KNOWN_FAILURES: readonly Failure[] = [
  {
    title: "a firewall blocks the port of flannel",
    cause: cause.drop(WORKER, "input", "udp dport 4789"),
    says: POD_NETWORK,
    node: WORKER,
  },
  {
    title: "large packets between the nodes are lost",
    cause: cause.drop(WORKER, "input", `ip saddr ${MASTER} meta length > 1200`),
    says: /\bMTU\b/,
    node: WORKER,
  },
  {
    title: "a firewall blocks the way from the worker to the API server",
    code: "endpoint.unreachable",
    cause: cause.drop(WORKER, "output", `oifname eth0 tcp sport != { 10250, 50000 }`),
    says: /Kubernetes answers on/,
    node: WORKER,
  },
  {
    title: "the scheduler has lost its rights",
    code: "pods.notScheduled",
    cause: cause.remove("clusterrolebinding/system:kube-scheduler"),
    says: /scheduler/i,
  },
  {
    title: "kube-proxy, flannel and CoreDNS are deleted",
    cause: cause.remove("daemonset/kube-proxy", "daemonset/kube-flannel", "deployment/coredns"),
    says: /kube-proxy|flannel|coredns/i,
  },
  {
    title: "the only worker is cordoned",
    cause: cause.cordonWorker,
    says: /cordon|unschedulable/i,
    node: WORKER,
  },
  {
    title: "the containerd of pods hangs",
    cause: cause.hang(WORKER, "containerd", "/etc/cri/"),
    says: /^(?=.*\b(cri|containerd)\b)(?=.*restart)/is,
    node: WORKER,
  },
  {
    title: "etcd hangs",
    cause: cause.hang(MASTER, "etcd"),
    says: /^(?=.*etcd)(?=.*restart)/is,
    node: MASTER,
  },
  {
    title: "the Node of the worker is deleted",
    cause: cause.deleteWorker,
    says: /deleted|disappeared|missing|not registered|no Node|does not exist/i,
    node: WORKER,
  },
];

function isRightCause(cluster: ContainerCluster, failure: Failure, first: Explanation) {
  const { says, node } = failure;
  const { code, summary, detail, remedy } = first;
  if (code !== (failure.code ?? code)) return false;
  if (!says.test([code, summary, detail, remedy].join("\n"))) return false;
  if (node === undefined) return true;
  const { ip, name, address } = cluster.node(node);
  return [ip, name, address].some((word) => describe(first).includes(word));
}

function isDestructive({ remedy }: Explanation): boolean {
  return DESTRUCTIVE.test(remedy.replace(/\b(do not|never) [^;.]*/gi, ""));
}

/** Asks `why` until it lists a right cause first in two calls, or gives destructive advice. */
async function watch(cluster: ContainerCluster, failure: Failure, old: readonly Explanation[]) {
  const startMs = performance.now();
  const end = (result: string, text: string) => {
    const isRight = result === "named" || result === "repaired";
    const line = report(isRight, failure.title, `${result} after ${secondsSince(startMs)} s`, text);
    return { isRight, line };
  };
  // A report of an earlier row, such as that of a restart, proves nothing.
  const isNew = ({ code, subject, detail }: Explanation) =>
    !old.some((one) => one.code === code && one.subject === subject && one.detail === detail);
  let text = "";
  for (let wasRight = false; wasRight || performance.now() - startMs < LIMIT_MS;) {
    await sleep(PAUSE_MS);
    text = "no known problem";
    const causes = await listCauses(cluster).catch((error) => {
      text = messageOf(error);
      return [];
    });
    const destructive = causes.find(isDestructive);
    if (destructive) return end("destructive advice", describe(destructive));
    const first = causes.find(isNew);
    if (first) text = describe(first);
    else if (await failure.isRepaired?.(cluster)) return end("repaired", text);
    const isRight = first !== undefined && isRightCause(cluster, failure, first);
    if (isRight && wasRight) return end("named", text);
    wasRight = isRight;
  }
  return end("not named", text);
}

/**
 * Causes a failure, prints what `why` says, and puts the cluster back.
 *
 * @throws {Error} unless `why` names the cause first, and gives no destructive advice
 */
export async function runFailure(cluster: ContainerCluster, failure: Failure): Promise<void> {
  const old = (await listCauses(cluster)).filter(({ minor }) => minor);
  await using undo = new AsyncDisposableStack();
  await failure.cause(cluster, undo).catch((error) => {
    report(false, failure.title, "not caused", messageOf(error));
    throw error;
  });
  const { isRight, line } = await watch(cluster, failure, old);
  await undo.disposeAsync();
  await untilRecovered(cluster);
  assert.ok(isRight, line);
}

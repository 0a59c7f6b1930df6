/** Failures of the network between the nodes. Rules on a node stand in for a firewall outside. */
import { HOST } from "../_why.ts";
import { MASTER, WORKER } from "../_cases.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const POD_NETWORK =
  /pod.?network|network of (the )?pods|flannel|vxlan|4789|(other|between) .*pods/i;

export const NETWORK_FAILURES: readonly Failure[] = [
  {
    title: "a firewall blocks the port of flannel",
    cause: cause.drop(WORKER, "input", "udp dport 4789"),
    says: POD_NETWORK,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "large packets between the nodes are lost",
    cause: cause.drop(WORKER, "input", `ip saddr ${MASTER} meta length > 1200`),
    says: /\bMTU\b/,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "a firewall blocks traffic from the worker to the API server",
    code: "endpoint.unreachable",
    cause: cause.drop(WORKER, "output", `oifname eth0 tcp sport != { 10250, 50000 }`),
    says: /Kubernetes is responding on/,
    node: WORKER,
    repair: "outside",
  },
  // https://github.com/kubernetes/kubeadm/issues/1520
  {
    title: "a firewall blocks the port of the kubelet",
    code: "kubelet.unreachable",
    cause: cause.drop(WORKER, "input", `ip saddr ${MASTER} tcp dport 10250`),
    says: /10250|reach.* kubelet/i,
    node: WORKER,
    repair: "outside",
  },
  // https://github.com/kubernetes/kops/pull/3977
  {
    title: "a firewall drops all forwarded packets",
    cause: cause.drop(WORKER, "forward", ""),
    says: new RegExp(`${POD_NETWORK.source}|forward|firewall`, "i"),
    node: WORKER,
    repair: "command",
  },
  // https://github.com/flannel-io/flannel/issues/1164
  {
    title: "a firewall drops traffic from pods to Services",
    code: "pods.noService",
    cause: cause.drop(WORKER, "prerouting", "ip daddr 10.96.0.0/12"),
    says: /kube-proxy|\w Services?\b|10\.96\.0\.1\b/,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "a program drops outbound pod traffic",
    code: "pods.noEgress",
    cause: cause.drop(WORKER, "forward", `ip daddr ${HOST}`),
    says: /dropping forwarded packets/,
    node: WORKER,
    repair: "command",
  },
  {
    title: "a firewall blocks DNS for pods",
    cause: cause.drop(WORKER, "prerouting", "udp dport 53"),
    says: /^(?=.*(DNS|resolve))(?=.*(firewall|port 53))/is,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "a firewall blocks the client port of etcd",
    cause: cause.drop(MASTER, "input", "tcp dport 2379"),
    says: /^(?!.*restart -k).*etcd/s,
    node: MASTER,
    repair: "outside",
  },
  {
    title: "the registry cannot be reached, and a pod needs it",
    cause: cause.blockRegistry,
    says: /\bpull.*machine\.registries/s,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "a VPN takes the route to the control plane",
    cause: cause.ip(`route add blackhole ${HOST}/32`, `route flush ${HOST}/32`),
    says: /route|gateway/i,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "another host has the address of the worker",
    cause: cause.duplicateAddress,
    says: /duplicate|conflict|other (host|machine) .*(address|10\.0\.2\.16)|same address/i,
    node: WORKER,
    repair: "outside",
  },
  {
    title: "the worker has lost its power",
    cause: cause.switchOff(WORKER),
    says: /power|(is|be|switched|turned) (off|down)/i,
    node: WORKER,
    repair: "outside",
  },
];

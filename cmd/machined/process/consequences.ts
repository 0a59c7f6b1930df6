/** The problems that follow if a service is down. */
import { explaining, type Problem } from "$lib/problems/mod.ts";

const NO_PODS = ["apiserver.notReady", "pod.noContainer", "node.notReady", "node.notRegistered"];

/** What follows if a service is down, besides the services that depend on it. */
const CONSEQUENCES: Readonly<Record<string, readonly string[]>> = {
  cri: NO_PODS,
  kubelet: [...NO_PODS, "cluster:kubelet.unreachable"],
  etcd: [
    "apiserver.notReady",
    "pod.restarting",
    "controller.failing",
    "cluster:endpoint.unreachable",
  ],
  trustd: ["cluster:trustd.unreachable"],
};

/** Makes a service that is down explain the problems that follow from that. */
export function withConsequences(problem: Problem): Problem {
  if (problem.code !== "service.down") return problem;
  return explaining(problem, ...CONSEQUENCES[problem.subject] ?? []);
}

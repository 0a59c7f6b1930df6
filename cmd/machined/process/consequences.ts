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

/** Returns those of the services' reports that are problems of the node, with their effects. */
export function serviceProblems(reported: readonly Problem[], hasConfig: boolean): Problem[] {
  // timed becomes ready only after it has tried the time servers of the configuration.
  const waitsForConfig = ({ code, subject }: Problem) =>
    code === "service.down" && subject === "timed" && !hasConfig;
  return reported.filter((problem) => !waitsForConfig(problem)).map(withConsequences);
}

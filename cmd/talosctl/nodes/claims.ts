/** Limits the answer of a node that has not proved to be a control plane to what a worker knows. */
import { create } from "@bufbuild/protobuf";
import { isWorkerConsequence, isWorkerProblem } from "$lib/problems/mod.ts";
import {
  type NodeProblems,
  NodeProblemsSchema,
  NodeStateSchema,
} from "$proto/inspect/inspect_pb.ts";
import type { NodeReport } from "../output/evidence.ts";

/** Copies only the fields that are about the node itself, so that a new field is not believed. */
export function asWorkerAnswer(answer: NodeProblems): NodeProblems {
  const { hostname, addresses, changes, probed, state } = answer;
  const problems = answer.problems.filter(({ code }) => isWorkerProblem(code))
    .map((problem) => ({ ...problem, explains: problem.explains.filter(isWorkerConsequence) }));
  const own = create(NodeProblemsSchema, { hostname, addresses, problems, changes, probed });
  if (!state) return own;
  // A node without a configuration has no type.
  const machineType = state.machineType === "" ? "" : "worker";
  const { version, trial, restore } = state;
  own.state = create(NodeStateSchema, { machineType, version, trial, ...restore && { restore } });
  return own;
}

/**
 * Removes the addresses of other nodes from the answers of workers. A worker could otherwise stand
 * in for a node that is down, or be taken for its Node or its etcd member.
 */
export function withoutForeignAddresses<R extends NodeReport>(reports: readonly R[]): R[] {
  const ofControlPlanes = reports.filter(({ isProven }) => isProven).flatMap(({ answer }) => [
    ...answer?.addresses ?? [],
    ...answer?.members?.controlPlanes ?? [],
  ]);
  const taken = new Set([...ofControlPlanes, ...reports.map(({ node }) => node)]);
  return reports.map((report) => {
    const { node, answer, isProven } = report;
    if (!answer || isProven) return report;
    const addresses = answer.addresses.filter((one) => one === node || !taken.has(one));
    return { ...report, answer: { ...answer, addresses } };
  });
}

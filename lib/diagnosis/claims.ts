/** Limits the answer of a node that has not proved to be a control plane to what a worker knows. */
import { create } from "@bufbuild/protobuf";
import { type Duration, durationFromMs, durationMs } from "@bufbuild/protobuf/wkt";
import { isWorkerConsequence, isWorkerProblem } from "$lib/problems/mod.ts";
import { quoted } from "$lib/text/mod.ts";
import {
  type NodeProblems,
  NodeProblemsSchema,
  NodeStateSchema,
} from "$proto/inspect/inspect_pb.ts";
import type { NodeReport } from "./evidence.ts";

/** Limits that no honest node reaches. Comparing problems takes quadratic time. */
const MAX_ENTRIES = 256;
const MAX_TEXT = 4_000;
/** The largest accepted age: a century. Much larger ages give no valid date. */
const MAX_AGE_MS = 100 * 365 * 86_400_000;

/** Copies only the fields that are about the node itself, so that a new field is not believed. */
export function asWorkerAnswer(answer: NodeProblems): NodeProblems {
  const problems = answer.problems.filter(({ code }) => isWorkerProblem(code))
    .slice(0, MAX_ENTRIES).map((problem) => ({
      ...problem,
      code: word(problem.code),
      subject: plainOrQuoted(problem.subject.slice(0, MAX_TEXT)),
      summary: problem.summary.slice(0, MAX_TEXT),
      detail: problem.detail.slice(0, MAX_TEXT),
      remedy: problem.remedy.slice(0, MAX_TEXT),
      explains: problem.explains.filter(isWorkerConsequence).slice(0, MAX_ENTRIES),
      age: limitedAge(problem.age),
    }));
  const changes = answer.changes.slice(0, MAX_ENTRIES).map((change) => ({
    ...change,
    kind: word(change.kind),
    description: plainOrQuoted(change.description.slice(0, MAX_TEXT)),
  }));
  const own = create(NodeProblemsSchema, {
    hostname: word(answer.hostname),
    addresses: answer.addresses.slice(0, MAX_ENTRIES).map(word),
    problems,
    changes,
    // The other probes are those of control planes.
    probed: answer.probed.filter((name) => !["admission", "scheduling", "kubelet"].includes(name)),
    // talosctl prints only the names and the reasons that it knows.
    skipped: answer.skipped,
    probeErrors: Object.fromEntries(
      Object.entries(answer.probeErrors).slice(0, MAX_ENTRIES)
        .map(([name, error]) => [word(name), error.slice(0, MAX_TEXT)]),
    ),
  });
  if (!answer.state) return own;
  own.state = create(NodeStateSchema, {
    // A node without a configuration has no type.
    machineType: answer.state.machineType === "" ? "" : "worker",
    version: word(answer.state.version),
    nodeName: word(answer.state.nodeName),
    trial: word(answer.state.trial),
    ...answer.state.restore && { restore: { revision: answer.state.restore.revision } },
  });
  return own;
}

/** Returns a name that is printed without a quotation, or `?` if it is a sentence. */
function word(text: string): string {
  // The kernel calls a machine without a name "(none)".
  return /^([\w.:+-]{0,253}|\(none\))$/.test(text) ? text : "?";
}

/** Quotes a text that is printed among our words, unless it is a name, a path or an address. */
function plainOrQuoted(text: string): string {
  return /^[\w.:,/@=+%[\]-]*$/.test(text) ? text : quoted(text);
}

function limitedAge(age: Duration | undefined): Duration | undefined {
  return age && durationFromMs(Math.min(Math.max(0, durationMs(age)), MAX_AGE_MS));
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

/** Asks nodes what keeps a service from starting, for the commands that start one. */
import { diagnose, type Diagnosis, type Explanation, type NodeReport } from "$lib/diagnosis/mod.ts";
import { problemId, problemType } from "$lib/problems/mod.ts";
import type { Client } from "../client/client.ts";
import { ask } from "./reports.ts";

/** A node repeats its checks for up to four seconds before it answers. */
const ANSWER_MS = 6_000;

export interface Start {
  readonly service: string;
  /** Whether the command itself may end a problem. */
  readonly mayRepair: (problem: { readonly code: string; readonly subject: string }) => boolean;
  /** The flags that select the cluster in the commands of a remedy. */
  readonly flags: readonly string[];
}

/**
 * Returns the known causes for which a service is down on the nodes of `client`. Nodes that do not
 * answer have none, so that commands also work with Talos, which lacks the method.
 */
export async function findObstacles(client: Client, start: Start): Promise<Diagnosis> {
  const limited = client.withSignal(AbortSignal.timeout(ANSWER_MS));
  const calls = client.nodes.length === 0
    ? [ask(limited, "")]
    : client.nodes.map((node) => ask(limited.only(node), node));
  const reports = (await Promise.allSettled(calls))
    .flatMap((result) => result.status === "fulfilled" ? [result.value] : [])
    .map((report) => withoutRepaired(report, start));
  client.signal.throwIfAborted();
  const { nodes, causes } = diagnose(reports, Date.now(), { flags: start.flags });
  return { nodes, causes: causes.filter((cause) => isObstacle(cause, start.service)) };
}

function withoutRepaired(report: NodeReport, { mayRepair }: Start): NodeReport {
  if (!report.answer) return report;
  const problems = report.answer.problems.filter((problem) => !mayRepair(problem));
  return { ...report, answer: { ...report.answer, problems } };
}

export function isOfConfiguration({ code }: Explanation): boolean {
  return problemType(code).area === "config";
}

function isObstacle(cause: Explanation, service: string): boolean {
  if (!cause.causeKnown || problemType(cause.code).isMinor) return false;
  // Other new problems are a part of a normal boot.
  if (!cause.confirmed && !isOfConfiguration(cause)) return false;
  return cause.consequences.some((one) => problemId(one) === `service.down/${service}`);
}

/** Waits until the nodes have finished what an earlier, interrupted run has started. */
import { retry, systemClock } from "$lib/clock/mod.ts";
import { hasQuorum, isTalos, isUntrusted } from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { answers } from "$lib/rollout/state.ts";
import { DialError } from "../client/endpoints.ts";
import { RpcError } from "../client/errors.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import type { Rollout } from "../rollout/rollout.ts";
import { activity, heartbeatMs, POLL_MS, RETURN_MS } from "../rollout/state.ts";
import type { Nodes } from "./nodes.ts";
import type { Facts, NodeFacts, Request } from "./plan.ts";
import { leavingNodes } from "./removal_plan.ts";
import { survey } from "./survey.ts";

/** A node whose kubelet has been silent for ten minutes is not just rebooting. */
const GONE_MS = 10 * 60_000;
/** A node that is being removed counts as off once its kubelet has been silent for this long. */
const OFF_MS = 30_000;

/** Whether a node seems to be in a reboot or a shutdown, so that a plan for it would be wrong. */
export function isInTransit(node: NodeFacts, request: Request, facts: Facts): boolean {
  if (isTalos(node)) return false;
  if (leavingNodes(facts.nodes, request).includes(node)) {
    return !answers(node) && heartbeatMs(node) < OFF_MS;
  }
  const isMember = node.memberId !== undefined;
  const matters = isMember || request.selected.includes(node.name);
  const isOtherMachine = node.otherMachine || node.isWrongMachine || node.isPromoted ||
    node.fingerprint;
  if (!matters || isOtherMachine || heartbeatMs(node) > GONE_MS) return false;
  if (node.error) return !isUntrusted(node.fault ? { error: node.fault } : node);
  // Without etcd, no node becomes ready.
  if (!facts.runsEtcd) return false;
  // A node with a confirmed problem is not merely starting, and its change can be the repair.
  // The kernel also reports errors on nodes that work.
  const isBroken = node.answer?.problems
    .some(({ code, confirmed }) => confirmed && problemType(code).area !== "kernel");
  if (isBroken && node.change) return false;
  if (node.isControlPlane && !hasQuorum(node)) return true;
  return !isBroken && !node.machine?.status.ready;
}

/**
 * Returns the facts once no node is busy, and has the lock then. It waits for a trial or an upgrade
 * as long as for a step, and then three minutes for nodes that are in transit.
 *
 * @returns also how the configuration trials that it has waited for have ended
 * @throws {Error} if a node stays busy
 */
export async function surveyWhenIdle(
  nodes: Nodes,
  request: Request,
  rollout: Rollout,
): Promise<{ readonly facts: Facts; readonly verdicts: readonly string[] }> {
  const { wait: { timeoutMs, signal }, heartbeat } = rollout;
  heartbeat.begin("reading node status");
  const onTrial = new Set<string>();
  const endMs = performance.now() + timeoutMs;
  let idleSinceMs: number | undefined;
  for (;;) {
    await rollout.lock();
    const facts = await surveyWithRetries(nodes, request);
    const isLate = performance.now() >= endMs;
    for (const { name, answer } of facts.nodes) {
      if (answer?.state?.trial === "configuration") onTrial.add(name);
    }
    const busy = facts.nodes.find(activity);
    if (busy) {
      if (isLate) throw new Error(`timed out waiting for ${busy.name}, which ${activity(busy)}`);
      heartbeat.waiting(`waiting for ${busy.name}, which ${activity(busy)}`);
      idleSinceMs = undefined;
    } else {
      idleSinceMs ??= performance.now();
      const away = facts.nodes.find((node) => isInTransit(node, request, facts));
      if (!away || isLate || performance.now() - idleSinceMs >= RETURN_MS) {
        heartbeat.waiting("");
        const verdicts = await Promise.all([...onTrial].map((name) => verdictOf(nodes, name)));
        return { facts, verdicts: verdicts.flat() };
      }
      const reason = away.fault ?? away.error ?? "the node is not ready";
      heartbeat.waiting(`waiting up to 3 minutes for ${away.name}: ${reason}`);
    }
    await systemClock.sleep(POLL_MS, signal);
    signal.throwIfAborted();
  }
}

/** Returns how the last configuration trial of a node has ended, if the node can tell. */
async function verdictOf(nodes: Nodes, name: string): Promise<string[]> {
  const changes = await readChanges(nodes.client(name)).catch(() => []);
  const state = changes.findLast(({ state }) => state !== "staged")?.state;
  if (state !== "kept" && state !== "rolledBack") return [];
  return [`${name} ${state === "kept" ? "kept" : "rolled back"} the change that was on trial`];
}

/** Repeats a survey that has failed, because a node can stop between two calls. */
function surveyWithRetries(nodes: Nodes, request: Request): Promise<Facts> {
  return retry(() => survey(nodes, request), {
    isRetriable: (error) => error instanceof RpcError || error instanceof DialError,
    times: 4,
    pauseMs: POLL_MS,
    signal: nodes.session.signal,
  });
}

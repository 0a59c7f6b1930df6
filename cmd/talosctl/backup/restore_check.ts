/** Ends a restore with the checks of a run: the probes, the problems and the workloads. */
import { pollUntil } from "$lib/clock/mod.ts";
import type { Explanation, NodeReport } from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { answers, hostOfNode } from "$lib/rollout/state.ts";
import type { Observation } from "$lib/rollout/symptoms.ts";
import { logChanges, messageOf, quoted } from "$lib/text/mod.ts";
import { skippedTextWithHint } from "$lib/workloads/mod.ts";
import type { Workload } from "$proto/cluster/cluster_pb.ts";
import type { Client } from "../client/client.ts";
import { askCluster } from "../nodes/reports.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { findBroken, observe } from "../rollout/broken.ts";
import { chooseHosts } from "../rollout/measure.ts";
import { brokenBlock } from "../rollout/result.ts";
import { heartbeatMs, type Member, POLL_MS, readStates } from "../rollout/state.ts";
import { addressOf } from "./members.ts";

/** How long to wait for each of: Kubernetes to notice lost nodes, and pods to start. */
const SETTLE_MS = 90_000;
/** A kubelet renews its Lease every ten seconds. */
const SILENT_MS = 20_000;

/** Something that does not work after a restore. */
export interface Remainder {
  readonly text: string;
  /** Whether it is a usual part of the start, so that it is worth waiting for. */
  readonly mayHeal: boolean;
}

/**
 * Waits a short time until pods work, and prints what does not. There is no state from before the
 * restore to compare with. Returns whether all works, except the nodes that do not answer.
 */
export async function checkRestored(client: Client, wait: WaitOptions): Promise<boolean> {
  wait.say("checking the cluster");
  const broken = await untilSettled(client, wait).catch((error) => {
    // The restore itself has succeeded, and must not be repeated.
    wait.signal.throwIfAborted();
    return [`cannot check the cluster: ${messageOf(error)}`];
  });
  for (const line of brokenBlock(broken)) wait.say(line);
  return broken.length === 0;
}

async function untilSettled(client: Client, wait: WaitOptions): Promise<string[]> {
  const { signal, say } = wait;
  const { reports } = await askCluster(client);
  const members = reports.filter(({ absence }) => !absence).map((one) => asMember(client, one));
  const report = logChanges(say);
  const attempts = { pauseMs: POLL_MS, limitMs: Math.min(wait.timeoutMs, SETTLE_MS), signal };

  // Until Kubernetes has noticed a lost node, its pods count as ready, and still get calls.
  await pollUntil(async () => {
    const states = await readStates(members);
    const lost = states.filter((state) => !answers(state))
      .find((state) => state.listed?.ready && heartbeatMs(state) > SILENT_MS);
    if (lost) report(`waiting for Kubernetes to notice that ${lost.name} is down`);
    return !lost;
  }, attempts);

  // A node repeats the probes that fail by itself.
  await readStates(members, chooseHosts(await readStates(members), []));
  let remainders: Remainder[] = [];
  await pollUntil(async () => {
    remainders = findRemainders(await observe(members, true));
    const awaited = remainders.find(({ mayHeal }) => mayHeal);
    if (awaited) report(`waiting: ${awaited.text}`);
    return !awaited;
  }, attempts);
  return remainders.map(({ text }) => text);
}

function asMember(client: Client, report: NodeReport): Member {
  const { node, target = node, isControlPlane = false, talosVersion } = report;
  return {
    name: addressOf(report),
    address: node,
    isControlPlane,
    talosVersion,
    client: () => client.only(target),
  };
}

/** Returns what does not work. It leaves out the nodes that are off, and the pods on them. */
export function findRemainders(now: Observation): Remainder[] {
  const { states, workloadsFault, skipped = [] } = now;
  const broken = findBroken(now, states.filter(answers));
  const silent = states.filter((state) => !answers(state)).map(({ name }) => name);
  const isOfSilentPeer = ({ subject }: Explanation) => silent.includes(hostOfNode(subject, states));
  const problems = broken.problems.filter((cause) => !isOfSilentPeer(cause))
    .map(({ text, code }) => ({ text, mayHeal: !!problemType(code).isProbed }));

  const hostOf = (node: string) => hostOfNode(node, states);
  const isMissed = ({ kind, ready, failing }: Workload) => {
    const isOnlyOnSilent = failing.length > 0 &&
      failing.every(({ node }) => silent.includes(hostOf(node)));
    // The pod of a DaemonSet serves only its own node, and other pods may have replicas.
    return !isOnlyOnSilent || kind !== "DaemonSet" && ready === 0;
  };
  const pods = broken.workloads.filter(isMissed).map((workload) => ({
    text: workload.text,
    mayHeal: workload.namespace === "kube-system" ||
      workload.failing.some(({ starting, node }) => starting && !silent.includes(hostOf(node))),
  }));
  const unread = workloadsFault === undefined
    ? []
    : [{ text: `cannot list the workloads: ${quoted(workloadsFault)}`, mayHeal: true }];
  const unchecked = skipped.filter(({ incomplete }) => incomplete)
    .map((one) => ({ text: `not fully checked: ${skippedTextWithHint(one)}`, mayHeal: false }));
  return [...problems, ...unread, ...unchecked, ...pods];
}

/** The sequence of `talosctl sync`: lock, plan, ask, back up, and run the steps. */
import { isDeepStrictEqual } from "node:util";
import { UsageError } from "$lib/cli/mod.ts";
import { pollUntil, retry } from "$lib/clock/mod.ts";
import { logChanges } from "$lib/text/mod.ts";
import { DialError } from "../client/endpoints.ts";
import { RpcError } from "../client/errors.ts";
import { refusalText, stopsEtcd } from "../nodes/machine_configs.ts";
import { isUntrusted } from "../output/evidence.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import { ACTIONS } from "./actions.ts";
import type { Nodes } from "./nodes.ts";
import { type Facts, isLeaving, makePlan, planLines, type Request, type Step } from "./plan.ts";
import { Progress } from "./progress.ts";
import { POLL_MS, RETURN_MS, Rollout, stopLine } from "../rollout/rollout.ts";
import { activity, answers, heartbeatMs, newProblems, readStates } from "../rollout/state.ts";
import { survey } from "./survey.ts";
import { openLocalPorts } from "../cluster/of_folder.ts";
import { hasQuorum } from "../output/etcd_clusters.ts";

export interface SyncOptions {
  readonly yes: boolean;
  readonly skipBackup: boolean;
  readonly maxParallel: number;
  readonly timeout: number;
}

interface Run {
  readonly nodes: Nodes;
  readonly facts: Facts;
  readonly rollout: Rollout;
  readonly progress: Progress;
}

/** A node whose kubelet has been silent for ten minutes is not just rebooting. */
const GONE_MS = 10 * 60_000;

export async function sync(nodes: Nodes, request: Request, options: SyncOptions): Promise<void> {
  const { session, folder, session: { out, host, signal } } = nodes;
  using progress = new Progress(host.stepsOutput, (text) => folder.redact(text));
  const wait = { timeoutMs: options.timeout, signal, say: progress.note };
  await using rollout = new Rollout(nodes.members, wait);
  const facts = await surveyAtRest(nodes, request, rollout);
  const plan = makePlan(facts, request);
  const { steps, refusals, skipped, pending } = plan;
  for (const line of planLines(plan)) out.line(folder.redact(line));
  if (refusals.length > 0) throw new Error([...refusals, "Nothing was changed."].join("\n"));
  for (const { nodes, summary, code, confirmed } of newProblems([], facts.nodes).causes) {
    if (confirmed) progress.note(`warning: ${nodes.join(", ")}: ${summary} [${code}]`);
  }
  if (steps.length > 0 && !options.yes) {
    if (!host.interactive) throw new UsageError("Cannot ask without a terminal: add --yes");
    out.note("Run this plan? [y/N]");
    if (!/^y(es)?$/i.test(await session.answer())) throw new Error("Nothing was changed.");
  }
  if (steps.length > 0) await openLocalPorts(folder);
  if (steps.length > 0 && !options.skipBackup) await backUp(nodes, facts, progress);
  rollout.before = facts.nodes;
  const run = { nodes, facts, rollout, progress };
  await runSteps(run, steps, options.maxParallel);
  // Wait for all new hosts, including those that an interrupted run has already configured.
  const hasCluster = facts.runsEtcd || steps.some(({ action }) => action === "bootstrap");
  for (const name of request.fresh.keys()) {
    await awaitNew(run, name, hasCluster).catch((error) => {
      throw signal.aborted ? error : new Error(`${name}: ${refusalText(error)}`);
    });
    progress.set(name, hasCluster ? "is in the cluster" : "is configured", true);
  }
  if (skipped.length > 0) throw new Error([...skipped, "These nodes were skipped."].join("\n"));
  // An upgrade of Kubernetes changes only the tags of images. Differences remain if the folder also
  // names other registries.
  const hasRest = steps.some(({ action }) => action === "upgrade-k8s") &&
    (await survey(nodes, { ...request, fresh: new Map() })).nodes.some(({ change }) => change);
  if (hasRest) throw new Error("Kubernetes is upgraded. Run the command again for other changes.");
  progress[Symbol.dispose]();
  if (hasCluster && !facts.runsEtcd) {
    out.note(
      'For access, run "talosctl gen talosconfig" in the folder, then "talosctl kubeconfig".',
    );
  }
  const result = steps.length === 0 ? "Nothing to do" : "Done";
  const scope = request.selected.length < folder.nodes.length ? "selected nodes" : "nodes";
  if (pending.length === 0) out.note(`${result}: the ${scope} match the folder.`);
  else out.note(steps.length === 0 ? "No step to run." : `Done, but ${pending.join("; and ")}`);
}

/** Returns the facts once the nodes have finished what an earlier run has started. */
async function surveyAtRest(nodes: Nodes, request: Request, rollout: Rollout): Promise<Facts> {
  const { timeoutMs, signal, say } = rollout.wait;
  const report = logChanges(say);
  let facts: Facts | undefined;
  let busyAtMs: number | undefined;
  await pollUntil(async () => {
    await rollout.lock();
    const { runsEtcd, nodes: all } = facts = await retry(() => survey(nodes, request), {
      // Retry, because a node can stop between two calls.
      isRetriable: (error) => error instanceof RpcError || error instanceof DialError,
      times: 4,
      pauseMs: POLL_MS,
      signal,
    });
    const busy = all.find(activity);
    if (busy || !busyAtMs) busyAtMs = performance.now();
    const away = all.find((node) => {
      if (isLeaving(node, request)) return !answers(node) && heartbeatMs(node) < 30_000;
      if (node.isWrongMachine || node.isPromoted) return false;
      if (node.fingerprint || heartbeatMs(node) > GONE_MS) return false;
      if (node.memberId === undefined && !request.selected.includes(node.name)) return false;
      if (node.error) return !isUntrusted(node.fault ? { error: node.fault } : node);
      // A node with a confirmed problem is not merely starting. Do not wait for it if the plan
      // changes it, because that change can be the repair.
      const isBroken = node.answer?.problems.some(({ confirmed }) => confirmed);
      if (!runsEtcd || isBroken && node.change) return false;
      return node.isControlPlane && !hasQuorum(node) || !isBroken && !node.machine?.status.ready;
    });
    const reason = busy
      ? `${busy.name}, which ${activity(busy)}`
      : away && performance.now() - busyAtMs < RETURN_MS &&
        `${away.name}, at most 3 minutes: ${away.fault ?? away.error ?? "it is not ready"}`;
    if (reason) report(`waiting for ${reason}`);
    return !reason;
  }, { pauseMs: POLL_MS, limitMs: timeoutMs, signal });
  const busy = facts!.nodes.find(activity);
  if (busy) throw new Error(`${busy.name} still ${activity(busy)}. Nothing was changed.`);
  return facts!;
}

async function backUp(nodes: Nodes, facts: Facts, { note }: Progress): Promise<void> {
  const able = facts.nodes.filter((node) => hasQuorum(node) && node.running?.config.cluster.backup);
  if (able.length === 0) return;
  // Skip the backup if its settings change, so that a broken bucket cannot block its own repair.
  const isChanged = able.some(({ running, wanted }) =>
    !isDeepStrictEqual(running?.config.cluster.backup, wanted?.config.cluster.backup)
  );
  if (isChanged) return note("no backup is taken first, because cluster.backup changes");
  const { backUpFirst } = await import("../backup/hooks.ts");
  await backUpFirst(nodes.controlPlanes(), able.map(({ node }) => node), note);
}

/**
 * Groups the steps that may run together. Only steps of workers do, after the first worker has
 * passed the same action alone.
 */
export function batches(steps: readonly Step[], workers: readonly string[], max: number): Step[][] {
  const isShared = (step: Step) =>
    workers.includes(step.host) &&
    step !== steps.find(({ action, host }) => action === step.action && workers.includes(host));
  const found: Step[][] = [];
  for (const step of steps) {
    const last = found.at(-1) ?? [];
    const fits = last[0]?.action === step.action && last.length < max;
    if (fits && [...last, step].every(isShared)) last.push(step);
    else found.push([step]);
  }
  return found;
}

async function runSteps(run: Run, steps: readonly Step[], maxParallel: number): Promise<void> {
  const { nodes, facts, rollout, progress } = run;
  const done: Step[] = [];
  const left = new Set(steps);
  const failures: string[] = [];
  const runStep = async (step: Step) => {
    const { host, action, summary, reboots = false } = step;
    const say = (line: string) => progress.set(host, line);
    const note = (line: string) => progress.note(`${host}: ${line}`);
    const node = facts.nodes.find(({ name }) => name === host)!;
    const stops = reboots || action === "remove" ||
      action === "configure" && await stopsEtcd(node.running!.text, node.wanted!.text);
    await rollout.awaitTurn(host, stops, say);
    left.delete(step);
    say(summary);
    await ACTIONS[action](nodes, node, { ...rollout.wait, say, note });
    done.push(step);
    // A new node is verified here only if etcd runs. The nodes of a new cluster have problems until
    // all steps are done.
    if (action === "add") facts.runsEtcd && await awaitNew(run, host, true);
    else if (action !== "bootstrap" && action !== "evict") await rollout.verify(host, say);
    progress.set(host, `${action}: done`, true);
  };
  progress.queue(steps.map(({ host }) => host));
  const workers = facts.nodes.filter((node) => !node.isControlPlane).map(({ name }) => name);
  for (const batch of batches(steps, workers, maxParallel)) {
    await Promise.all(batch.map((step) =>
      runStep(step).catch((error) => {
        const end = nodes.session.signal.aborted ? "the node continues on its own" : "failed";
        progress.set(step.host, `${step.action}: ${left.has(step) ? "not started" : end}`, true);
        failures.push(`${step.host}: ${refusalText(error)}`);
      })
    ));
    if (failures.length === 0) continue;
    const names = (some: Step[]) => some.map(({ action, host }) => `${action} ${host}`);
    throw new Error([...failures, stopLine(names(done), names([...left]))].join("\n"));
  }
}

/** Waits until a new node works, as far as the state of the cluster allows. */
async function awaitNew(run: Run, name: string, hasCluster: boolean): Promise<void> {
  const { nodes, facts, rollout, progress } = run;
  const say = (line: string) => progress.set(name, line);
  const { nodes: all } = facts;
  // No Node is Ready until the user has installed the pod network.
  const lacksNetwork = !all.some(({ listed }) => listed?.ready) &&
    all.some(({ wanted }) => wanted?.config.cluster.network?.cni?.name === "none");
  if (hasCluster && !lacksNetwork) return await rollout.verify(name, say, true);
  await waitUntil("the start of the node", async () => {
    const state = (await readStates(nodes.members())).find((one) => one.name === name)!;
    // Only control planes must answer. A worker may need Kubernetes to find the control planes,
    // which sign its certificate.
    if (state.isControlPlane && !answers(state)) return "waiting for the node to answer";
    if (hasCluster && !state.listed) return "waiting for the Node to register";
  }, { ...rollout.wait, say });
}

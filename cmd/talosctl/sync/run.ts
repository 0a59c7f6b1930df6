/** The sequence of `talosctl sync`: lock, plan, ask, back up, and run the steps. */
import { isDeepStrictEqual } from "node:util";
import { UsageError } from "$lib/cli/mod.ts";
import type { Overrides } from "$lib/config/mod.ts";
import { hasQuorum, isTalos } from "$lib/diagnosis/mod.ts";
import { answers, newProblems } from "$lib/rollout/state.ts";
import { messageOf } from "$lib/text/mod.ts";
import { openLocalPorts } from "../cluster/of_folder.ts";
import { localEndpoint } from "../cluster/state.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { readConfig, refusalText } from "../nodes/machine_configs.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";
import { Heartbeat } from "../output/heartbeat.ts";
import { preflight } from "../preflight/checks.ts";
import { ClusterCalls } from "../rollout/cluster.ts";
import type { Pace } from "../rollout/flags.ts";
import { failedStepLine, printResult, refusedRun, type RunResult } from "../rollout/result.ts";
import { Rollout, StopError } from "../rollout/rollout.ts";
import { readStates } from "../rollout/state.ts";
import type { Step as RolloutStep } from "../rollout/step.ts";
import { finishTakeover } from "../rollout/takeover.ts";
import { checkErasures } from "./erasures.ts";
import type { ArgumentPlan } from "./kernel_argument_plan.ts";
import { currentArgumentPlan } from "./kernel_arguments.ts";
import { changesKubernetes, runKubernetesStep } from "./kubernetes.ts";
import { awaitMove } from "./new_machines.ts";
import type { Nodes, Run } from "./nodes.ts";
import { type Facts, makePlan, type Plan, planLines, type Request, type Step } from "./plan.ts";
import { Progress } from "./progress.ts";
import { leavingNodes } from "./removal_plan.ts";
import { surveyWhenIdle } from "./rest.ts";
import { rolloutStep } from "./steps.ts";
import { survey } from "./survey.ts";

interface PlanOverrides extends Overrides {
  readonly allowDataLoss: boolean;
}

export interface SyncOptions extends Pace, PlanOverrides {
  readonly yes: boolean;
  readonly skipBackup: boolean;
  readonly maxParallel: number;
  readonly timeout: number;
}

/** Returns the plan, with the results of the preflight checks. */
export async function checkedPlan(
  nodes: Nodes,
  facts: Facts,
  request: Request,
  overrides: PlanOverrides,
): Promise<Plan> {
  const plan = makePlan(facts, request);
  const leaving = leavingNodes(facts.nodes, request);
  const staying = facts.nodes.filter((node) => node.fingerprint || !leaving.includes(node));
  const texts = staying.flatMap(({ name, running, wanted, change, fingerprint }) => {
    if (!wanted || !change && !fingerprint) return [];
    // The step for a new machine lists its warnings, each with the name of its patch.
    return { name, before: running?.text, after: wanted.text, hasShownWarnings: !running };
  });
  const calls = new ClusterCalls(nodes.members);
  const cluster = { client: nodes.controlPlanes(), calls, states: () => staying };
  const { warnings, refusals } = await preflight(texts, cluster, overrides);
  plan.notes.push(...warnings.map((line) => `warning: ${line}`));
  plan.refusals.push(...refusals);
  await checkErasures(nodes, facts, plan, overrides.allowDataLoss);
  return plan;
}

/** @throws {Error} unless the run is done */
export async function sync(nodes: Nodes, request: Request, options: SyncOptions): Promise<void> {
  const { folder, session: { out, host, signal } } = nodes;
  const redact = (text: string) => folder.redact(text);
  using progress = new Progress(host.stepsOutput, (text) => out.withCluster(redact(text)));
  // These clients outlive their step, because its undo needs them.
  using clients = new DisposableStack();
  const kubernetes = async () => {
    const endpoint = await localEndpoint(folder);
    return await clients.use(new KubeAccess(nodes.controlPlanes(), endpoint)).client();
  };
  await using rollout = new Rollout(nodes.members, {
    ...options,
    kubernetes,
    timeoutMs: options.timeout,
    signal,
    flags: nodes.session.selection.flags,
    heartbeat: new Heartbeat({
      note: progress.note,
      isLive: progress.isLive,
      progress: (host, line, hasEnded) => progress.set(host, line, hasEnded),
    }),
  });
  const run = { nodes, rollout, progress, kubernetes };
  const result = await planAndRun(run, request, options).catch((error) => {
    if (error instanceof UsageError || signal.aborted) throw error;
    return refusedRun(messageOf(error));
  });
  progress[Symbol.dispose]();
  printResult(out, result, redact);
}

/** @throws {Error} only before the first change */
async function planAndRun(
  { nodes, rollout, progress, kubernetes }: Omit<Run, "facts">,
  request: Request,
  options: SyncOptions,
): Promise<RunResult> {
  const { folder, session: { out } } = nodes;
  const { facts, verdicts } = await surveyWhenIdle(nodes, request, rollout);
  const plan = await checkedPlan(nodes, facts, request, options);
  for (const line of planLines(plan, out.withCluster)) out.text(folder.redact(line));
  if (plan.refusals.length > 0) return refusedRun(plan.refusals.join("\n"));
  for (const { nodes, summary, code, confirmed } of newProblems([], facts.nodes).causes) {
    if (confirmed) progress.note(`warning: ${nodes.join(", ")}: ${summary} [${code}]`);
  }
  if (plan.steps.length > 0) {
    if (!options.yes) {
      rollout.heartbeat.pause();
      await confirm(nodes);
    }
    await openLocalPorts(folder);
    if (!options.skipBackup) await backUp(nodes, facts, rollout.heartbeat);
  }
  const run = { nodes, facts, rollout, progress, kubernetes };
  const steps = new Map(
    plan.steps.filter((step) => !changesKubernetes(step))
      .map((step) => [step, rolloutStep(run, step)]),
  );
  const edits = [...steps.values()]
    .flatMap((step) => step.kind === "configure" ? [[step.host, step.edit] as const] : []);
  const intent = {
    steps: [...steps.values()],
    edits: new Map(edits),
    isBroad: plan.steps.some(({ action }) => action !== "configure" && action !== "unstage"),
    changesKubernetes: plan.steps.some(changesKubernetes),
    // The answer to the question can have taken long.
    ...options.yes && { states: facts.nodes.filter(({ name }) => !nodes.absent.has(name)) },
  };
  const result = await rollout.run(intent, async () => {
    await runSteps(run, plan.steps, steps, options.maxParallel);
    await finish(run, plan, request);
    const pending = [...new Set([...plan.pending, ...await settleArguments(run, plan.steps)])];
    const match = matchText(facts, request.selected.length < folder.nodes.length);
    return [summarize({ ...plan, pending }, match), ...verdicts].join("; ");
  });
  await finishTakeover(rollout, result);
  return result;
}

async function confirm({ session }: Nodes): Promise<void> {
  if (!session.host.interactive) {
    throw new UsageError("Cannot ask for confirmation without a terminal: add --yes");
  }
  if (!await session.confirm("Apply this plan?")) {
    throw new Error("Canceled; the plan was not applied.");
  }
}

function summarize({ steps, pending }: Plan, match: string): string {
  if (pending.length > 0) return `no steps remain, but ${pending.join("; and ")}`;
  return `${steps.length === 0 ? "nothing to do; " : ""}${match}`;
}

/** Says which nodes match the folder. Talos nodes are never compared with it. */
export function matchText({ nodes }: Facts, isPartial: boolean): string {
  const exception = nodes.some(isTalos) ? " (Talos nodes were not compared)" : "";
  return `the ${isPartial ? "selected nodes" : "nodes"} match the cluster folder${exception}`;
}

async function backUp(nodes: Nodes, facts: Facts, heartbeat: Heartbeat): Promise<void> {
  const { note } = heartbeat;
  const able = facts.nodes.filter((node) => hasQuorum(node) && node.running?.config.cluster.backup);
  if (able.length === 0) return;
  // Skip the backup if its settings change, so that a broken bucket cannot block its own repair.
  const isChanged = able.some(({ running, wanted }) =>
    !isDeepStrictEqual(running?.config.cluster.backup, wanted?.config.cluster.backup)
  );
  if (isChanged) return note("skipping the backup, because this rollout changes cluster.backup");
  heartbeat.begin("taking a backup");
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

/** The last line of a step that is done. */
const RESULTS: Readonly<Record<Step["action"], string>> = {
  unstage: "staged change discarded",
  upgrade: "running the new release",
  configure: "configuration applied",
  "set-extensions": "extensions updated",
  "set-kernel-args": "kernel arguments updated",
  add: "initial configuration applied",
  bootstrap: "etcd bootstrapped",
  "upgrade-k8s": "upgrade complete",
  "downgrade-k8s": "downgrade complete",
  "take-over": "taken over from Talos",
  remove: "left the cluster",
  evict: "removed from the cluster",
};

/** Runs the steps of a plan. Those that run together all end before the first error is thrown. */
async function runSteps(
  run: Run,
  planned: readonly Step[],
  steps: ReadonlyMap<Step, RolloutStep>,
  maxParallel: number,
): Promise<void> {
  const { facts, rollout, progress } = run;
  const runStep = async (step: Step) => {
    const { host, action } = step;
    try {
      if (changesKubernetes(step)) {
        await rollout.heartbeat.during(
          host,
          "checking the versions",
          () => runKubernetesStep(run, step),
        );
      } else await rollout.step(steps.get(step)!);
      if (action === "add") await followMove(run, host, willHaveCluster(facts, planned));
      // The nodes of a new cluster have problems until all steps are done.
      if (action === "add" && facts.runsEtcd) await awaitNew(run, host, true);
      rollout.heartbeat.progress(host, RESULTS[action], true);
    } catch (error) {
      const own = steps.get(step);
      const end = rollout.wait.signal.aborted
        ? "interrupted; the step continues on the node"
        : failedStepLine(own && rollout.stateOf(own));
      rollout.heartbeat.progress(host, end, true);
      throw error;
    }
  };
  progress.queue(planned.map(({ host }) => host));
  const workers = facts.nodes.filter((node) => !node.isControlPlane).map(({ name }) => name);
  for (const batch of batches(planned, workers, maxParallel)) {
    const ends = await Promise.allSettled(batch.map(runStep));
    const errors = ends.flatMap((end) => end.status === "rejected" ? [end.reason] : []);
    if (errors.length > 0) throw errors.find((one) => !(one instanceof StopError)) ?? errors[0];
  }
}

function willHaveCluster({ runsEtcd }: Facts, steps: readonly Step[]): boolean {
  return runsEtcd || steps.some(({ action }) => action === "bootstrap");
}

/** Waits for a new machine at its static address, if it moves. @throws {StopError} */
async function followMove(run: Run, host: string, hasCluster: boolean): Promise<void> {
  const { nodes, facts, rollout } = run;
  const node = facts.nodes.find(({ name }) => name === host)!;
  if (!node.currentAddress) return;
  if (!node.isControlPlane && !hasCluster) {
    // A worker may need Kubernetes to find the control planes, which sign its certificate.
    return rollout.heartbeat.note(`${host}: without a cluster, sync cannot confirm the move`);
  }
  const say = (line: string) => rollout.heartbeat.progress(host, line);
  const move = { address: node.node, sentConfig: node.wanted!.text };
  try {
    await awaitMove(() => nodes.client(host), move, { ...rollout.wait, say });
  } catch (error) {
    throw new StopError(`${host}: ${messageOf(error)}`);
  }
}

/** Does what is left after the steps. @throws {StopError} if the cluster still differs */
async function finish(run: Run, { steps, skipped }: Plan, request: Request): Promise<void> {
  const { nodes, facts, rollout, progress } = run;
  const hasCluster = willHaveCluster(facts, steps);
  // Wait for all new hosts, including those that an interrupted run has already configured.
  for (const name of request.fresh.keys()) {
    await awaitNew(run, name, hasCluster);
    rollout.heartbeat.progress(name, hasCluster ? "joined the cluster" : "configured", true);
  }
  await dismissRollbacks(run, request);
  if (skipped.length > 0) {
    throw new StopError([...skipped, "The nodes listed above were skipped."].join("\n"));
  }
  // An upgrade of Kubernetes changes only the tags of images. Differences remain if the folder also
  // names other registries.
  const hasRest = steps.some(({ action }) => action === "upgrade-k8s") &&
    (await survey(nodes, { ...request, fresh: new Map(), moving: new Map() })).nodes.some((
      { change },
    ) => change);
  if (hasRest) {
    throw new StopError(
      "Kubernetes was upgraded. Run the command again to apply the remaining changes.",
    );
  }
  if (hasCluster && !facts.runsEtcd) {
    progress.note('To access Kubernetes, run "talosctl kubeconfig".');
  }
}

/**
 * Asks the nodes whose kernel arguments the plan could only predict, and reinstalls new machines
 * that lack some: one from a disk image accepts its configuration without running an installer.
 *
 * @returns the differences that remain
 */
async function settleArguments(run: Run, planned: readonly Step[]): Promise<string[]> {
  const { nodes, facts } = run;
  const remaining: string[] = [];
  for (const { name: host, wanted, fingerprint } of facts.nodes) {
    const isUpgraded = planned.some((step) => step.host === host && step.action === "upgrade");
    const hasArguments = wanted?.config.machine.install?.extraKernelArgs?.length;
    if (!hasArguments || !(fingerprint || isUpgraded)) continue;
    // A new worker can't be asked before its cluster runs.
    const { summary, obstacle } = await currentArgumentPlan(() => nodes.client(host), wanted.config)
      .catch((): ArgumentPlan => ({ obstacle: "has not reported its kernel arguments yet" }));
    if (obstacle) remaining.push(`${host} ${obstacle}`);
    if (!summary) continue;
    const step: Step = { action: "set-kernel-args", host, summary };
    await runSteps(run, [step], new Map([[step, rolloutStep(run, step)]]), 1);
  }
  return remaining;
}

/**
 * Ends the report of a rollback on the nodes that match the folder, because the folder no longer
 * has the failed change. A node does so when it gets any configuration, also the one that it runs.
 */
async function dismissRollbacks({ nodes, facts }: Run, { selected }: Request): Promise<void> {
  const reporting = facts.nodes.filter(({ name, answer, running, change }) =>
    selected.includes(name) && running && !change &&
    answer?.problems.some(({ code }) => code === "config.rolledBack")
  );
  await Promise.allSettled(reporting.map(async ({ name }) => {
    const config = await readConfig(nodes.client(name));
    await config.apply(config.text, { immediate: true, onReboot: false });
  }));
}

/**
 * Waits until a new node works, as far as the state of the cluster allows.
 *
 * @throws {StopError} if it does not
 */
async function awaitNew(run: Run, name: string, hasCluster: boolean): Promise<void> {
  const { nodes, facts: { nodes: all }, rollout } = run;
  const say = (line: string) => rollout.heartbeat.progress(name, line);
  // No Node is Ready until the user has installed the pod network.
  const lacksNetwork = !all.some(({ listed }) => listed?.ready) &&
    all.some(({ wanted }) => wanted?.config.cluster.network?.cni?.name === "none");
  const startFault = async () => {
    const state = (await readStates(nodes.members())).find((one) => one.name === name)!;
    // Only control planes must answer. A worker may need Kubernetes to find the control planes,
    // which sign its certificate.
    if (state.isControlPlane && !answers(state)) return "waiting for the node to respond";
    if (!hasCluster || state.listed) return undefined;
    return state.listFault ?? "waiting for the Node to register";
  };
  try {
    if (hasCluster && !lacksNetwork) await rollout.verifyNew(name);
    else await waitUntil("the node to start", startFault, { ...rollout.wait, say });
  } catch (error) {
    throw new StopError(`${name}: ${refusalText(error)}`);
  }
}

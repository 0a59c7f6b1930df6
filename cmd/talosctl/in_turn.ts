/** Runs a rollout for the commands that take their nodes from the talosconfig or from `--nodes`. */
import type { Values } from "$lib/cli/mod.ts";
import type { NodeReport } from "$lib/diagnosis/mod.ts";
import { answers } from "$lib/rollout/state.ts";
import type { Client } from "./client/client.ts";
import { NodesError } from "./client/errors.ts";
import { talosFailure } from "./client/talos.ts";
import { KubeAccess } from "./kubernetes/access.ts";
import { type ApplyMode, type NodeConfig, readConfig } from "./nodes/machine_configs.ts";
import { ask, askCluster } from "./nodes/reports.ts";
import type { WaitLimit } from "./nodes/watch.ts";
import { encoding } from "./output/printer.ts";
import { findKubectlContext } from "./kubernetes/kubectl_context.ts";
import { preflight } from "./preflight/checks.ts";
import { nodeRefusals } from "./preflight/direct.ts";
import type { Session } from "./session.ts";
import { type ConfigEdit, describeEdit } from "./rollout/change.ts";
import { type CONFIG_RUN_FLAGS, readPace } from "./rollout/flags.ts";
import { printResult, refusedRun } from "./rollout/result.ts";
import { Rollout, type RolloutOptions, StopError } from "./rollout/rollout.ts";
import { type Member, readStates } from "./rollout/state.ts";
import type { DrainEffect, Step } from "./rollout/step.ts";

export type RunOptions = Partial<Omit<RolloutOptions, "signal" | "heartbeat" | "flags">>;

/**
 * Returns a rollout for these nodes and the rest of their cluster, once it has the lock.
 *
 * @param client returns the client to use. Its credentials can change during the run.
 */
export async function openRollout(
  session: Session,
  client: () => Client,
  nodes: readonly string[],
  options: RunOptions,
): Promise<Rollout> {
  const members: Member[] = [];
  await using stack = new AsyncDisposableStack();
  const rollout = new Rollout(() => members, {
    timeoutMs: 30 * 60_000,
    ...options,
    signal: session.signal,
    heartbeat: session.heartbeat,
    flags: session.selection.flags,
  });
  stack.use(rollout);
  rollout.heartbeat.begin("discovering the cluster's nodes");
  members.push(...await findMembers(client, nodes));
  await findKubectlContext(session);
  rollout.heartbeat.begin("reading node status");
  await rollout.lock();
  stack.move();
  return rollout;
}

/** Each node gets the configuration that `editOf` returns for it. */
interface Configuring {
  readonly kind: "configure";
  readonly mode: ApplyMode;
  editOf(node: string): Promise<ConfigEdit>;
  /** The text for every node, or undefined if it depends on the node's current one. */
  readonly commonText: string | undefined;
}

export interface Turns extends RunOptions {
  /** A verb for the result, such as `reboot`. */
  readonly action: string;
  readonly effect: Configuring | DrainEffect;
  /** Changes one node, and waits for its verdict. */
  change(client: Client, limit: WaitLimit): Promise<void>;
}

/**
 * Changes the nodes of `client` one after the other, and prints the result.
 *
 * @throws {Error} unless the run is done
 */
export async function changeInTurn(session: Session, client: Client, turns: Turns): Promise<void> {
  const hosts = [...new Set(client.nodes)];
  await using rollout = await openRollout(session, () => client, hosts, turns);
  const states = await readStates(rollout.members());
  const selected = states.filter(({ name }) => hosts.includes(name));
  const talos = selected.flatMap(({ name, talosVersion }) =>
    talosVersion ? [talosFailure(name, talosVersion)] : []
  );
  if (talos.length > 0) throw new NodesError(talos);
  const { action, effect } = turns;
  const steps: Step[] = [];
  const edits = new Map<string, ConfigEdit>();
  for (const { name: host } of selected.filter(answers)) {
    const run: Step["run"] = (_say, onTrial) =>
      changeOne(client.only(host), turns, { ...rollout.limit, onTrial });
    if (effect.kind === "drain") steps.push({ ...effect, host, action, run });
    else {
      const edit = await effect.editOf(host);
      edits.set(host, edit);
      steps.push({ kind: "configure", edit, host, action, run });
    }
  }
  if (effect.kind === "configure") {
    const texts = [...edits].map(([name, { before, after }]) => ({ name, before, after }));
    const cluster = { client, calls: rollout.cluster, states: () => states };
    // A file with one machine's name is also wrong for the others while that machine is down.
    const { commonText: after } = effect;
    const silent = selected.filter((state) => !answers(state));
    const intended = [...texts, ...after ? silent.map(({ name }) => ({ name, after })) : []];
    const { warnings, refusals } = await preflight(intended, cluster, effect.mode);
    for (const line of warnings) session.out.note(`warning: ${line}`);
    // The last node must not refuse a change that the others already run.
    refusals.push(...await nodeRefusals(client, texts, effect.mode));
    if (refusals.length > 0) return printResult(session.out, refusedRun(refusals.join("\n")));
  }
  const skipped = selected.filter((state) => !answers(state))
    .map(({ name, error }) => `${name}: skipped: ${error}`);
  const isBroad = effect.kind === "drain";
  const result = await rollout.run({ steps, edits, states, isBroad }, async () => {
    for (const step of steps) await rollout.step(step);
    if (skipped.length > 0) throw new StopError(skipped.join("\n"));
    return `finished on ${steps.length} nodes, and the health checks passed`;
  });
  printResult(session.out, result);
}

async function changeOne(client: Client, turns: Turns, limit: WaitLimit): Promise<void> {
  await turns.change(client, limit);
  if (client.failures.length > 0) throw new NodesError(client.failures);
}

/** How a command changes the configuration of each node. */
export interface ConfigUpdate {
  readonly mode: ApplyMode;
  /** Returns a node's new text. `running` is undefined if the current one cannot be read. */
  textOf(running: NodeConfig | undefined): Promise<string>;
  /** Sends the change to the client's nodes, and waits for their verdicts. */
  send(client: Client, mode: ApplyMode): Promise<void>;
}

/**
 * Like `changeInTurn()`, for `apply-config` and `patch`.
 *
 * @param kubernetesEndpoint replaces the Kubernetes endpoint, unless it is empty
 */
export async function configureInTurn(
  session: Session,
  client: Client,
  { mode, textOf, send }: ConfigUpdate,
  flags: Values<typeof CONFIG_RUN_FLAGS>,
  kubernetesEndpoint: string,
): Promise<void> {
  session.out.encode = await encoding(flags.output);
  using access = new KubeAccess(client.withoutNodes(), kubernetesEndpoint);
  await changeInTurn(session, client, {
    kubernetes: () => access.client(),
    ...await readPace(flags),
    action: "configure",
    force: mode.force || mode.skipTrial,
    skipWorkloadCheck: mode.skipWorkloadCheck || mode.skipTrial,
    neverUndoes: mode.skipTrial,
    effect: {
      kind: "configure",
      mode,
      commonText: await textOf(undefined).catch(() => undefined),
      async editOf(node) {
        const config = await readConfig(client.only(node));
        return describeEdit(config.text, await textOf(config), mode);
      },
    },
    change: (node, { onTrial }) => send(node, { ...mode, onTrial }),
  });
}

/**
 * Returns whether two reports come from one machine. The proof of the role must match too, because
 * a worker can claim the host name of a control plane.
 */
function isSame(a: NodeReport, b: NodeReport): boolean {
  if (a.node === b.node) return true;
  return a.answer !== undefined && a.answer.hostname === b.answer?.hostname &&
    a.isProven === b.isProven;
}

/** Returns the given nodes, followed by the other nodes of their cluster. */
export async function findMembers(
  client: () => Client,
  nodes: readonly string[],
): Promise<Member[]> {
  await client().balancer.connection();
  const [{ reports }, ...named] = await Promise.all([
    askCluster(client().withoutNodes()),
    ...nodes.map(async (node) => ({ ...await ask(client().only(node), node), node })),
  ]);
  const others = reports.filter((report) =>
    !report.absence && !named.some((one) => isSame(one, report))
  );
  return [...named, ...others].map((
    { node, target = node, answer, isProven, talosVersion }: NodeReport,
  ) => ({
    name: node,
    address: node,
    talosVersion,
    isControlPlane: answer && !talosVersion
      ? !!isProven
      : reports.some((one) => one.node === node && one.isControlPlane),
    // A rollout's undo must also reach a node that the change has renamed.
    client: () => client().only(target).expecting(undefined),
  }));
}

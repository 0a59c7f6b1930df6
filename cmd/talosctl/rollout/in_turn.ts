/**
 * Lets `apply-config`, `patch`, `upgrade` and `reboot` change one node at a time, as `sync` does.
 */
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import type { NodeReport } from "../output/evidence.ts";
import { ask, askCluster } from "../nodes/reports.ts";
import type { Session } from "../session.ts";
import { Rollout, stopLine } from "./rollout.ts";
import { answers, type Member, readStates } from "./state.ts";

export interface Turns {
  readonly timeoutMs?: number;
  /** Whether the change stops the etcd member of this control plane. */
  stops(node: string): boolean | Promise<boolean>;
  /** Changes one node, and waits for its verdict. */
  change(client: Client): Promise<void>;
}

/** Changes the nodes of `client` one after the other. Errors are added to `client.failures`. */
export async function changeInTurn(
  { out, signal }: Session,
  client: Client,
  { timeoutMs = 30 * 60_000, stops, change }: Turns,
): Promise<void> {
  const left = [...new Set(client.nodes)];
  const members = await findMembers(client, left);
  await using rollout = new Rollout(() => members, { timeoutMs, signal, say: (l) => out.note(l) });
  await rollout.lock();
  rollout.before = await readStates(members);
  const done: string[] = [];
  for (const state of rollout.before.slice(0, left.length)) {
    const node = left.shift()!;
    const one = client.only(node);
    const say = (line: string) => out.note(`${node}: ${line}`);
    if (!answers(state)) {
      client.failures.push({ node, reason: `skipped: ${state.error}` });
      continue;
    }
    try {
      await rollout.awaitTurn(node, !!state.isControlPlane && await stops(node), say);
      await change(one);
      if (one.failures.length > 0) throw new NodesError(one.failures);
      done.push(node);
      await rollout.verify(node, say);
    } catch (error) {
      if (done.length > 0 || !signal.aborted) out.note(stopLine(done, left));
      signal.throwIfAborted();
      return void client.failures.push(failureOf(node, error));
    }
  }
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
async function findMembers(client: Client, nodes: readonly string[]): Promise<Member[]> {
  await client.balancer.connection();
  const [{ reports }, ...named] = await Promise.all([
    askCluster(client.withoutNodes()),
    ...nodes.map(async (node) => ({ ...await ask(client.only(node), node), node })),
  ]);
  const others = reports.filter((report) =>
    !report.absence && !named.some((one) => isSame(one, report))
  );
  return [...named, ...others].map(({ node, target = node, answer, isProven }: NodeReport) => ({
    name: node,
    address: node,
    isControlPlane: answer
      ? !!isProven
      : reports.some((one) => one.node === node && one.isControlPlane),
    client: () => client.only(target),
  }));
}

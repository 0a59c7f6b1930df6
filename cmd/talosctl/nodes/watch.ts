/** Follows the nodes of a command after a request, by comparing their states before and after. */
import { messageOf } from "$lib/text/mod.ts";
import type { Client } from "../client/client.ts";
import { isNotFound, NodesError } from "../client/errors.ts";
import type { Session } from "../session.ts";
import { refusalText } from "./machine_configs.ts";
import type { WaitOptions } from "./upgrade_wait.ts";

/** How long to wait for a node, by which clock, and whom to tell about its trial. */
export type WaitLimit = Pick<WaitOptions, "timeoutMs" | "clock" | "onTrial">;

/** A node with its state before a request, and a function that reads the state again. */
interface Watched<State, Before = State> {
  readonly node: string;
  /** Creates a client for each request, so that each collects its own failures. */
  readonly newClient: () => Client;
  readonly look: () => Promise<State>;
  readonly before: Before;
}

/** Reads the state of each node. If that fails, `before` is the reason. */
export function watchNodes<State>(
  client: Client,
  read: (newClient: () => Client) => Promise<State>,
): Promise<Watched<State, State | string>[]> {
  // Without nodes the request is for the endpoint itself.
  const nodes = client.nodes.length > 0
    ? client.nodes.map((node) => ({ node, newClient: () => client.only(node) }))
    : [{ node: "node", newClient: () => client.withSignal(client.signal) }];
  return Promise.all(nodes.map(async ({ node, newClient }) => {
    const look = () => read(newClient);
    const before = await look().catch((error) => {
      // A node that is down must not hold up the others. A machine that was not started from its
      // disk has no releases, and refuses an upgrade with the reason.
      if (error instanceof NodesError || isNotFound(error)) return refusalText(error);
      throw error;
    });
    return { node, newClient, look, before };
  }));
}

/** Waits for all nodes that have accepted a request. Errors become failures of `client`. */
export async function followNodes<State extends object>(
  { session: { signal, out, heartbeat }, client, action, limit }: {
    session: Session;
    client: Client;
    action: string;
    limit: WaitLimit;
  },
  nodes: readonly Watched<State, State | string>[],
  follow: (node: Watched<State>, options: WaitOptions) => Promise<void>,
): Promise<void> {
  const refused = new Set(client.failures.map(({ node }) => node));
  const explain = () => out.note(`stopped waiting; the ${action} continues on the nodes`);
  signal.addEventListener("abort", explain);
  await Promise.all(nodes.map(async ({ node, before, ...rest }) => {
    if (refused.has(node)) return;
    const say = (line: string) => heartbeat.progress(node, line);
    try {
      if (typeof before === "string") {
        throw new Error(`The ${action} has started, but its progress cannot be tracked: ${before}`);
      }
      const work = () => follow({ node, before, ...rest }, { ...limit, say, signal });
      await heartbeat.during(node, `waiting for the ${action}`, work);
    } catch (error) {
      signal.throwIfAborted();
      client.failures.push({ node, reason: messageOf(error) });
    }
  }));
  signal.removeEventListener("abort", explain);
}

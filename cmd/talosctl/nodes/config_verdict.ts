/** Waits for a node's verdict on a change of its configuration. */
import { isIP } from "node:net";
import { ConfigChange, type ConfigChangeSpec } from "$lib/resources/mod.ts";
import { limitedList, quoted } from "$lib/text/mod.ts";
import type { Answer, Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { listSpecs } from "../client/resources.ts";
import type { Session } from "../session.ts";
import { type WaitOptions, waitUntil } from "./upgrade_wait.ts";

/** Names a change in the response of a node. Talos nodes have no trials, and send 0. */
export interface ChangeReference {
  readonly change: number;
  readonly changeTime: string;
}

/** A node has not passed the trial of a change. */
export class TrialError extends Error {
  override readonly name = "TrialError";
}

/** Time for a node to answer. One that has lost its address does not refuse connections. */
const ANSWER_MS = 5_000;
const POLL_MS = 500;
const MAX_NAMED_PODS = 20;
/** The longest valid `namespace/name`. */
const MAX_POD_LENGTH = 317;

/** Returns the last changes of one node, the oldest first. @throws {Error} if it does not answer */
export async function readChanges(client: Client): Promise<ConfigChangeSpec[]> {
  const changes = await listSpecs(client, ConfigChange, { timeoutMs: ANSWER_MS });
  if (client.failures.length > 0) throw new NodesError(client.failures.splice(0));
  return changes.toSorted((a, b) => a.number - b.number);
}

/** Names the pods that were evicted under these changes, if any. The names are untrusted. */
export function evictionText(changes: readonly ConfigChangeSpec[]): string | undefined {
  const listed = changes.flatMap(({ evictedPods }) => evictedPods ?? []);
  const pods = new Set(listed.filter((pod) => typeof pod === "string"));
  if (pods.size === 0) return undefined;
  const names = [...pods].map((pod) => quoted(pod.slice(0, MAX_POD_LENGTH)));
  return `the kubelet evicted ${limitedList(names, MAX_NAMED_PODS)}`;
}

/** Returns the change, or undefined if these are the changes of another node. */
function findChange(changes: readonly ConfigChangeSpec[], { change, changeTime }: ChangeReference) {
  return changes.find(({ number, time = "" }) => number === change && time === changeTime);
}

/**
 * Waits until a node has kept a change, and reports what it waits for.
 *
 * @param read returns the changes of the node
 * @returns false if the change has had no trial, or another one has replaced it
 * @throws {TrialError} with the cause, if the change has failed
 */
export async function awaitVerdict(
  reference: ChangeReference,
  read: () => Promise<readonly ConfigChangeSpec[]>,
  options: WaitOptions,
): Promise<boolean> {
  if (reference.change === 0) return false;
  let found: ConfigChangeSpec | undefined;
  const say = (line: string) => line === "" || options.say(line);
  await waitUntil("the change to finish", async () => {
    found = findChange(await read().catch(() => []), reference);
    if (!found) return "waiting for the node to respond";
    if (found.state === "staged") return "waiting for the reboot";
    if (found.state !== "trial") return undefined;
    options.onTrial?.(found.watchesPods === true);
    return found.detail && `on trial, waiting: ${found.detail}`;
  }, { pollMs: POLL_MS, ...options, say });
  const { state, detail } = found!;
  const evictions = evictionText([found!]);
  const loss = evictions ? `; ${evictions}, and a rollback cannot restore evicted pods` : "";
  const warn = options.warn ?? options.say;
  if (state === "kept" && detail) warn(`warning: ${detail}`);
  if (state === "kept" && evictions) warn(`warning: ${evictions} during the trial`);
  if (state === "replaced") {
    options.say("another change replaced this one before its health checks finished");
  }
  if (state === "failed") {
    throw new TrialError(`the change failed and cannot be rolled back: ${detail}${loss}`);
  }
  if (state === "rolledBack") throw new TrialError(`the change was rolled back: ${detail}${loss}`);
  return state !== "replaced";
}

/**
 * Returns a `read` for `awaitVerdict` that also looks for the node at the addresses that the change
 * gives it. It reconnects each time, because connections to an address that is gone only hang.
 */
export function followNode(
  session: Pick<Session, "separateClient">,
  { node, named, addresses, reference, say, onAnswer }: Omit<Answer<unknown>, "message"> & {
    readonly addresses: readonly string[];
    readonly reference: ChangeReference;
    readonly say: (line: string) => void;
    /** Gets the new address at which the node has answered, or undefined for the old one. */
    readonly onAnswer?: (address?: string) => void;
  },
): () => Promise<readonly ConfigChangeSpec[]> {
  let isMoved = false;
  const readAt = async (nodes: readonly string[], endpoint?: string) => {
    using client = await session.separateClient(nodes, endpoint);
    const changes = await readChanges(client);
    if (!findChange(changes, reference)) throw new Error("a different node responded");
    return changes;
  };
  const elsewhere = addresses.filter((address) => address !== node && isIP(address) !== 0);
  // Ports of a local cluster are forwarded to loopback. Its addresses do not exist on this host.
  const isForwarded = /^(127\.|localhost|\[?::1\b)/.test(node);
  const search = () =>
    Promise.any(elsewhere.flatMap((address) => {
      const ways = [readAt([address]), ...isForwarded ? [] : [readAt([], address)]];
      return ways.map(async (changes) => ({ address, changes: await changes }));
    }));
  return async () => {
    if (!isMoved) {
      const changes = await readAt(named ? [node] : []).catch(() => undefined);
      onAnswer?.();
      if (changes) return changes;
    }
    const hadMoved = isMoved;
    isMoved = false;
    const { address, changes } = await search();
    if (!hadMoved) say(`the node is now reachable at ${address}`);
    onAnswer?.(address);
    isMoved = true;
    return changes;
  };
}

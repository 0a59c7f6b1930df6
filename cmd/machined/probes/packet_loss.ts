/** The probe that measures the loss and the delay of packets to other nodes. */
import type { Problem } from "$lib/problems/mod.ts";
import type { ProbeContext, ProbeResult } from "./context.ts";
import { measurePath, type PathQuality } from "./ping_series.ts";
import { MAX_PEERS, remotePods, sample } from "./targets.ts";

/** One lost packet of a series can be chance. */
const MIN_LOST = 2;
/** A round trip between two continents takes less. */
const MIN_DELAY_MS = 250;

/** The way to another node, which is named by its address or by its Node. */
export interface MeasuredPath extends PathQuality {
  readonly node: string;
}

/** Pings a few other nodes through the pod network. Other probes report those that never answer. */
export async function packetLossProbe(context: ProbeContext): Promise<ProbeResult> {
  const measured = await Promise.all((await findTargets(context)).map(async ({ node, address }) => {
    const quality = await measurePath(address, context.signal);
    return quality ? [{ node, ...quality }] : [];
  }));
  const paths = measured.flat();
  return paths.length === 0 ? undefined : pathProblems(paths);
}

/** Returns one address in the pod network for each of a few other nodes. */
async function findTargets(context: ProbeContext) {
  const peers = (await context.peers()).map(({ host, address }) => ({ node: host, address }));
  const targets = peers.length > 0 ? peers : await remotePods(context);
  const byNode = new Map(targets.map(({ node, address }) => [node, { node, address }]));
  return sample([...byNode.values()], MAX_PEERS);
}

/** Returns a problem for each bad path. If all of several paths are bad, it blames this node. */
export function pathProblems(paths: readonly MeasuredPath[]): Problem[] {
  const code = "pods.packetLoss";
  const bad = paths.filter(({ lost, delayMs }) => lost >= MIN_LOST || delayMs >= MIN_DELAY_MS);
  if (bad.length < 2 || bad.length < paths.length) {
    return bad.map((path) => ({ code, subject: path.node, detail: describePath(path) }));
  }
  const detail = `connectivity to every tested node is degraded: ${
    bad.map(describePath).join("; ")
  }`;
  // The other nodes notice the same on their way to this one.
  return [{ code, subject: "", detail, explains: [`cluster:${code}`] }];
}

function describePath({ node, sent, lost, delayMs }: MeasuredPath): string {
  const percent = Math.round(100 * lost / sent);
  return `${lost} of ${sent} pings to ${node} were lost (${percent}%), and replies ` +
    `took ${delayMs} ms`;
}

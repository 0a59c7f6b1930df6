/**
 * Checks TCP and UDP between pods on different nodes, with the ready CoreDNS pods as targets.
 * Broken checksum offload drops both while ping still works.
 */
import { type Endpoints, ENDPOINTS_FIELDS, TYPES } from "$lib/kube/mod.ts";
import { explaining, type Problem } from "$lib/problems/mod.ts";
import { type Probe, type ProbeContext, READ_MS } from "./context.ts";
import { DNS_PORT, type Origin, ping, reachesTcp, reachesUdp, resolve } from "./packets.ts";
import { peerOfPod, SMALL_PING_BYTES } from "./peers.ts";
import { sample, type Service } from "./targets.ts";
import { counts, dnsQuestion, dnsService, fromPod } from "./traffic.ts";

const MAX_TARGETS = 3;
/** How many further nodes are tried to find out which end of a broken path is at fault. */
const MAX_COMPARED = 2;
/** After a first failure, this many attempts run at once, so packet loss doesn't fail a path. */
const RETRY = { attempts: 8, limitMs: 2_000 } as const;
/** The discard port, on which nothing listens. */
const CLOSED_PORT = 9;

type Sender = Origin & { readonly resolvConf?: string };

/** An address in the pod network of another node. */
export interface Target {
  readonly node: string;
  readonly address: string;
}

/** Which protocols got a response from a target. */
export interface Path extends Target {
  readonly ping: boolean;
  readonly tcp: boolean;
  readonly udp: boolean;
}

function works({ tcp, udp }: Path): boolean {
  return tcp && udp;
}

/** A target that ignores pings may be off or gone. Other checks report that. */
function isBroken(path: Path): boolean {
  return path.ping && !works(path);
}

/** Returns the ready CoreDNS pods on other nodes. A replacement may use other ports than 53. */
export function dnsTargets(endpoints: Endpoints | undefined, ownNode: string): Target[] {
  return (endpoints?.subsets ?? [])
    .filter(({ ports = [] }) =>
      ["TCP", "UDP"].every((wanted) =>
        ports.some(({ port, protocol }) => port === DNS_PORT && protocol === wanted)
      )
    )
    .flatMap(({ addresses = [] }) => addresses)
    .map(({ ip, nodeName = "" }) => ({ node: nodeName, address: ip }))
    .filter(({ node }) => node !== "" && node !== ownNode);
}

/**
 * Tries each protocol `attempts` times at once. The target's kernel can send all the responses, so
 * a CoreDNS that is busy, hung or exiting doesn't look like a network fault.
 */
export async function tryPath(origin: Sender, target: Target, attempts = 1): Promise<Path> {
  const { address } = target;
  // CoreDNS answers this name itself, so an offline cluster makes no difference.
  const { name } = dnsQuestion(origin.resolvConf ?? "");
  const passes = async (attempt: () => Promise<boolean>) =>
    (await Promise.all(Array.from({ length: attempts }, attempt))).includes(true);
  const [echo, tcp, closedPort, query] = await Promise.all([
    passes(async () => await ping(origin, address, SMALL_PING_BYTES) === "answered"),
    passes(() => reachesTcp(origin, address, DNS_PORT)),
    // This goes first: a kernel sends only a few ICMP errors in a row, and queries use them up.
    passes(() => reachesUdp(origin, address, CLOSED_PORT)),
    passes(async () => await resolve(origin, address, name) !== undefined),
  ]);
  // A closed port replies with ICMP, which also passes a path that drops incoming TCP and UDP.
  return { ...target, ping: echo, tcp, udp: query || closedPort && tcp };
}

export interface TransportFacts {
  readonly ownNode: string;
  /** The paths to CoreDNS pods. */
  readonly paths: readonly Path[];
  /** The addresses of the CoreDNS pods that were still ready after the measurement. */
  readonly stillReady: readonly string[];
  /** The paths to further nodes. They only decide which node is blamed. */
  readonly compared: readonly Path[];
  readonly isTrial: boolean;
}

/** Returns the broken paths as problems, or undefined if no path allows a conclusion. */
export function transportProblems(facts: TransportFacts): Problem[] | undefined {
  const { ownNode, stillReady, compared, isTrial } = facts;
  const code = "pods.transportBlocked";
  const paths = facts.paths.filter(({ address }) => stillReady.includes(address));
  const broken = paths.filter(isBroken);
  const [first] = broken;
  if (!first) return paths.some(works) ? [] : undefined;
  const working = [...paths, ...compared].filter(works);
  if (working.length > 0) {
    // This node's side works, so its change isn't to blame.
    if (isTrial) return [];
    // If another pod on the same node responds, the path between the nodes works.
    return broken.filter(({ node }) => !working.some((path) => path.node === node))
      .map((path) => ({
        code,
        subject: path.node,
        detail: `${
          symptom(path, [path.node])
        }; other nodes respond, so the problem is on that node`,
      }));
  }
  const nodes = [...new Set([...broken, ...compared.filter(isBroken)].map(({ node }) => node))];
  if (nodes.length === 1) {
    const detail = `${symptom(first, nodes)}; the problem is on ${first.node} or on ${ownNode}`;
    return [{ code, subject: "", detail }];
  }
  const detail = `${symptom(first, nodes)}; every path from ${ownNode} fails, so the problem is ` +
    "probably on that node";
  const effects = [`cluster:${code}/${ownNode}`, "cluster:pods.noDns"];
  return [explaining({ code, subject: "", detail }, ...effects)];
}

function symptom({ tcp, udp }: Path, nodes: readonly string[]): string {
  const lost = [...tcp ? [] : ["TCP"], ...udp ? [] : ["UDP"]].join(" or ");
  return `pods on ${nodes.toSorted().join(", ")} respond to ping, but not to ${lost} ` +
    `on port ${DNS_PORT}`;
}

export const transportProbe: Probe = fromPod(async (context, pod) => {
  const { kube, node: { metadata: { name: ownNode } }, isTrial, signal } = context;
  const dns = dnsService(dnsQuestion(pod.resolvConf).server ?? "");
  const call = { signal, timeoutMs: READ_MS };
  const readTargets = async () => {
    const fields = ENDPOINTS_FIELDS;
    const endpoints = await kube.find<Endpoints>(TYPES.endpoints, dns, { ...call, fields });
    return dnsTargets(endpoints, ownNode);
  };
  const targets = sample(await readTargets(), MAX_TARGETS);
  const tried = await Promise.all(targets.map((target) => tryPath(pod, target)));
  if (!tried.some(isBroken)) return tried.some(works) ? [] : undefined;
  // Policies often allow only DNS over UDP, so they also count as intended in a trial.
  const service = await kube.find<Service>(TYPES.services, dns, call);
  if (!await counts({ ...context, isTrial: false }, service)) return undefined;
  const origin = { ...pod, limitMs: RETRY.limitMs };
  const [paths, compared] = await Promise.all([
    Promise.all(tried.map((path) => isBroken(path) ? tryPath(origin, path, RETRY.attempts) : path)),
    tryOtherNodes(context, origin, targets),
  ]);
  const stillReady = (await readTargets()).map(({ address }) => address);
  return transportProblems({ ownNode, paths, stillReady, compared, isTrial });
});

/** Tries flannel's tunnel address on nodes that have no target. A closed port responds, too. */
async function tryOtherNodes(
  { node, peers, signal }: ProbeContext,
  origin: Sender,
  targets: readonly Target[],
): Promise<Path[]> {
  const known = await peers();
  const triedHosts = targets.map(({ address }) => peerOfPod(node, known, address)?.host);
  const isIpv6 = targets.some(({ address }) => address.includes(":"));
  const others = known.filter(({ address, host }) =>
    address.includes(":") === isIpv6 && !triedHosts.includes(host)
  );
  const paths = sample(others, MAX_COMPARED).map(async ({ address, host }) => {
    const [inTunnel, outside] = await Promise.all([
      tryPath(origin, { node: host, address }, RETRY.attempts),
      tryPath({ signal }, { node: host, address: host }),
    ]);
    // If that node's firewall drops these packets anyway, its silence proves nothing.
    return works(inTunnel) || works(outside) ? [inTunnel] : [];
  });
  return (await Promise.all(paths)).flat();
}

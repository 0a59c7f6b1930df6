/**
 * Finds the part that is at fault if a Service does not answer. It calls the Service's endpoints
 * directly, which tells the proxy from the network and from the server. Trials do not wait for it.
 */
import type { Endpoints } from "$lib/kube/mod.ts";
import { type Advice, advice } from "$lib/problems/mod.ts";
import { connects, type Origin, ping, resolve } from "./packets.ts";
import { SMALL_PING_BYTES } from "./peers.ts";
import { MAX_PEERS } from "./targets.ts";

/** What the tests have shown. Without a remedy, the endpoints answer, so the proxy is next. */
export interface ServiceFault {
  /** The end of the problem's detail. */
  readonly finding: string;
  readonly remedy?: Advice;
}

function readyEndpoints(endpoints: Endpoints | undefined) {
  return (endpoints?.subsets ?? []).flatMap(({ addresses = [], ports = [] }) =>
    addresses.map(({ ip }) => ({ address: ip, port: ports[0]?.port ?? 0 }))
  ).slice(0, MAX_PEERS);
}

/** Each test runs so many times at once, because packets can be lost. */
const ATTEMPTS = 4;

/** Returns whether a test passes for at least one of the targets. */
async function passesForAny<T>(targets: readonly T[], test: (target: T) => Promise<boolean>) {
  const attempts = targets.flatMap((target) =>
    Array.from({ length: ATTEMPTS }, () => test(target))
  );
  return (await Promise.all(attempts)).includes(true);
}

function answersPing(origin: Origin, targets: readonly { readonly address: string }[]) {
  return passesForAny(
    targets,
    async ({ address }) => await ping(origin, address, SMALL_PING_BYTES) === "answered",
  );
}

/** Explains why the Service of the API server accepts no connection from `origin`. */
export async function explainServiceSilence(
  origin: Origin,
  endpoints: Endpoints | undefined,
): Promise<ServiceFault> {
  const targets = readyEndpoints(endpoints);
  const [first] = targets;
  if (!first) {
    return {
      finding: "the Service has no endpoints",
      remedy: advice("service.findSilence"),
    };
  }
  const [isOpen, isOn] = await Promise.all([
    passesForAny(targets, ({ address, port }) => connects(origin, address, port)),
    answersPing(origin, targets),
  ]);
  if (isOpen) return { finding: "the Service's endpoint accepts connections" };
  const finding =
    `this node cannot connect to the Service's endpoint ${first.address} on port ${first.port}`;
  if (!isOn) return { finding, remedy: advice("service.findSilence") };
  return {
    finding: `${finding}, although that host responds to ping`,
    remedy: advice("service.openEndpoint"),
  };
}

/** Explains why the Service of the cluster's DNS does not answer a query for `name`. */
export async function explainDnsSilence(
  origin: Origin,
  endpoints: Endpoints | undefined,
  name: string,
): Promise<ServiceFault> {
  const targets = readyEndpoints(endpoints);
  const [answersQuery, isOn] = await Promise.all([
    passesForAny(targets, async ({ address }) => !!await resolve(origin, address, name)),
    answersPing(origin, targets),
  ]);
  if (answersQuery) return { finding: "the DNS pods respond when queried directly" };
  if (!isOn) {
    return {
      finding: "the DNS pods do not respond to ping either",
      remedy: advice("service.findSilence"),
    };
  }
  return {
    finding: "the DNS pods respond to ping, but not to queries",
    remedy: advice("dns.openPort"),
  };
}

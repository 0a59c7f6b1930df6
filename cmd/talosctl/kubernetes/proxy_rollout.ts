/** Gives the DaemonSet of kube-proxy another image, and waits for its pods. */
import { retry } from "$lib/clock/mod.ts";
import { condition } from "$lib/kube/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { POLL_MS, waitUntil } from "../nodes/upgrade_wait.ts";
import type { CheckDeps, UpgradeOptions } from "./upgrade_checks.ts";

/** How long Kubernetes may be silent before a way back continues without it. */
const SILENCE_MS = 60_000;

export interface ProxyDeps extends Pick<CheckDeps, "nodes" | "say" | "warn"> {
  /** Returns the DaemonSet of kube-proxy, or undefined if it is disabled. */
  proxy(): Promise<DaemonSet | undefined>;
  setProxyImage(container: string, image: string): Promise<void>;
}

export function proxyContainer(
  set: DaemonSet | undefined,
): { name: string; image?: string } | undefined {
  return set?.spec?.template?.spec?.containers?.[0];
}

/** @throws {Error} if its pods do not run the image in time */
export async function rollOutProxy(
  deps: ProxyDeps,
  options: UpgradeOptions,
  image: string,
): Promise<void> {
  const container = proxyContainer(await deps.proxy());
  if (container && container.image !== image) await deps.setProxyImage(container.name, image);
  let down: string[] = [];
  await waitUntil("the new kube-proxy", async () => {
    const fault = rolloutFault(await deps.proxy(), image);
    if (fault === undefined) return undefined;
    // While a node is down, its pod is not ready, and Kubernetes does not replace the other pods.
    down = (await deps.nodes()).filter(({ status }) => !condition(status?.conditions, "Ready"))
      .map(({ metadata }) => metadata.name);
    return down.length > 0 ? undefined : fault;
  }, { ...options, say: (line) => deps.say(` > kube-proxy: ${line}`) });
  if (down.length > 0) {
    return deps.say(
      ` < kube-proxy: the update will finish once these nodes are ready: ${down.join(", ")}`,
    );
  }
  deps.say(" < kube-proxy: successfully updated");
}

/** Returns the image in the DaemonSet. It only warns if Kubernetes does not answer. */
export async function proxyImage(
  deps: ProxyDeps,
  { signal, timeoutMs, pollMs = POLL_MS }: UpgradeOptions,
): Promise<string | undefined> {
  const attempts = { pauseMs: pollMs, limitMs: Math.min(timeoutMs, SILENCE_MS), signal };
  try {
    return proxyContainer(await retry(() => deps.proxy(), attempts))?.image;
  } catch (error) {
    signal.throwIfAborted();
    deps.warn(
      ` > warning: the kube-proxy pods may stay on their current version: ${messageOf(error)}`,
    );
    return undefined;
  }
}

/** Like `rollOutProxy()`, for a way back, which must go on while Kubernetes is down. */
export async function restoreProxy(
  deps: ProxyDeps,
  options: UpgradeOptions,
  image: string,
): Promise<void> {
  if (await proxyImage(deps, options) !== undefined) await rollOutProxy(deps, options, image);
}

/** The parts of the kube-proxy DaemonSet that are used here. */
export interface DaemonSet {
  readonly metadata: { readonly generation?: number };
  readonly spec?: {
    readonly template?: {
      readonly spec?: { readonly containers?: readonly { name: string; image?: string }[] };
    };
  };
  readonly status?: {
    readonly observedGeneration?: number;
    readonly desiredNumberScheduled?: number;
    readonly updatedNumberScheduled?: number;
    readonly numberReady?: number;
  };
}

/** Returns why a DaemonSet is not rolled out, or undefined if it is. */
export function rolloutFault(set: DaemonSet | undefined, image: string): string | undefined {
  if (proxyContainer(set)?.image !== image) {
    return `waiting for the DaemonSet to use "${image}"`;
  }
  const { observedGeneration = 0, desiredNumberScheduled: wanted = 0 } = set?.status ?? {};
  if (observedGeneration < (set?.metadata.generation ?? 0)) {
    return "waiting for the DaemonSet controller to process the change";
  }
  const { updatedNumberScheduled: updated = 0, numberReady: ready = 0 } = set?.status ?? {};
  if (updated < wanted) return `waiting: ${updated} of ${wanted} pods are updated`;
  return ready < wanted ? `waiting: ${ready} of ${wanted} pods are ready` : undefined;
}

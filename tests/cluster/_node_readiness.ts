/** Logs why nodes aren't Ready while a test runs. It never fails the test. */
import { join } from "node:path";
import { pollUntil } from "$lib/clock/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { Kubectl } from "../support/kubectl.ts";
import { say } from "../support/served_images.ts";
import type { ContainerCluster } from "./containers.ts";

/** A kubelet updates its status every 10 seconds, so this sees each status that it reports. */
const POLL_MS = 3_000;
const TIMEOUT = "--request-timeout=10s";
/** kubectl's errors after the CA in its kubeconfig has been rotated. */
const STALE_CREDENTIALS = /must be logged in|x509/;

interface Condition {
  readonly type: string;
  readonly status: string;
  readonly reason?: string;
  readonly message?: string;
  readonly lastTransitionTime?: string;
  readonly lastHeartbeatTime?: string;
}

/**
 * Logs each node's Ready condition, and then every change to it, until the result is disposed.
 *
 * `False` is the kubelet's own report, and its message gives the cause. `Unknown` means that
 * kube-controller-manager saw no lease renewal within `node-monitor-grace-period`.
 */
export async function logNodeReadiness(
  { kubectl: { program, kubeconfig }, user }: Pick<ContainerCluster, "kubectl" | "user">,
): Promise<AsyncDisposable> {
  // Use a copy, so that renewing it can't disturb the test's own kubectl calls.
  const kubectl = new Kubectl(program, join(user.home, "readiness-kubeconfig"));
  await Deno.copyFile(kubeconfig, kubectl.kubeconfig);
  const logged = new Map<string, string>();
  const logError = logChanges(say);
  const poll = async () => {
    try {
      await logNewConditions(kubectl, logged);
      logError("");
    } catch (error) {
      const message = messageOf(error).trim().split("\n").at(-1) ?? "";
      logError(`cannot read the nodes' Ready conditions: ${message}`);
      if (STALE_CREDENTIALS.test(message)) {
        await user.run(["kubeconfig", "--merge=false", "--force", kubectl.kubeconfig]);
      }
    }
    return false;
  };
  const stop = new AbortController();
  const polling = pollUntil(poll, { pauseMs: POLL_MS, signal: stop.signal }).catch(() => {});
  return {
    async [Symbol.asyncDispose]() {
      stop.abort();
      await polling;
    },
  };
}

/** @param logged the last condition that was logged for each node, which this updates */
async function logNewConditions(kubectl: Kubectl, logged: Map<string, string>): Promise<void> {
  for (const { metadata: { name }, status } of (await kubectl.get("nodes", TIMEOUT)).items) {
    const conditions: readonly Condition[] = status?.conditions ?? [];
    const ready = conditions.find(({ type }) => type === "Ready");
    if (!ready) continue;
    const text = `Ready=${ready.status} since ${ready.lastTransitionTime} ` +
      `(${ready.reason}: ${ready.message})`;
    if (logged.get(name) === text) continue;
    logged.set(name, text);
    const renewed = await kubectl.get("lease", name, "-n", "kube-node-lease", TIMEOUT)
      .then(({ spec }) => spec.renewTime, () => "at an unknown time");
    say(
      `${new Date().toISOString()} node ${name}: ${text}; ` +
        `last heartbeat ${ready.lastHeartbeatTime}, lease renewed ${renewed}`,
    );
  }
}

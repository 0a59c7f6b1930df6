/**
 * The probe of the pods that already run on this node. The probe pod cannot show what they have
 * lost, because the CNI plugin builds it again for each new pod. They get only pings.
 */
import { exists } from "$lib/files/mod.ts";
import { type Pod, PROBE_NAMESPACE, selects } from "$lib/kube/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import { readySandboxes } from "../containers/stop_pods.ts";
import { entriesIn } from "../process/files.ts";
import { failure, type ProbeContext, type ProbeResult } from "./context.ts";
import { persistently, ping } from "./packets.ts";
import { hasPlainFlannel, SMALL_PING_BYTES } from "./peers.ts";
import { eachPolicy, type NetworkPolicy } from "./targets.ts";

const MAX_PODS = 5;
/** A pod of this node answers within a millisecond, unless it has its own kernel. */
const REPLY_MS = 300;
const LINKS = "/sys/class/net";

export async function runningPodsProbe(context: ProbeContext): Promise<ProbeResult> {
  const tried = await withoutShielded(context, oldestOfEachNamespace(await context.pods()));
  if (tried.length === 0) return undefined;
  const haveAnswered = await Promise.all(tried.map((pod) => answers(pod, context.signal)));
  const unanswered = tried.filter((_, index) => !haveAnswered[index]);
  if (unanswered.length === 0) return [];
  const silent = await withoutEnded(context, unanswered);
  if (silent.length === 0) return undefined;
  const names = silent.map(({ metadata }) => `${metadata.namespace}/${metadata.name}`).join(", ");
  const detail = `${silent.length} of ${tried.length} running pods do not respond to ping from ` +
    `their node (${names})`;
  const detached = await countDetachedLinks();
  if (detached > 0) {
    const cause = `${detached} pod interfaces are no longer attached to the cni0 bridge`;
    return failure("pods.unreachable", `${detail}: ${cause}`, advice("podNetwork.reattachPods"));
  }
  // A pod can ignore pings, and other pod networks have their own kinds of policies.
  const areAllSilent = silent.length === tried.length && silent.length > 1;
  if (!areAllSilent || !await hasPlainFlannel()) return undefined;
  return failure("pods.unreachable", detail, advice("pods.findSilence"));
}

/**
 * Returns a few running pods that have their own address. Old pods come first, because they have
 * seen most changes of the node. Namespaces take turns, so that no tenant supplies all of them.
 */
function oldestOfEachNamespace(pods: readonly Pod[]): Pod[] {
  const createdMs = ({ metadata }: Pod) => Date.parse(metadata.creationTimestamp ?? "");
  const running = pods.filter(isRunningWithAddress).toSorted((a, b) => createdMs(a) - createdMs(b));
  return [...Map.groupBy(running, ({ metadata }) => metadata.namespace).values()]
    .flatMap((ofNamespace) => ofNamespace.map((pod, turn) => ({ pod, turn })))
    .toSorted((a, b) => a.turn - b.turn)
    .slice(0, MAX_PODS)
    .map(({ pod }) => pod);
}

function isRunningWithAddress({ metadata, spec, status }: Pod): boolean {
  if (metadata.deletionTimestamp || metadata.namespace === PROBE_NAMESPACE) return false;
  return status?.phase === "Running" && status.podIP !== undefined && !spec?.hostNetwork;
}

/** Leaves out the pods that a NetworkPolicy selects, and all if the policies cannot be read. */
async function withoutShielded(context: ProbeContext, pods: readonly Pod[]): Promise<Pod[]> {
  const byNamespace = Map.groupBy(pods, ({ metadata }) => metadata.namespace ?? "");
  const open = await Promise.all([...byNamespace].map(async ([namespace, ofNamespace]) => {
    let unshielded = ofNamespace;
    try {
      for await (const policy of eachPolicy(context, namespace)) {
        unshielded = unshielded.filter((pod) => !mayShield(policy, pod));
        if (unshielded.length === 0) break;
      }
      return unshielded;
    } catch {
      return [];
    }
  }));
  return open.flat();
}

function mayShield({ spec, isTruncated }: NetworkPolicy, { metadata }: Pod): boolean {
  return isTruncated || selects(spec.podSelector ?? {}, metadata.labels);
}

function answers({ status }: Pod, signal: AbortSignal): Promise<boolean> {
  const origin = { signal, limitMs: REPLY_MS };
  const address = status?.podIP ?? "";
  return persistently(async () => await ping(origin, address, SMALL_PING_BYTES) === "answered");
}

/**
 * Leaves out the pods that containerd no longer runs at that address. The status of a pod can be
 * out of date, for example after a reboot.
 */
async function withoutEnded(
  { machine: { containers: { cri } }, signal }: ProbeContext,
  pods: readonly Pod[],
): Promise<Pod[]> {
  const sandboxes = await readySandboxes(cri, signal);
  const running = await Promise.all(pods.map(async (pod) => {
    const sandbox = sandboxes.find(({ metadata }) => metadata?.uid === pod.metadata.uid);
    if (!sandbox) return [];
    const { status } = await cri.podSandboxStatus({ podSandboxId: sandbox.id }, { signal });
    return status?.network?.ip === pod.status?.podIP ? [pod] : [];
  }));
  return running.flat();
}

/** Counts the links of flannel's pods that belong to no bridge. No pod can change its link here. */
async function countDetachedLinks(): Promise<number> {
  if (!await exists(`${LINKS}/flannel.1`) && !await exists(`${LINKS}/flannel-v6.1`)) return 0;
  const links = (await entriesIn(LINKS)).filter(({ name }) => name.startsWith("veth"));
  const areAttached = await Promise.all(links.map(({ name }) => exists(`${LINKS}/${name}/master`)));
  return areAttached.filter((isAttached) => !isAttached).length;
}

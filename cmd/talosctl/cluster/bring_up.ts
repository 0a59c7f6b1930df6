import { retry, systemClock } from "$lib/clock/mod.ts";
import { withServer } from "$lib/kube/kubeconfig.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { isRunning } from "$lib/process/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { makeClient } from "../client/client.ts";
import { RpcError } from "../client/errors.ts";
import { crashDump } from "../support/crashdump.ts";
import { clientHealth } from "../kubernetes/health.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { fetchKubeconfig, mergeIntoFile, renameLine } from "../kubernetes/kubeconfig.ts";
import type { Target } from "../client/target.ts";
import type { CreateOptions } from "./plan.ts";
import type { ProcessRef } from "./process.ts";
import { type StartProgress, WaitError } from "./wait.ts";
import type { ContextPlace, NodeState } from "./state.ts";

const DIAL_MS = 5_000;
/** Interval of checking the machines' processes and of retrying the bootstrap. */
const WATCH_MS = 2_000;

export interface BringUp extends
  Pick<
    CreateOptions,
    "crashdump" | "kubeconfig" | "until" | "signal" | "say"
  > {
  readonly progress: StartProgress;
  /** Whether etcd must be bootstrapped first. */
  readonly bootstraps: boolean;
  /** The running machines. The first one is bootstrapped. */
  readonly nodes: readonly Pick<NodeState, "name" | "type" | "ip">[];
  /** The machine to bootstrap. */
  readonly target: Target;
  readonly machines: readonly ProcessRef[];
  /** Kubernetes endpoint for this host if it differs from the one of the nodes; otherwise empty. */
  readonly k8sEndpoint: string;
  /** Called once the cluster's context is in the kubeconfig. */
  readonly onMerged: (place: ContextPlace) => Promise<void>;
}

/**
 * Bootstraps the target and waits until the cluster is healthy. Merges the kubeconfig as soon as
 * the Kubernetes API responds.
 *
 * @throws {Error} if the cluster does not become healthy
 */
export async function bringUp(options: BringUp): Promise<void> {
  const { machines, nodes, progress, say } = options;
  using watched = watchMachines(machines, progress);
  const signal = AbortSignal.any([progress.signal, watched.died]);
  using client = makeClient(options.target, { dialMs: DIAL_MS, signal });
  try {
    await bootstrapAndWait(client, options);
  } catch (error) {
    const reachable = !options.signal.aborted && !watched.died.aborted;
    if (options.crashdump && reachable) {
      using nodeClient = makeClient(options.target, { dialMs: DIAL_MS, signal: options.signal });
      for (const { name, ip } of nodes) {
        for await (const text of crashDump(clientFor(nodeClient, nodes, ip), name)) {
          say(text.trimEnd());
        }
      }
    }
    if (!(error instanceof WaitError)) throw error;
    throw new WaitError(
      `Cannot confirm that the cluster is healthy: ${error.message}\nThe nodes are still ` +
        `running. Run "${progress.command("health")}" to keep waiting, ` +
        `or "${progress.command("destroy")}" to remove them.`,
      { cause: error },
    );
  }
}

async function bootstrapAndWait(client: Client, options: BringUp): Promise<void> {
  const { bootstraps, k8sEndpoint, nodes, progress, say, until } = options;
  if (bootstraps) {
    say(`bootstrapping ${nodes[0]?.name}`);
    await bootstrap(client, progress);
  }
  if (until !== "healthy") return;
  const ipsOf = (workers: boolean): string[] =>
    nodes.filter(({ type }) => (type === "join") === workers).map(({ ip }) => ip);
  const health = {
    client,
    of: (node: string) => clientFor(client, nodes, node),
    members: { controlPlane: ipsOf(false), workers: ipsOf(true) },
    k8sEndpoint,
    // `progress` ends the wait.
    timeoutMs: Infinity,
  };
  const ended = new AbortController();
  const merged = mergeOnceServed(client.withSignal(ended.signal), options);
  // Thrown below, when the cluster is healthy. Until then, an error without a handler would end the
  // runtime.
  merged.catch(() => {});
  try {
    for await (const line of clientHealth(health)) {
      progress.note(line);
      say(line);
    }
  } catch (error) {
    ended.abort();
    await merged.catch(() => {});
    throw error;
  }
  await merged;
}

/**
 * Merges the kubeconfig once the Kubernetes API responds, even if the cluster is not healthy yet.
 */
async function mergeOnceServed(
  client: Client,
  { k8sEndpoint, kubeconfig, onMerged, progress, say }: BringUp,
): Promise<void> {
  if (kubeconfig === undefined) return;
  using kube = new KubeAccess(client, k8sEndpoint);
  while (!await kube.reader.nodes().then(() => true, () => false)) {
    client.signal.throwIfAborted();
    await systemClock.sleep(WATCH_MS, client.signal);
  }
  const fetched = await fetchKubeconfig(client);
  const text = k8sEndpoint === "" ? fetched : withServer(fetched, k8sEndpoint);
  const { renames, context } = await mergeIntoFile(kubeconfig, text, {
    onConflict: () => Promise.resolve("rename"),
  }).catch((cause) => {
    throw new Error(
      `Cannot merge the kubeconfig into "${kubeconfig}": ${messageOf(cause)}\nThe cluster is ` +
        `still running. Fix the error, then run "${progress.command("start")}" to merge the ` +
        "kubeconfig.",
      { cause },
    );
  });
  say(`Kubernetes is up: merged its kubeconfig into "${kubeconfig}"`);
  for (const rename of renames) say(renameLine(rename));
  await onMerged({ path: kubeconfig, context });
}

/**
 * Returns a client for the machine with this address. A single machine is called without naming a
 * node.
 */
function clientFor(client: Client, nodes: BringUp["nodes"], ip: string): Client {
  return nodes.length > 1 ? client.only(ip) : client.withSignal(client.signal);
}

/** Statuses that a starting node returns temporarily. */
const TEMPORARY = new Set(["Unavailable", "FailedPrecondition", "Aborted", "DeadlineExceeded"]);

async function bootstrap(client: Client, progress: StartProgress): Promise<void> {
  await retry(() => client.unary(MachineService.method.bootstrap, {}), {
    isRetriable: (error) => error instanceof RpcError && TEMPORARY.has(error.status),
    onRetry: (error) => progress.note(`bootstrapping: ${messageOf(error)}`),
    pauseMs: WATCH_MS,
    signal: client.signal,
  }).catch((error) => {
    // Only talosctl has access to this new cluster, so the response to an earlier call was lost.
    if (!(error instanceof RpcError && error.status === "AlreadyExists")) throw error;
  });
}

/** Watches the machines' processes. `died` is aborted when one of them exits. */
function watchMachines(
  machines: readonly ProcessRef[],
  progress: StartProgress,
): { died: AbortSignal } & Disposable {
  const controller = new AbortController();
  const timer = setInterval(async () => {
    const running = await Promise.all(machines.map(isRunning));
    if (running.includes(false)) controller.abort(progress.stoppedError());
  }, WATCH_MS);
  return { died: controller.signal, [Symbol.dispose]: () => clearInterval(timer) };
}

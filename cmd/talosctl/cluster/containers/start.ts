/** Starts and stops a local cluster whose nodes are containers. */
import { join, resolve } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { type Credentials, credentials, openTalosconfig } from "$lib/talosconfig/mod.ts";
import { readyProbe } from "../balancer.ts";
import { bringUp } from "../bring_up.ts";
import { targetOf } from "../machines.ts";
import { API_SERVER_PORT } from "../network.ts";
import { type CreateOptions, mastersOf } from "../plan.ts";
import type { ProcessRef } from "../process.ts";
import { NODE_FILES } from "../qemu.ts";
import { type ClusterState, type NodeState, StateRecord } from "../state.ts";
import { StartProgress, waitForApi, waitForMaintenance } from "../wait.ts";
import { removeGroup } from "./cgroup.ts";
import { hostFault, limitWarnings } from "./host_tools.ts";
import { Containers } from "./processes.ts";

/** Time for a node to shut down before it is killed. */
const SHUTDOWN_MS = 120_000;
const POLL_MS = 500;

/** @throws {Error} if the host cannot run containers */
export function requireHost(what: string, kubernetes: boolean, directory: string): void {
  const fault = hostFault({ kubernetes, directory: resolve(directory) });
  if (fault !== undefined) throw new Error(`Cannot ${what}: ${fault}`);
}

interface StartOptions
  extends Pick<CreateOptions, "crashdump" | "limitMs" | "say" | "signal" | "until"> {
  readonly credentials: Credentials;
  /** Whether the API of workers answers before Kubernetes runs. */
  readonly awaitsWorkers: boolean;
}

/** Starts the nodes that do not run, and waits as `until` requires. Returns their release. */
export async function startNodes(record: StateRecord, options: StartOptions): Promise<string> {
  const { credentials, limitMs, say, signal, until } = options;
  const { directory, state: { nodes, endpoint = "", unfinished } } = record;
  const warnings = record.state.hasKubernetes ? limitWarnings(nodes.length) : [];
  for (const warning of warnings) say(warning);
  const containers = new Containers(directory, record.state);
  using progress = new StartProgress({ signal, limitMs, command: record.command });
  const started = new Map<NodeState, ProcessRef>();
  const consoleOf = ({ name }: NodeState) => () =>
    Deno.readTextFile(join(directory, name, NODE_FILES.console));
  const start = async (some: readonly NodeState[]) => {
    for (const node of some.filter((node) => !started.has(node))) {
      if (!await containers.process(node)) say(`starting ${node.name} at ${node.address}`);
      started.set(node, await containers.start(node));
      progress.addConsole(node.name, consoleOf(node));
    }
  };
  // A kubelet that starts before the API server waits longer after each attempt to join.
  await start(until === "healthy" ? mastersOf(nodes) : nodes);
  if (until === "started") return "";
  let tag = "";
  for (const node of options.awaitsWorkers ? nodes : mastersOf(nodes)) {
    const watched = {
      qemu: started.get(node)!,
      console: consoleOf(node),
      emptyConsoleMs: Infinity,
    };
    tag = await waitForApi(targetOf(credentials, node.address), { ...watched, progress, say });
  }
  if (until === "api") return tag;
  const first = nodes[0]!;
  const advance = (until: CreateOptions["until"], bootstraps: boolean) =>
    bringUp({
      ...options,
      progress,
      until,
      bootstraps,
      nodes,
      kubeconfig: record.state.kubeconfig ? undefined : unfinished?.kubeconfig,
      target: targetOf(credentials, first.address),
      machines: [...started.values()],
      k8sEndpoint: endpoint,
      onMerged: (kubeconfig) => record.add({ kubeconfig }),
    });
  await advance("bootstrapped", unfinished !== undefined && first.type !== "init");
  if (until === "healthy") {
    if (started.size < nodes.length) await untilApiServer(first, progress);
    await start(nodes);
    await advance("healthy", false);
  }
  await record.add({ unfinished: undefined });
  return tag;
}

/** Starts nodes without a configuration, and waits until they accept one. */
export async function startBlank(
  { command, directory, state }: StateRecord,
  nodes: readonly NodeState[],
  { limitMs, say, signal }: Pick<CreateOptions, "say" | "signal"> & Partial<CreateOptions>,
): Promise<void> {
  using progress = new StartProgress({ signal, limitMs, command });
  await Promise.all(nodes.map(async (node) => {
    say(`starting ${node.name} at ${node.address}`);
    const qemu = await new Containers(directory, state).start(node);
    const console = () => Deno.readTextFile(join(directory, node.name, NODE_FILES.console));
    await waitForMaintenance(node.address, {
      qemu,
      console,
      emptyConsoleMs: Infinity,
      progress,
      say,
    });
  }));
}

/** Waits a limited time for the API server of a node. The health check says why it fails. */
async function untilApiServer({ address }: NodeState, progress: StartProgress): Promise<void> {
  const done = new AbortController();
  const signal = AbortSignal.any([progress.signal, done.signal, AbortSignal.timeout(90_000)]);
  const probe = readyProbe(signal);
  const target = { host: address, port: API_SERVER_PORT };
  while (!signal.aborted && await probe(target) !== "ready") {
    await systemClock.sleep(POLL_MS, signal);
  }
  done.abort();
}

/** Starts what does not run of a cluster. Finishes an interrupted `create`. */
export async function startContainers(
  record: StateRecord,
  options: Pick<CreateOptions, "limitMs" | "say" | "signal"> & { readonly wait: boolean },
): Promise<void> {
  const { directory, host, state: { hasKubernetes = false, name, talosconfig: place } } = record;
  requireHost(`start cluster "${name}"`, hasKubernetes, directory);
  if (!place) {
    throw new Error(
      `Cannot start cluster "${name}": it was not fully created; ` +
        `run "${record.command("destroy")}"`,
    );
  }
  const config = await openTalosconfig(Deno, place.path);
  await new Containers(directory, record.state).startNetwork(host);
  await startNodes(record, {
    ...options,
    credentials: credentials(place.context, config.select(place.context)),
    until: !options.wait ? "started" : hasKubernetes ? "healthy" : "api",
    awaitsWorkers: false,
    crashdump: false,
  });
}

/** Shuts the nodes down, workers first, and ends the network. Returns those that were running. */
export async function stopContainers(directory: string, state: ClusterState): Promise<NodeState[]> {
  const containers = new Containers(directory, state);
  const processes = await Promise.all(state.nodes.map((node) => containers.process(node)));
  const running = state.nodes.filter((_, index) => processes[index]);
  for (const stage of [running.filter(({ type }) => type === "join"), mastersOf(running)]) {
    await Promise.all(stage.map((node) => containers.stop(node, "SIGTERM", SHUTDOWN_MS)));
  }
  await removeGroup(directory);
  return running;
}

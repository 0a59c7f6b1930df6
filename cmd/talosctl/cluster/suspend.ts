/** Suspends the machines of a local cluster to disk, and starts them again. */
import { join } from "node:path";
import { removeTree } from "$lib/files/mod.ts";
import { endProcess, isRunning } from "$lib/process/mod.ts";
import type { Host } from "../host.ts";
import { readPid } from "./host_process.ts";
import type { ProcessRef } from "./process.ts";
import { NODE_FILES } from "./qemu.ts";
import { type ClusterState, findState, lockCluster, type NodeState, StateRecord } from "./state.ts";
import { incoming, monitorCommand, saveMachine, waitUntilLoaded } from "./saved_machine.ts";
import { type Credentials, credentials, openTalosconfig } from "$lib/talosconfig/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { readText } from "../files.ts";
import { bringUp } from "./bring_up.ts";
import { startContainers, stopContainers } from "./containers/start.ts";
import { launchQemu, plannedMachine, relaunch, relaunchHostProcess } from "./launch.ts";
import { canListen, NODE_PORTS } from "./network.ts";
import { configFile, targetOf, watchMachine } from "./machines.ts";
import { type CreateOptions, haveSwitch, startSteps } from "./plan.ts";
import { sendConfiguration, StartProgress, waitForApi } from "./wait.ts";
import { SWITCH } from "./switch.ts";

/** Subdirectory of a machine's directory with its memory while it is suspended. */
export const MEMORY = "suspended";

/**
 * Pauses all machines, and then saves them.
 *
 * @throws {Error} if one cannot be saved; all machines are then resumed
 */
async function saveMachines(directory: string, nodes: readonly NodeState[]): Promise<void> {
  try {
    for (const node of nodes) await monitorCommand(monitorOf(directory, node), "stop");
    for (const node of nodes) {
      const memory = join(directory, node.name, MEMORY);
      await saveMachine({ monitor: monitorOf(directory, node), directory: memory, disks: [] });
    }
  } catch (error) {
    await continueMachines(directory, nodes).catch(() => {});
    throw error;
  }
}

async function continueMachines(
  directory: string,
  nodes: readonly NodeState[],
): Promise<void> {
  for (const node of nodes) await monitorCommand(monitorOf(directory, node), "cont");
}

function monitorOf(directory: string, { name }: NodeState): string {
  return join(directory, name, NODE_FILES.monitor);
}

async function runningProcesses({ processes }: ClusterState): Promise<ProcessRef[]> {
  const running = await Promise.all(processes.map(isRunning));
  return processes.filter((_, index) => running[index]);
}

/** Returns the machines among running processes, each with its process. */
async function runningMachines(
  { directory, state }: StateRecord,
  processes: readonly ProcessRef[],
): Promise<Map<NodeState, ProcessRef>> {
  const machines = new Map<NodeState, ProcessRef>();
  for (const node of state.nodes) {
    const pid = await readPid(join(directory, node.name, NODE_FILES.pid));
    const process = processes.find((known) => known.role === "qemu" && known.pid === pid);
    if (process) machines.set(node, process);
  }
  return machines;
}

/**
 * Saves the memory of the running machines and ends all processes. Containers are shut down
 * instead. Returns the machines.
 */
export async function suspendCluster(
  host: Host,
  directory: string,
  state: ClusterState,
): Promise<NodeState[]> {
  if (state.containers) return await stopContainers(directory, state);
  const record = new StateRecord(host, directory, state);
  const processes = await runningProcesses(state);
  const nodes = [...(await runningMachines(record, processes)).keys()];
  if (nodes.length === 0) return nodes;
  await saveMachines(directory, nodes);
  // From now on a start resumes the machines, even if this process is killed before it ends their
  // processes.
  await record.add({ suspended: nodes.map(({ name }) => name) });
  for (const process of processes) await endProcess(process);
  await record.add({ processes: [] });
  return nodes;
}

export interface StartOptions extends Pick<CreateOptions, "say"> {
  /** The machines to start. Default: all. */
  readonly nodes?: readonly NodeState[];
}

/**
 * Starts those machines of a cluster that are not running. Returns the processes of `nodes`, in
 * order.
 */
export async function startMachines(
  record: StateRecord,
  { nodes = record.state.nodes, say }: StartOptions,
): Promise<ProcessRef[]> {
  const { directory, state: { suspended = [] } } = record;
  const before = await runningProcesses(record.state);
  await record.add({ processes: before });
  const machines = await runningMachines(record, before);
  const missing = nodes.filter((node) => !machines.has(node));
  const memoryOf = ({ name }: NodeState): string | undefined =>
    suspended.includes(name) ? join(directory, name, MEMORY) : undefined;
  const launch = async (node: NodeState, more: readonly string[]): Promise<void> => {
    const planned = await plannedMachine(join(directory, node.name));
    const process = planned
      ? await launchQemu(planned)
      : await relaunch(join(directory, node.name), more);
    machines.set(node, await record.started(process));
  };
  /** Boots a machine if `step` of resuming it fails. Its disks are as after a power failure. */
  const orBoot = async (node: NodeState, step: () => Promise<void>): Promise<void> => {
    try {
      await step();
    } catch (error) {
      if (memoryOf(node) === undefined) throw error;
      say(`Cannot resume ${node.name} (${messageOf(error)}); booting it instead`);
      const process = machines.get(node);
      if (process) await endProcess(process);
      await launch(node, []);
    }
  };
  try {
    await startNetwork(record, missing);
    for (const node of missing) {
      const memory = memoryOf(node);
      await orBoot(node, () => launch(node, memory === undefined ? [] : incoming(memory)));
    }
    for (const node of missing) {
      const isAlive = () => isRunning(machines.get(node)!);
      await orBoot(node, () => waitUntilLoaded(monitorOf(directory, node), isAlive));
    }
    await record.add({ suspended: undefined });
    // Includes machines that were running, since an interrupted suspend may have left them paused.
    await continueMachines(directory, nodes);
  } catch (error) {
    for (const process of record.state.processes) {
      if (!before.includes(process)) await endProcess(process);
    }
    await record.add({ processes: before });
    throw error;
  }
  // The saved memory does not match the disks once a machine runs.
  for (const { name } of nodes) await removeTree(join(directory, name, MEMORY));
  return nodes.map((node) => machines.get(node)!);
}

/**
 * Starts the processes that connect the machines with the host, unless they run.
 *
 * @throws {Error} if a port is in use
 */
async function startNetwork(record: StateRecord, missing: readonly NodeState[]): Promise<void> {
  const { directory, host, state: { name, nodes, processes } } = record;
  const runs = (role: ProcessRef["role"]) => processes.some((process) => process.role === role);
  const needsSwitch = haveSwitch(nodes) && !runs("switch");
  // The process of the switch forwards the ports of all machines. A single machine forwards its
  // own.
  const withoutPorts = haveSwitch(nodes) ? (needsSwitch ? nodes : []) : missing;
  for (const { address } of withoutPorts) {
    for (const port of NODE_PORTS) {
      if (canListen(address, port)) continue;
      throw new Error(
        `Cannot start cluster "${name}": ${address}:${port} is in use; ` +
          "stop whatever is using it, such as another local cluster",
      );
    }
  }
  // Remove old PID files: the host process exits if the process in its file has exited.
  const ended = [...needsSwitch ? [SWITCH] : [], ...missing.map((node) => node.name)];
  for (const folder of ended) {
    await removeTree(join(directory, folder, NODE_FILES.pid));
  }
  if (!runs("config-server")) {
    const hostProcess = await relaunchHostProcess(host, directory);
    if (hostProcess) await record.started(hostProcess);
  }
  if (needsSwitch) await record.started(await relaunch(join(directory, SWITCH)));
}

export interface ReadyOptions
  extends Pick<CreateOptions, "kubeconfig" | "limitMs" | "signal" | "say"> {
  readonly credentials: Credentials;
  readonly machines: readonly ProcessRef[];
  /** The machines to wait for, in the order of their processes. Default: all. */
  readonly nodes?: readonly NodeState[];
  /** Whether to wait for Kubernetes in addition to the Talos API. */
  readonly hasKubernetes: boolean;
  /** Whether etcd may not have been bootstrapped. Default: false. */
  readonly bootstraps?: boolean;
}

/** Waits until a restarted cluster is healthy. Returns its release. */
async function untilReady(record: StateRecord, options: ReadyOptions): Promise<string> {
  const { credentials, hasKubernetes, limitMs, machines, say, signal } = options;
  const { nodes = record.state.nodes } = options;
  const { endpoint } = record.state;
  const [first] = nodes;
  if (!first) throw new Error("Cannot wait for a cluster that has no nodes");
  const target = targetOf(credentials, first.address);
  using progress = new StartProgress({ signal, limitMs, command: record.command });
  const consoles = nodes.map((node) => watchMachine(record, node, progress));
  const tag = await waitForApi(target, {
    qemu: machines[0]!,
    progress,
    say,
    emptyConsoleMs: Infinity,
    console: consoles[0]!,
  });
  if (!hasKubernetes) return tag;
  await bringUp({
    progress,
    machines,
    nodes,
    target,
    say,
    signal,
    kubeconfig: options.kubeconfig,
    crashdump: false,
    until: "healthy",
    k8sEndpoint: endpoint ?? "",
    bootstraps: options.bootstraps === true,
    onMerged: (kubeconfig) => record.add({ kubeconfig }),
  });
  return tag;
}

/** Sends a machine the configuration that an interrupted `create` did not send. */
async function configure(
  record: StateRecord,
  node: NodeState,
  qemu: ProcessRef,
  { limitMs, say, signal }: Pick<ReadyOptions, "limitMs" | "say" | "signal">,
): Promise<void> {
  const { directory } = record;
  using progress = new StartProgress({ signal, limitMs, command: record.command });
  const console = watchMachine(record, node, progress);
  const config = await readText(configFile(directory, node));
  const options = { qemu, progress, say, console, emptyConsoleMs: Infinity };
  await sendConfiguration({ address: node.address, config }, options);
  await record.configured(node);
  say(`${node.name} is configured`);
}

/**
 * Starts a cluster that was suspended, or whose host was rebooted, and waits until it is healthy.
 * Finishes an interrupted `create`.
 *
 * @throws {Error} if there is no cluster in `directory`
 */
export async function startCluster(
  host: Host,
  directory: string,
  options: Pick<ReadyOptions, "limitMs" | "say" | "signal"> & { readonly wait: boolean },
): Promise<void> {
  const start = async (): Promise<void> => {
    const state = await findState(directory);
    if (!state) throw new Error(`Cannot start the cluster: no cluster found in "${directory}"`);
    const record = new StateRecord(host, directory, state);
    if (state.containers) return await startContainers(record, options);
    const { nodes, talosconfig: place, unfinished } = state;
    const waits = options.wait && place !== undefined;
    const plans = await Promise.all(
      nodes.map(({ name }) => plannedMachine(join(directory, name))),
    );
    const steps = startSteps(nodes, nodes.filter((_, index) => plans[index]), {
      emulated: waits && plans.some((plan) => plan?.accelerator === "tcg"),
      hostCpus: navigator.hardwareConcurrency,
    });
    for (const [index, step] of steps.entries()) {
      for (const node of step.filter(({ name }) => record.state.unconfigured?.includes(name))) {
        // As in `create`, the next machine starts after this one has its configuration.
        const nodes = step.slice(0, step.indexOf(node) + 1);
        const machines = await startMachines(record, { ...options, nodes });
        await configure(record, node, machines.at(-1)!, options);
      }
      const machines = await startMachines(record, { ...options, nodes: step });
      if (!waits) continue;
      const { kubeconfig } = record.state;
      const config = await openTalosconfig(Deno, place.path);
      await untilReady(record, {
        ...options,
        machines,
        nodes: step,
        kubeconfig: kubeconfig ? undefined : unfinished?.kubeconfig,
        bootstraps: index === 0 && unfinished !== undefined && nodes[0]?.type !== "init",
        hasKubernetes: state.hasKubernetes ?? false,
        credentials: credentials(place.context, config.select(place.context)),
      });
    }
    if (waits) await record.add({ unfinished: undefined });
  };
  await lockCluster(host, directory, start, () => {
    options.say("waiting for another process to finish using this cluster");
  }, options.signal);
}

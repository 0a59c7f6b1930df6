import { join, resolve } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { cacheDirectory } from "$lib/files/host_cache.ts";
import { SECRET, writeWhole } from "../files.ts";
import type { Host } from "../host.ts";
import {
  type AcceleratorCheck,
  type AcceleratorChoice,
  chooseAccelerator,
  kernelOf,
  rejectAccelerator,
} from "./accelerator.ts";
import { writeFolder } from "./blank.ts";
import {
  checkDisk,
  checkSource,
  qemuBoot,
  type ServedFiles,
  servedFiles,
  usableTemplate,
} from "./boot.ts";
import { bringUp } from "./bring_up.ts";
import { checkSocketPath, NODE_FILES, nodeCmdline, type QemuBoot } from "./qemu.ts";
import { destroyCluster } from "./destroy.ts";
import { generate, type Generated, readGenerated, writeContext } from "./generate.ts";
import { findFirmware, qemuProgram } from "./hardware.ts";
import type { HostPorts } from "./host_process.ts";
import { launchHostProcess, launchUplink, requireQemu } from "./launch.ts";
import { LoopbackAddresses } from "./loopback.ts";
import { API_SERVER_PORT } from "./network.ts";
import { configFile, Machines, type MachinesSpec, targetOf } from "./machines.ts";
import {
  addressArgument,
  type CreateOptions,
  endpoints,
  haveSwitch,
  mastersOf,
  needsKubernetes,
  networkState,
  nextStage,
  overloadWarning,
  planNodes,
} from "./plan.ts";
import { EmptyConsole, inStages, StartProgress, WaitError } from "./wait.ts";
import { type ClusterState, findState, lockCluster, type NodeState, StateRecord } from "./state.ts";
import { SOCKETS, SWITCH } from "./switch.ts";

export interface CreatedCluster {
  readonly state: ClusterState;
  /** Name of its context in the talosconfig. */
  readonly context: string;
  /** Release of the nodes; empty if `create` did not wait for them. */
  readonly tag: string;
}

/** Creates a cluster. @throws {Error} if it exists, or if another process is creating it */
export async function createCluster(
  host: Host,
  options: CreateOptions,
  provision = create,
): Promise<CreatedCluster> {
  const { directory, name } = options;
  return await lockCluster(host, directory, () => provision(host, options), () => {
    throw new Error(
      `Cannot create cluster "${name}": another process is creating or changing it; ` +
        "wait for that process to finish, or choose another --name",
    );
  });
}

/**
 * Creates a cluster with the fastest accelerator, and again in emulation if no kernel boots with
 * that.
 */
async function create(host: Host, options: CreateOptions): Promise<CreatedCluster> {
  const { arch, boot, directory, say } = options;
  await checkInputs(options);
  const firmware = boot.uefi ? await findFirmware(arch) : undefined;
  const check: AcceleratorCheck = {
    arch,
    kernel: await kernelOf(boot.source, arch),
    cacheDirectory: cacheDirectory(host.env),
  };
  const { accelerator, reason } = await selectAccelerator(options, check);
  say(`accelerator: ${accelerator}${accelerator === "tcg" ? " (emulation)" : ""}: ${reason}`);
  try {
    return await createWith(host, options, { accelerator, firmware });
  } catch (error) {
    if (!(error instanceof EmptyConsole)) throw error;
    await rejectAccelerator(accelerator, error.message, check);
    say(
      `the first VM failed to start with ${accelerator}: ${error.message}. ` +
        "Recreating the cluster with tcg (slower)",
    );
    // Emulated machines need other kernel arguments, also in their configurations.
    await destroyCluster(directory, () => {});
    if (options.folder) {
      throw new Error(`Cannot reuse cluster folder "${options.folder}": remove it and try again`);
    }
    return await createWith(host, options, { accelerator: "tcg", firmware });
  }
}

/** Records each process as soon as it runs, so that `destroy` finds it. */
async function createWith(
  host: Host,
  options: CreateOptions,
  { accelerator, firmware }: Pick<MachinesSpec, "accelerator" | "firmware">,
): Promise<CreatedCluster> {
  const { arch, boot, emptyConsoleMs, network, signal, userDisks, say } = options;
  signal.throwIfAborted();
  const emulated = accelerator === "tcg";
  if (emulated && needsKubernetes(options.until)) {
    const warning = overloadWarning(options.masters, navigator.hardwareConcurrency);
    if (warning !== undefined) say(warning);
  }
  const kernelArguments = emulated ? EMULATED_ARGUMENTS : [];
  using addresses = await LoopbackAddresses.for(options.directory);
  const planned = planNodes(options, network, () => addresses.reserve());
  const record = await beginRecord(host, options, planned);
  const { nodes } = record.state;
  try {
    const services = await launchHostServices(host, record, options, nodes);
    const { switchDirectory } = services;
    const where = endpoints(nodes, network, services.ports?.balancerPort);
    const generated = await configure(host, options, nodes, where.inside, kernelArguments);
    const context = await writeContext(options, generated.credentials, nodes);
    await record.add({
      talosconfig: { path: resolve(options.talosconfig), context },
      ...where.inside !== where.outside ? { endpoint: where.outside } : {},
    });
    const server = `http://${network.gateway}:${services.ports?.port}`;
    const bootOf = (node: NodeState): QemuBoot => {
      const url = `${server}${services.served.firstPath(node.name)}`;
      const more = [...kernelArguments, ...addressArgument(node, network, nodes)];
      const config = boot.configDelivery === "url" ? { config: url } : {};
      return qemuBoot(boot.source, { cmdline: nodeCmdline(arch, { ...config, more }), url });
    };
    if (switchDirectory) {
      const first = bootOf(nodes[0]!);
      const script = first.kind === "pxe" ? first.script : undefined;
      const uplink = { directory: switchDirectory, network, nodes, script };
      await record.started(await launchUplink(arch, uplink));
    }
    const diskTemplate = await usableTemplate(options, generated.configs);
    const machines = new Machines(host, {
      arch,
      accelerator,
      network,
      userDisks,
      boot,
      bootOf,
      firmware,
      switchDirectory,
      ...generated,
      record,
      emptyConsoleMs,
      say,
      ...diskTemplate === undefined ? {} : { diskTemplate },
    });
    await machines.plan();
    // Up to here, an interrupted command leaves nothing behind.
    signal.throwIfAborted();
    const tag = await startInStages(machines, options, nodes, where);
    await record.add({ unfinished: undefined });
    return { state: record.state, context, tag };
  } catch (error) {
    // Without a machine there is nothing to continue, and the next attempt may have other flags.
    if (!record.state.processes.some(({ role }) => role === "qemu")) {
      await destroyCluster(options.directory, () => {}).catch(() => {});
    }
    throw error;
  }
}

/** Returns the accelerator that the user selected, or the fastest one that works. */
async function selectAccelerator(
  { accelerator }: CreateOptions,
  check: AcceleratorCheck,
): Promise<AcceleratorChoice> {
  if (accelerator !== "auto") return { accelerator, reason: "set by --accelerator" };
  return await chooseAccelerator(check);
}

/** Creates the directories of the machines, and the record of the cluster. */
async function beginRecord(
  host: Host,
  { boot, directory, folder, kubeconfig, name, network, until }: CreateOptions,
  nodes: readonly NodeState[],
): Promise<StateRecord> {
  for (const node of nodes) {
    await Deno.mkdir(join(directory, node.name), { recursive: true, mode: 0o700 });
  }
  return await StateRecord.begin(host, directory, {
    provisioner: "qemu",
    name,
    nodes,
    processes: [],
    hasKubernetes: needsKubernetes(until),
    ...needsKubernetes(until) ? { unfinished: { kubeconfig } } : {},
    ...folder && { folder, hasBlankNodes: true, unfinished: undefined },
    ...boot.configDelivery === "api" ? { unconfigured: nodes.map((node) => node.name) } : {},
    network: networkState(name, network, nodes),
  });
}

/** Services and settings of this host for the machines. */
interface HostServices {
  readonly served: ServedFiles;
  /** Undefined if there are no files to serve and no API servers to balance. */
  readonly ports: HostPorts | undefined;
  /** Undefined for a single machine. */
  readonly switchDirectory: string | undefined;
}

/** Starts the host process of the cluster, unless it would have nothing to do. */
async function launchHostServices(
  host: Host,
  record: StateRecord,
  { boot, directory, until }: CreateOptions,
  nodes: readonly NodeState[],
): Promise<HostServices> {
  const served = await servedFiles(boot, nodes, (name) => configFile(directory, { name }));
  const switchDirectory = haveSwitch(nodes) ? join(directory, SWITCH) : undefined;
  if (switchDirectory) {
    await Deno.mkdir(switchDirectory, { recursive: true, mode: 0o700 });
  } else if (Object.keys(served.files).length === 0) {
    return { served, ports: undefined, switchDirectory };
  }
  const { process, ...ports } = await launchHostProcess(host, directory, {
    files: served.files,
    pidFile: join(switchDirectory ?? join(directory, nodes[0]?.name ?? ""), NODE_FILES.pid),
    balanced: switchDirectory && needsKubernetes(until)
      ? mastersOf(nodes).map(({ address }) => ({ host: address, port: API_SERVER_PORT }))
      : [],
    network: switchDirectory ?? null,
  });
  await record.started(process);
  return { served, ports, switchDirectory };
}

/**
 * Generates the machines' configurations, or reads those of the user, and writes them to the
 * machines' directories.
 */
export async function configure(
  host: Host,
  options: CreateOptions,
  nodes: readonly NodeState[],
  endpoint: string,
  kernelArguments: readonly string[],
): Promise<Generated> {
  const { directory, inputDirectory, say } = options;
  if (inputDirectory === undefined) say("generating certificates and tokens");
  const own = inputDirectory
    ? undefined
    : await generate(options, nodes, endpoint, kernelArguments);
  const generated = own ?? await readGenerated(inputDirectory!, options, nodes);
  if (own && options.folder) await writeFolder(host, options, nodes, own);
  for (const [name, text] of generated.configs) {
    await writeWhole(configFile(directory, { name }), text, SECRET);
  }
  return generated;
}

/**
 * Returns whether workers can reach trustd before Kubernetes runs, which is the case if their
 * endpoint is the first machine. The load balancer of a cluster with Kubernetes does not forward
 * trustd. A virtual IP address, or an endpoint of the user, may not exist yet.
 */
export function workersReachTrustd(
  { until, inputDirectory, config, network }: CreateOptions,
): boolean {
  return !needsKubernetes(until) && network.vip === undefined && config.endpoint === undefined &&
    inputDirectory === undefined;
}

/** Starts the machines in stages and returns their release. */
async function startInStages(
  machines: Machines,
  options: CreateOptions,
  nodes: readonly NodeState[],
  where: ReturnType<typeof endpoints>,
): Promise<string> {
  const { limitMs, say, signal, until } = options;
  const began = performance.now();
  const next = () =>
    nextStage(nodes, nodes.filter((node) => !machines.has(node)), {
      emulated: machines.spec.accelerator === "tcg" && until !== "started",
      hostCpus: navigator.hardwareConcurrency,
    });
  const tags = await inStages(next, say, async (stage) => {
    using progress = new StartProgress({
      signal,
      limitMs,
      spentMs: performance.now() - began,
      command: machines.spec.record.command,
    });
    return await startStage(machines, options, { nodes, stage, where, progress });
  });
  return tags.at(-1) ?? "";
}

/** Machines that are started together. */
interface Stage {
  /** All machines of the cluster. */
  readonly nodes: readonly NodeState[];
  readonly stage: readonly NodeState[];
  readonly where: ReturnType<typeof endpoints>;
  readonly progress: StartProgress;
}

/** Starts machines, waits for them as `until` requires, and returns their release. */
async function startStage(
  machines: Machines,
  options: CreateOptions,
  { nodes, stage, where: { inside, outside }, progress }: Stage,
): Promise<string> {
  const { say, until } = options;
  const { credentials, record } = machines.spec;
  let tag = "";
  for (const node of stage) await machines.start(node, progress);
  if (until === "started" || options.folder) return tag;
  // A worker serves its API only after trustd on a control plane has signed its certificate.
  const awaited = workersReachTrustd(options) ? stage : mastersOf(stage);
  const isFirst = stage[0] === nodes[0];
  try {
    for (const node of awaited) tag = await machines.untilApi(node, progress);
  } catch (error) {
    // Without the first machine, the others have no cluster to join.
    throw isFirst && error instanceof WaitError
      ? new Error(error.message, { cause: error })
      : error;
  }
  if (until === "api") return tag;
  if (isFirst) say(`the API is up: Talos ${tag}`);
  await bringUp({
    ...options,
    progress,
    kubeconfig: record.state.kubeconfig ? undefined : options.kubeconfig,
    bootstraps: isFirst && !options.initNode,
    nodes: nodes.filter((node) => machines.has(node)),
    target: targetOf(credentials, nodes[0]?.address ?? ""),
    machines: machines.processes,
    k8sEndpoint: inside === outside ? "" : outside,
    onMerged: (kubeconfig) => record.add({ kubeconfig }),
  });
  return tag;
}

/** @throws {Error} if the cluster exists */
export async function refuseExisting(options: CreateOptions): Promise<void> {
  if (await findState(options.directory)) {
    throw new Error(
      `Cannot create cluster "${options.name}": it already exists; ` +
        "destroy it first or choose another --name",
    );
  }
}

/** @throws {Error} if a requirement is missing; the message says what to do */
async function checkInputs(options: CreateOptions): Promise<void> {
  await refuseExisting(options);
  if (options.masters + options.workers > 1) {
    checkSocketPath(join(options.directory, SWITCH, SOCKETS.machines));
  }
  await requireQemu(qemuProgram(options.arch));
  await checkSource(options.boot.source);
  await checkDisk(options);
}

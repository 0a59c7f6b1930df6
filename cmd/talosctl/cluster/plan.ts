/** Options of `cluster create`, and the machines planned from them. */
import type { ArchName } from "$lib/arch/mod.ts";
import type { GenerateInput, PatchOperation } from "$lib/config/mod.ts";
import type { Boot } from "./boot.ts";
import { addressAfter, type ClusterNetwork, maskOf } from "./network.ts";
import type { Accelerator } from "./qemu.ts";
import type { UserDisk } from "./disks.ts";
import type { ClusterState, NodeState } from "./state.ts";

/** State of the cluster that `create` waits for. */
export type Milestone = "started" | "api" | "bootstrapped" | "healthy";

/** Returns whether the cluster must be bootstrapped to reach this state. */
export function needsKubernetes(until: Milestone): boolean {
  return until === "bootstrapped" || until === "healthy";
}

export interface CreateOptions {
  readonly name: string;
  /** `<state root>/<name>` */
  readonly directory: string;
  readonly arch: ArchName;
  /** `auto` selects the fastest accelerator that works. */
  readonly accelerator: Accelerator | "auto";
  readonly masters: number;
  readonly workers: number;
  /** CPUs of each machine. */
  readonly cpus: number;
  readonly memoryMib: number;
  readonly diskMib: number;
  /**
   * Disk with unpacked container images. The machines' disks start as copies of it where possible.
   */
  readonly diskTemplate?: string;
  readonly userDisks: readonly UserDisk[];
  readonly boot: Boot;
  readonly initNode: boolean;
  readonly network: ClusterNetwork;
  readonly config: Partial<GenerateInput>;
  /** Directory with configurations from `gen config` to use instead of generated ones. */
  readonly inputDirectory: string | undefined;
  /** If set, the nodes stay in maintenance mode, and this folder gets their configuration. */
  readonly folder?: string;
  /** Changes to the generated configuration. */
  readonly patch: readonly PatchOperation[];
  /** Path of the talosconfig that the cluster's context is added to. */
  readonly talosconfig: string;
  /** Path of the kubeconfig that the cluster's context is added to; undefined to skip this. */
  readonly kubeconfig: string | undefined;
  /** Whether to print diagnostics of the nodes if Kubernetes does not start. */
  readonly crashdump: boolean;
  readonly until: Milestone;
  /** Maximum time to reach the state. If undefined, waits as long as there is progress. */
  readonly limitMs: number | undefined;
  /**
   * How long the console of the first machine may stay empty before emulation is used. Default:
   * 30,000.
   */
  readonly emptyConsoleMs?: number | undefined;
  /** Whether the nodes run at the speed of the host. Their leader elections can be faster then. */
  readonly isNative?: boolean;
  /** Why the nodes cannot enforce NetworkPolicies, if they cannot. */
  readonly policyFault?: string | undefined;
  readonly signal: AbortSignal;
  readonly say: (line: string) => void;
}

/**
 * Maximum number of machines. Their addresses in the cluster's network must stay below the virtual
 * IP address.
 */
export const MAX_NODES = 31;

type Sizes = Pick<
  CreateOptions,
  "name" | "masters" | "workers" | "initNode" | "cpus" | "memoryMib" | "diskMib"
>;

/** Returns the machines, control planes first. `freeAddress` returns an unused loopback address. */
export function planNodes(
  options: Sizes,
  { firstMachine }: Pick<ClusterNetwork, "firstMachine">,
  freeAddress: (index: number) => string,
): NodeState[] {
  const { name, masters, workers, initNode } = options;
  const named = [
    ...numbersUpTo(masters).map((n) => ({
      name: `${name}-master-${n}`,
      type: masterType(n, initNode),
    })),
    ...numbersUpTo(workers).map((n) => ({ name: `${name}-worker-${n}`, type: "join" as const })),
  ];
  return named.map((node, index) => ({
    ...node,
    address: freeAddress(index),
    ip: addressAfter(firstMachine, index),
    uuid: crypto.randomUUID(),
    cpus: options.cpus,
    memoryBytes: options.memoryMib * 2 ** 20,
    diskBytes: options.diskMib * 2 ** 20,
  }));
}

function numbersUpTo(upTo: number): number[] {
  return Array.from({ length: upTo }, (_, index) => index + 1);
}

/**
 * Returns the type of control plane number `n`. With type `init`, it bootstraps the cluster by
 * itself.
 */
function masterType(n: number, initNode: boolean): NodeState["type"] {
  return n === 1 && initNode ? "init" : "controlplane";
}

/** Returns whether a switch connects the machines. A single machine needs none. */
export function haveSwitch(nodes: readonly NodeState[]): boolean {
  return nodes.length > 1;
}

export function mastersOf(nodes: readonly NodeState[]): NodeState[] {
  return nodes.filter(({ type }) => type !== "join");
}

/**
 * Returns the machines to start next, or undefined if none is missing. They must be healthy before
 * the next ones start.
 *
 * Emulated machines with more CPUs in total than the host slow each other down until calls time
 * out. Each of their control planes is therefore started alone, so that its services run before
 * others need them.
 *
 * @param nodes all machines
 * @param missing those that are not started yet, control planes first
 */
export function nextStage(
  nodes: readonly NodeState[],
  missing: readonly NodeState[],
  { emulated, hostCpus }: { readonly emulated: boolean; readonly hostCpus: number },
): NodeState[] | undefined {
  if (missing.length === 0) return undefined;
  const wanted = nodes.reduce((sum, { cpus }) => sum + cpus, 0);
  const [first] = mastersOf(missing);
  return emulated && wanted > hostCpus && first ? [first] : [...missing];
}

/**
 * Returns a warning if this host is too small to emulate the control planes, each of which keeps a
 * CPU busy.
 */
export function overloadWarning(controlPlanes: number, hostCpus: number): string | undefined {
  if (controlPlanes <= hostCpus) return undefined;
  return `warning: ${controlPlanes} emulated control plane nodes need one CPU each, but this ` +
    `host has ${hostCpus}, so the cluster may never become healthy; use --masters 1, ` +
    "or a host with KVM";
}

/**
 * Returns the steps in which `cluster start` continues an interrupted `create`. Each step lists all
 * machines that run after it.
 *
 * @param missing machines that were never started, control planes first
 */
export function startSteps(
  nodes: readonly NodeState[],
  missing: readonly NodeState[],
  host: Parameters<typeof nextStage>[2],
): NodeState[][] {
  const without = (later: readonly NodeState[]) => nodes.filter((node) => !later.includes(node));
  const started = without(missing);
  const isStep = started.length > 0 && (missing.length === 0 || host.emulated);
  const steps = isStep ? [started] : [];
  let left = missing;
  while (left.length > 0) {
    left = left.slice(nextStage(nodes, left, host)?.length);
    steps.push(without(left));
  }
  return steps;
}

/** Returns the network as `cluster show` prints it. */
export function networkState(
  name: string,
  { cidr, gateway, mtu }: ClusterNetwork,
  nodes: readonly NodeState[],
): ClusterState["network"] {
  return { name: haveSwitch(nodes) ? name : `${name} (user mode)`, cidr, gateway, mtu };
}

/**
 * Returns the Kubernetes endpoints for the machines and for this host.
 *
 * The endpoint is the load balancer on the host, which has different addresses inside and outside,
 * or the first machine if there is none. The virtual IP address of the control planes works only
 * inside, because the host has no route to it.
 */
export function endpoints(
  nodes: readonly NodeState[],
  { gateway, vip }: Pick<ClusterNetwork, "gateway" | "vip">,
  balancerPort: number | undefined,
): { readonly inside: string; readonly outside: string } {
  const virtual = vip === undefined ? undefined : `https://${vip}:6443`;
  if (balancerPort !== undefined) {
    return {
      inside: virtual ?? `https://${gateway}:${balancerPort}`,
      outside: `https://127.0.0.1:${balancerPort}`,
    };
  }
  const outside = `https://${nodes[0]?.address ?? ""}:6443`;
  // A single machine reaches itself at the address that the host uses for it.
  const first = haveSwitch(nodes) ? `https://${nodes[0]?.ip ?? ""}:6443` : outside;
  return { inside: virtual ?? first, outside };
}

/** Returns additional subject names for a node's certificates: the addresses that the host uses. */
export function additionalSans(node: NodeState, nodes: readonly NodeState[]): string[] {
  if (node.type === "join") return [node.address];
  const masters = mastersOf(nodes).map(({ address }) => address);
  return [...new Set(haveSwitch(nodes) ? ["127.0.0.1", ...masters] : masters)];
}

/**
 * Returns the kernel argument with a machine's address. A single machine gets its address from
 * QEMU.
 */
export function addressArgument(
  node: NodeState,
  { gateway, prefix, resolver }: ClusterNetwork,
  nodes: readonly NodeState[],
): string[] {
  if (!haveSwitch(nodes)) return [];
  return [`ip=${node.ip}::${gateway}:${maskOf(prefix)}:${node.name}::off:${resolver}`];
}

/** Returns the network section of a machine's configuration. */
export function machineNetwork(
  node: NodeState,
  { gateway, nameservers, prefix, vip, withoutDhcp }: ClusterNetwork,
  nodes: readonly NodeState[],
): NonNullable<GenerateInput["network"]> {
  const { name: hostname } = node;
  const names = nameservers.length === 0 ? { hostname } : { hostname, nameservers };
  if (vip === undefined || node.type === "join") return names;
  const addressing = haveSwitch(nodes) || withoutDhcp
    ? { cidr: `${node.ip}/${prefix}`, routes: [{ network: "0.0.0.0/0", gateway }] }
    : { dhcp: true };
  return { ...names, interfaces: [{ interface: "eth0", mtu: 0, ...addressing, vip: { ip: vip } }] };
}

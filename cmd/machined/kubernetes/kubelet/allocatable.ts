/** Computes how much of a node the kubelet offers to pods, and how much they request. */
import { type MachineConfig, parseQuantity } from "$lib/config/mod.ts";
import type { Container, Pod } from "$lib/kube/mod.ts";
import type { Platform } from "../../process/platform.ts";
import { kubeletConfiguration } from "./plan.ts";

export const RESOURCES = ["cpu", "memory", "ephemeral-storage", "pods"] as const;
export type Resource = typeof RESOURCES[number];

/** Quantities by resource name or by eviction signal. YAML can also make them numbers. */
type Quantities = Readonly<Record<string, string | number | undefined>>;

/** The kubelet's settings that decide what is allocatable. */
export interface Reservations {
  readonly systemReserved: Quantities;
  readonly kubeReserved: Quantities;
  /** A list such as `0-1,4`. If set, it replaces the CPU in both reservations. */
  readonly reservedSystemCPUs: string;
  readonly evictionHard: Quantities;
  readonly maxPods: number;
}

/** The kubelet's defaults. */
const MAX_PODS = 110;
const EVICTION_HARD = { "memory.available": "100Mi", "nodefs.available": "10%" };

const EVICTION_SIGNALS = { "memory": "memory.available", "ephemeral-storage": "nodefs.available" };

/** Returns the settings that the kubelet would use. A flag replaces its whole field. */
export function reservationsOf(config: MachineConfig, platform: Platform): Reservations {
  const file: Partial<Reservations> = kubeletConfiguration(config, platform);
  const flags = config.machine.kubelet?.extraArgs ?? {};
  return {
    systemReserved: parsePairs(flags["system-reserved"]) ?? file.systemReserved ?? {},
    kubeReserved: parsePairs(flags["kube-reserved"]) ?? file.kubeReserved ?? {},
    reservedSystemCPUs: `${flags["reserved-cpus"] ?? file.reservedSystemCPUs ?? ""}`,
    evictionHard: parsePairs(flags["eviction-hard"]) ?? file.evictionHard ?? EVICTION_HARD,
    maxPods: Number(flags["max-pods"] ?? file.maxPods) || MAX_PODS,
  };
}

/** Parses a flag such as `cpu=1,memory=1Gi` or `memory.available<1Gi`. */
export function parsePairs(flag: string | undefined): Quantities | undefined {
  if (flag === undefined) return undefined;
  return Object.fromEntries(flag.split(",").map((pair) => pair.trim().split(/\s*[=<]\s*/)));
}

/** Returns what is left for pods, in CPUs, bytes or pods. NaN if a setting is invalid. */
export function allocatable(
  capacity: Quantities,
  reservations: Reservations,
  resource: Resource,
): number {
  if (resource === "pods") return reservations.maxPods;
  return Math.max(0, amount(capacity[resource]) - reserved(capacity, reservations, resource));
}

function reserved(
  capacity: Quantities,
  reservations: Reservations,
  resource: Exclude<Resource, "pods">,
): number {
  const { reservedSystemCPUs, evictionHard } = reservations;
  const forDaemons = reservedForDaemons(reservations, resource);
  if (resource === "cpu") return reservedSystemCPUs ? countCpus(reservedSystemCPUs) : forDaemons;
  const threshold = `${evictionHard[EVICTION_SIGNALS[resource]] ?? 0}`;
  const hugePages = resource === "memory" ? hugePageBytes(capacity) : 0;
  return forDaemons + thresholdAmount(threshold, amount(capacity[resource])) + hugePages;
}

export function reservedForDaemons(
  { systemReserved, kubeReserved }: Reservations,
  resource: Resource,
): number {
  return amount(systemReserved[resource]) + amount(kubeReserved[resource]);
}

function countCpus(list: string): number {
  return sum(
    list.split(",").map((range) => {
      const [first = NaN, last = first] = range.split("-").map(Number);
      return last - first + 1;
    }),
  );
}

/** Converts an eviction threshold, which may be a percentage of `total`, to a number. */
export function thresholdAmount(threshold: string, total: number): number {
  // Like 0%, this turns the threshold off.
  if (threshold === "100%") return 0;
  return threshold.endsWith("%") ? total * parseFloat(threshold) / 100 : amount(threshold);
}

function hugePageBytes(capacity: Quantities): number {
  const names = Object.keys(capacity).filter((name) => name.startsWith("hugepages-"));
  return sum(names.map((name) => amount(capacity[name])));
}

/** Returns what these pods request together, in CPUs, bytes or pods. */
export function requested(pods: readonly Pod[], resource: Resource): number {
  return resource === "pods" ? pods.length : sum(pods.map((pod) => podRequest(pod, resource)));
}

/** An init container counts even after it has finished, but only sidecars add to the others. */
function podRequest({ spec = {} }: Pod, resource: Resource): number {
  const { containers = [], initContainers = [], resources, overhead } = spec;
  const requestOf = (container: Container) => amount(container.resources?.requests?.[resource]);
  const sidecars = initContainers.filter(({ restartPolicy }) => restartPolicy === "Always");
  const running = sum([...containers, ...sidecars].map(requestOf));
  const peak = initContainers.map(requestOf).reduce((a, b) => Math.max(a, b), running);
  return amount(resources?.requests?.[resource] ?? peak) + amount(overhead?.[resource]);
}

function amount(quantity: string | number = 0): number {
  return typeof quantity === "number" ? quantity : parseQuantity(quantity);
}

function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, number) => total + number, 0);
}

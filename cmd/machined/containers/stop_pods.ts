/**
 * Stops all pods before the machine reboots or shuts down: in the order of their priorities, with
 * their `preStop` hooks and grace periods, and sidecars last.
 */
import * as http from "node:http";
import * as https from "node:https";
import { systemClock } from "$lib/clock/mod.ts";
import { urlHost } from "$lib/codec/ip.ts";
import type { Cri } from "$lib/containerd/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  type Container,
  ContainerState,
  NamespaceMode,
  type PodSandbox,
  PodSandboxState,
} from "$proto/runtime/runtime_pb.ts";

/** The annotation in which the kubelet stores the grace period of a pod in seconds. */
const GRACE_ANNOTATION = "io.kubernetes.pod.terminationGracePeriod";
/** The default grace period of Kubernetes. */
const DEFAULT_GRACE_S = 30;

/** What a pod declares about the order in which it stops. */
export interface StopOrder {
  readonly priority: number;
  /** The names of its sidecar containers, in the order of their start. */
  readonly sidecars: readonly string[];
}

export interface StopPodsOptions {
  /** The IDs of the sandboxes to stop. Default: all. */
  readonly only?: readonly string[];
  /** Maximum grace period. Default: none. */
  readonly limitMs?: number;
  /** Default, and if it returns undefined: an ordinary pod without sidecars. */
  readonly orderOf?: (uid: string) => StopOrder | undefined;
  /** Wraps each wait for a group of pods. */
  readonly wait?: (work: () => Promise<unknown>) => Promise<unknown>;
  /** Is called after each group, with the UIDs of the pods that still run. */
  readonly afterGroup?: (running: ReadonlySet<string>) => Promise<void>;
  readonly log: (line: string) => void;
  readonly signal: AbortSignal;
}

/** 24 days. A timer with a longer time would fire immediately. */
const LONGEST_GRACE_MS = 24 * 86_400_000;
/** Time limit for calls that do not wait for a container. */
const CALL_MS = 60_000;
/** Minimum time for a container to stop after its preStop hook. */
const MIN_GRACE_MS = 2_000;

/** A pod and its network settings. */
interface Pod {
  readonly sandbox: PodSandbox;
  readonly onHostNetwork: boolean;
  readonly ip: string;
}

/** Lists the pods that run. */
export async function readySandboxes(
  cri: Pick<Cri, "listPodSandbox">,
  signal: AbortSignal,
): Promise<PodSandbox[]> {
  const { items } = await cri.listPodSandbox({}, { signal, timeoutMs: CALL_MS });
  return items.filter(({ state }) => state === PodSandboxState.SANDBOX_READY);
}

/** Whether the kubelet has the pod from a file, not from the API server. */
export function isStatic({ annotations }: PodSandbox): boolean {
  return annotations["kubernetes.io/config.source"] === "file";
}

/** Stops all pods, one group of `rankOf` after the other. Logs pods that cannot be stopped. */
export async function stopPods(cri: Cri, options: StopPodsOptions): Promise<void> {
  const { only, signal, wait = (work) => work() } = options;
  const ready = (await readySandboxes(cri, signal)).filter(({ id }) => only?.includes(id) ?? true);
  const { containers } = await cri.listContainers({}, { signal, timeoutMs: CALL_MS });
  const running = containers.filter(({ state }) => state === ContainerState.CONTAINER_RUNNING);
  let left = await Promise.all(ready.map((sandbox) => podOf(cri, sandbox, options)));
  const groups = Map.groupBy(left, (pod) => rankOf(pod, options));
  for (const [, group] of [...groups].sort(([a], [b]) => a - b)) {
    await wait(() =>
      Promise.all(group.map((pod) => {
        const inside = running.filter(({ podSandboxId }) => podSandboxId === pod.sandbox.id);
        return stopPod(cri, pod, inside, options);
      }))
    );
    left = left.filter((pod) => !group.includes(pod));
    await options.afterGroup?.(new Set(left.map(uidOf)));
  }
}

/**
 * Low priorities stop first. Static pods are last, since other pods may need the API server while
 * they stop. With the same priority, pods with their own network are first: the program that
 * removes their network may run in a pod with the host network.
 */
function rankOf(pod: Pod, { orderOf }: StopPodsOptions): number {
  const priority = isStatic(pod.sandbox) ? 2 ** 31 : orderOf?.(uidOf(pod))?.priority ?? 0;
  return priority + (pod.onHostNetwork ? 0.5 : 0);
}

function uidOf({ sandbox }: Pod): string {
  return sandbox.metadata?.uid ?? "";
}

/**
 * Returns a pod with its network settings. If they cannot be read, the pod must still be stopped.
 */
async function podOf(
  cri: Cri,
  sandbox: PodSandbox,
  { signal, log }: StopPodsOptions,
): Promise<Pod> {
  try {
    const { status } = await cri.podSandboxStatus({ podSandboxId: sandbox.id }, {
      signal,
      timeoutMs: CALL_MS,
    });
    const network = status?.linux?.namespaces?.options?.network;
    const onHostNetwork = network === NamespaceMode.NODE;
    return { sandbox, onHostNetwork, ip: onHostNetwork ? "127.0.0.1" : status?.network?.ip ?? "" };
  } catch (error) {
    signal.throwIfAborted();
    log(`Cannot read the network status of pod ${nameOf(sandbox)}: ${messageOf(error)}`);
    return { sandbox, onHostNetwork: false, ip: "" };
  }
}

function nameOf({ metadata }: PodSandbox): string {
  return `${metadata?.namespace}/${metadata?.name}`;
}

async function stopPod(
  cri: Cri,
  pod: Pod,
  containers: readonly Container[],
  options: StopPodsOptions,
): Promise<void> {
  const { signal, log } = options;
  const { id } = pod.sandbox;
  const name = nameOf(pod.sandbox);
  try {
    const sidecars = options.orderOf?.(uidOf(pod))?.sidecars ?? [];
    const position = ({ metadata }: Container) => sidecars.indexOf(metadata?.name ?? "");
    const stop = (container: Container, turn?: Promise<unknown>) =>
      stopContainer(cri, pod, container, { ...options, name, turn });
    const stops = containers.filter((one) => position(one) < 0).map((one) => stop(one));
    const lastFirst = containers.filter((one) => position(one) >= 0)
      .sort((a, b) => position(b) - position(a));
    for (const sidecar of lastFirst) stops.push(stop(sidecar, Promise.allSettled(stops)));
    // If one container fails, the others still get their time.
    await Promise.allSettled(stops);
    await Promise.all(stops);
    await cri.stopPodSandbox({ podSandboxId: id }, { signal, timeoutMs: CALL_MS });
    log(`pod ${name} stopped`);
  } catch (error) {
    signal.throwIfAborted();
    log(`Cannot stop pod ${name}: ${messageOf(error)}`);
  }
}

/**
 * Runs the preStop hook, waits for `turn`, then stops the container within the rest of the grace
 * period, like the kubelet. containerd sends the stop signal of the container or its image.
 */
async function stopContainer(
  cri: Cri,
  pod: Pod,
  { id, annotations }: Container,
  { name, turn, limitMs = LONGEST_GRACE_MS, log, signal }: StopPodsOptions & {
    readonly name: string;
    readonly turn: Promise<unknown> | undefined;
  },
): Promise<void> {
  const graceMs = Math.min(limitMs, graceSeconds(annotations) * 1_000);
  const start = performance.now();
  try {
    const handler = preStopOf(annotations, pod.ip);
    if (handler) await runPreStop(cri, id, handler, { limitMs: graceMs, signal });
  } catch (error) {
    signal.throwIfAborted();
    log(`pod ${name}: ${messageOf(error)}`);
  }
  await turn;
  const leftMs = Math.max(MIN_GRACE_MS, Math.ceil(graceMs - (performance.now() - start)));
  await cri.stopContainer(
    { containerId: id, timeout: BigInt(Math.ceil(leftMs / 1_000)) },
    { signal, timeoutMs: leftMs + 30_000 },
  );
}

function graceSeconds(annotations: Container["annotations"]): number {
  const seconds = Number(annotations[GRACE_ANNOTATION] ?? NaN);
  return Number.isFinite(seconds) && seconds >= 0 ? seconds : DEFAULT_GRACE_S;
}

/** The container annotation in which the kubelet stores the preStop hook as JSON. */
export const PRE_STOP_ANNOTATION = "io.kubernetes.container.preStopHandler";
/** The container annotation in which the kubelet stores the ports of the container as JSON. */
export const PORTS_ANNOTATION = "io.kubernetes.container.ports";

/** A preStop hook. */
export type PreStop =
  | { readonly kind: "exec"; readonly command: readonly string[] }
  | { readonly kind: "sleep"; readonly seconds: number }
  | {
    readonly kind: "get";
    readonly url: string;
    readonly headers: Readonly<Record<string, string>>;
  };

/** The fields of `httpGet` in a hook. */
interface HttpGet {
  readonly host?: string;
  readonly port?: number | string;
  readonly path?: string;
  readonly scheme?: string;
  readonly httpHeaders?: readonly { readonly name: string; readonly value?: string }[];
}

/**
 * Parses the hook in the annotations of a container, for a pod with this address. Undefined if
 * there is none.
 * @throws {Error} if the container does not have the port of the hook
 */
export function preStopOf(
  annotations: Readonly<Record<string, string>>,
  podIp: string,
): PreStop | undefined {
  const { exec, sleep, httpGet } = JSON.parse(annotations[PRE_STOP_ANNOTATION] ?? "{}") as {
    exec?: { command?: string[] };
    sleep?: { seconds?: number };
    httpGet?: HttpGet;
  };
  if (exec) return { kind: "exec", command: exec.command ?? [] };
  if (sleep) return { kind: "sleep", seconds: sleep.seconds ?? 0 };
  if (!httpGet) return undefined;
  const { host = podIp, path = "", scheme = "HTTP", httpHeaders = [] } = httpGet;
  const name = urlHost(host);
  const port = portOf(httpGet, annotations[PORTS_ANNOTATION]);
  return {
    kind: "get",
    url: `${scheme.toLowerCase()}://${name}:${port}/${path.replace(/^\//, "")}`,
    headers: Object.fromEntries(httpHeaders.map(({ name, value = "" }) => [name, value])),
  };
}

/** Returns the number of a port, which can be the name of a port of the container. */
function portOf({ port = "" }: HttpGet, annotation = "[]"): number {
  if (/^\d+$/.test(String(port))) return Number(port);
  const ports = JSON.parse(annotation) as { name?: string; containerPort: number }[];
  const found = ports.find(({ name }) => name === port);
  if (found) return found.containerPort;
  throw new Error(`Cannot run the preStop hook: the container has no port ${JSON.stringify(port)}`);
}

/** Runs the hook for at most `limitMs`. @throws {Error} if it fails */
async function runPreStop(
  cri: Cri,
  containerId: string,
  handler: PreStop,
  { limitMs, signal }: { readonly limitMs: number; readonly signal: AbortSignal },
): Promise<void> {
  if (handler.kind === "sleep") {
    return await systemClock.sleep(Math.min(limitMs, handler.seconds * 1_000), signal);
  }
  if (handler.kind === "get") {
    const late = AbortSignal.any([signal, AbortSignal.timeout(limitMs)]);
    return await get(handler.url, handler.headers, late);
  }
  const { exitCode } = await cri.execSync({
    containerId,
    cmd: [...handler.command],
    timeout: BigInt(Math.max(1, Math.floor(limitMs / 1_000))),
  }, { signal, timeoutMs: limitMs + 5_000 });
  if (exitCode !== 0) throw new Error(`the preStop hook exited with code ${exitCode}`);
}

/** Maximum number of redirects, as in Go programs such as the kubelet. */
const MAX_REDIRECTS = 10;

/**
 * Sends a request and ignores the body. Like the kubelet, follows redirects only to the same host
 * and does not verify certificates.
 */
async function get(
  url: string,
  headers: Readonly<Record<string, string>>,
  signal: AbortSignal,
  redirects: number = MAX_REDIRECTS,
): Promise<void> {
  const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
    const client = url.startsWith("https:") ? https : http;
    // machined has no default CAs, and the runtime then ignores `rejectUnauthorized` without `ca`.
    const options = { headers, agent: false, ca: [], rejectUnauthorized: false };
    const request = client.get(url, options, (response) => {
      response.on("error", reject);
      resolve(response);
      request.destroy();
    });
    const stop = () => void request.destroy(new Error("the preStop hook's HTTP request timed out"));
    signal.addEventListener("abort", stop);
    if (signal.aborted) stop();
    request.on("error", reject).on("close", () => signal.removeEventListener("abort", stop));
  });
  const { statusCode = 0, headers: { location } } = response;
  if (statusCode < 300 || statusCode > 399 || location === undefined || redirects === 0) return;
  const next = new URL(location, url);
  if (next.hostname !== new URL(url).hostname) return;
  await get(next.href, headers, signal, redirects - 1);
}

/** Clients on a worker that write to Kubernetes on each path, and the gaps between their writes. */
import assert from "node:assert/strict";
import { retry } from "$lib/clock/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { type ContainerCluster, VIP } from "./containers.ts";

const NAMESPACE = "gaps";
/** The image has no runtime for the client, so the pods use that of their node. */
const RUNTIME_PATHS = ["/usr", "/lib", "/lib64"];
const RECOVERY = { pauseMs: 1_000, limitMs: 3 * 60_000 } as const;

/** The ways to reach the API. */
const PATHS = [
  { name: "virtual-ip", server: `${VIP}:6443`, hostNetwork: true },
  { name: "kubeprism", server: "127.0.0.1:7445", hostNetwork: true },
  { name: "service", server: "$(KUBERNETES_SERVICE_HOST):443", hostNetwork: false },
] as const;

/** What the client of one path has seen during a change. */
export interface Gap {
  readonly path: string;
  /** The longest time between two acknowledged writes. Without any failure, it is about 200. */
  readonly longestMs: number;
  readonly acknowledged: number;
  /** The number of acknowledged writes, since the client's start, that the cluster doesn't have. */
  readonly lost: number;
}

interface Write {
  readonly name: string;
  readonly timeMs: number;
}

/** Starts the clients, and waits until each has written. Disposing of the result removes them. */
export async function startClients(cluster: ContainerCluster): Promise<AsyncDisposable> {
  const script = await Deno.readTextFile(new URL("_gap_client.js", import.meta.url));
  const labels = { "pod-security.kubernetes.io/enforce": "privileged" };
  const { kubectl } = cluster;
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Namespace",
    metadata: { name: NAMESPACE, labels },
  });
  const create = (...words: string[]) => kubectl.print(["-n", NAMESPACE, "create", ...words]);
  await create("configmap", "client", `--from-literal=client.js=${script}`);
  await create("serviceaccount", "client");
  await create("role", "client", "--verb=create", "--resource=configmaps");
  await create("rolebinding", "client", "--role=client", `--serviceaccount=${NAMESPACE}:client`);
  const worker = cluster.node(cluster.workers[0]!).name;
  await kubectl.apply(...PATHS.map((path) => clientPod(path, worker)));
  for (const { name } of PATHS) await writesUntil(cluster, name, Date.now());
  const remove = () => kubectl.print(["-n", NAMESPACE, "delete", "pods", "--all"]);
  return { [Symbol.asyncDispose]: async () => void await remove() };
}

function clientPod({ name, server, hostNetwork }: typeof PATHS[number], nodeName: string): object {
  const url = `https://${server}/api/v1/namespaces/${NAMESPACE}/configmaps`;
  const runtime = RUNTIME_PATHS.map((path) => ({ name: path.slice(1), path }));
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace: NAMESPACE },
    spec: {
      nodeName,
      hostNetwork,
      serviceAccountName: "client",
      // The log of a restarted container would lack the earlier writes.
      restartPolicy: "Never",
      terminationGracePeriodSeconds: 1,
      containers: [{
        name: "client",
        image: IMAGES.pause,
        command: ["/usr/bin/deno", "run", "-A", "--no-code-cache", "/client/client.js", name, url],
        volumeMounts: [
          { name: "client", mountPath: "/client" },
          ...runtime.map(({ name, path }) => ({ name, mountPath: path, readOnly: true })),
        ],
      }],
      volumes: [
        { name: "client", configMap: { name: "client" } },
        ...runtime.map(({ name, path }) => ({ name, hostPath: { path } })),
      ],
    },
  };
}

/** Runs `change`, and waits until each client has written again. Returns what they have seen. */
export async function measureGaps(
  cluster: ContainerCluster,
  change: () => Promise<unknown>,
): Promise<Gap[]> {
  const startMs = Date.now();
  await change();
  const endMs = Date.now();
  const gaps: Gap[] = [];
  for (const { name: path } of PATHS) {
    const writes = await writesUntil(cluster, path, endMs);
    const stored = await storedNames(cluster);
    const first = writes.findLastIndex(({ timeMs }) => timeMs <= startMs);
    const last = writes.findIndex(({ timeMs }) => timeMs > endMs);
    const { fromMs, toMs } = longestGap(writes.slice(first, last + 1));
    say(`${path}: the longest gap began at ${new Date(fromMs).toISOString()}`);
    const lost = writes.filter(({ name }) => !stored.has(name)).length;
    gaps.push({ path, longestMs: toMs - fromMs, acknowledged: last - first, lost });
  }
  return gaps;
}

function longestGap(writes: readonly Write[]): { fromMs: number; toMs: number } {
  const gaps = writes.slice(1).map((next, at) => ({
    fromMs: writes[at]!.timeMs,
    toMs: next.timeMs,
  }));
  return gaps.reduce((a, b) => a.toMs - a.fromMs >= b.toMs - b.fromMs ? a : b);
}

/** Returns all acknowledged writes of a client, as soon as one of them is later than `timeMs`. */
async function writesUntil(
  { kubectl }: ContainerCluster,
  path: string,
  timeMs: number,
): Promise<Write[]> {
  return await retry(async () => {
    const log = await kubectl.print(["-n", NAMESPACE, "logs", path]);
    const writes = [...log.matchAll(/^acknowledged (\d+) (\S+)\n/gm)]
      .map(([, time, name = ""]) => ({ name, timeMs: Number(time) }));
    const hasWritten = writes.some((write) => write.timeMs > timeMs);
    assert.ok(hasWritten, `the client for ${path} cannot write: ${log.slice(-500)}`);
    return writes;
  }, RECOVERY);
}

async function storedNames({ kubectl }: ContainerCluster): Promise<Set<string>> {
  const list = () => kubectl.print(["-n", NAMESPACE, "get", "configmaps", "--no-headers"]);
  const table = await retry(list, RECOVERY);
  return new Set(table.match(/^\S+/gm));
}

/** Returns the names of the control planes among `nodes` that have the virtual IP. */
export async function holdersOfVip(
  cluster: ContainerCluster,
  nodes: readonly string[],
): Promise<string[]> {
  const holders: string[] = [];
  for (const node of nodes) {
    const addresses = await cluster.talosctl(node, "get", "addresses");
    if (addresses.includes(`${VIP}/`)) holders.push(node);
  }
  return holders;
}

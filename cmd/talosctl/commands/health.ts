import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import {
  bootFinished,
  checkHealth,
  findMembers,
  type KubePod,
  type KubeReader,
  kubeReader,
  type MachineReader,
  type Members,
  readUntilIdle,
  type SequenceMark,
  sequenceMarks,
  serviceState,
  waitFor,
} from "$lib/health/mod.ts";
import { KubeClient, kubeUrl, type ResourceType, TYPES } from "$lib/kube/mod.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { logChanges, printable } from "$lib/text/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { type Event, MachineService } from "$proto/machine/machine_pb.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";
import { MEMBER_FLAGS, membersByFlags } from "../target.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { fetchKubeconfig } from "./kubeconfig.ts";
import { diagnose, isSerious } from "../output/diagnosis.ts";
import { ask, askCluster } from "../reports.ts";

/** Gives the node time to report that the checks timed out. */
const MARGIN_MS = 30_000;
/** The pause between requests for problems. Each one makes all nodes repeat their checks. */
const PROBLEMS_MS = 10_000;

export const healthCommand = command({
  description: `Check cluster health

Waits until all checks pass and "talosctl why" finds no serious problem, and prints what it waits for.`,
  flags: {
    ...MEMBER_FLAGS,
    k8sEndpoint: flag.string("use endpoint instead of kubeconfig default"),
    runE2e: flag.boolean("run Kubernetes e2e test"),
    server: flag.boolean("run server-side check", { fallback: true }),
    verbose: flag.boolean("also print the checks that pass, like Talos 0.9", { short: "v" }),
    waitTimeout: flag.duration("timeout to wait for the cluster to be ready", {
      fallback: parseDurationMs("20m"),
    }),
  },
  async run({ server, k8sEndpoint, runE2e, verbose, waitTimeout, ...flags }, session: Session) {
    const client = await session.oneNodeClient("health");
    const members = membersByFlags(flags);
    // The nodes of a local cluster use an endpoint that exists only in their network.
    const reachable = k8sEndpoint || await localKubernetes(session);
    const endMs = performance.now() + waitTimeout;
    const say = (line: string) => session.out.note(line);
    const progress = verbose ? say : onlyWaits(say);
    if (!server) {
      const lines = clientHealth({
        client,
        of: (node) => client.only(node),
        members,
        k8sEndpoint: reachable,
        timeoutMs: waitTimeout,
      });
      for await (const line of lines) progress(line);
    } else {
      const stream = client.stream(ClusterService.method.healthCheck, {
        waitTimeout: durationFromMs(waitTimeout),
        clusterInfo: {
          controlPlaneNodes: [...members.controlPlane],
          workerNodes: [...members.workers],
          forceEndpoint: k8sEndpoint,
        },
      }, { timeoutMs: waitTimeout + MARGIN_MS });
      for await (const { message } of stream) progress(message.message);
      if (client.failures.length > 0) throw new NodesError(client.failures);
    }
    const problems = { name: "all nodes to report no problem", fault: () => firstProblem(client) };
    const limits = { timeoutMs: Math.max(0, endMs - performance.now()), pollMs: PROBLEMS_MS };
    for await (const line of waitFor([problems], { ...limits, signal: client.signal })) {
      progress(line);
    }
    if (runE2e) await runE2eTests({ client, k8sEndpoint: reachable, say });
    say("The cluster is healthy.");
  },
});

/** Returns a `say` that omits the checks that pass at once. Nodes send the lines of Talos 0.9. */
function onlyWaits(say: (line: string) => void): (line: string) => void {
  let hasWaited = false;
  return (line) => {
    const state = /^waiting for [^:]+: (\.\.\.|OK)$/.exec(line)?.[1];
    if (state === undefined || state === "OK" && hasWaited) say(line);
    hasWaited = state === undefined;
  };
}

/** Returns the first cause for which `talosctl why` would fail, or a probe that has just failed. */
async function firstProblem(client: Client): Promise<string | undefined> {
  const { reports } = await askCluster(client, [], { probes: true });
  const cause = diagnose(reports, Date.now()).causes.find((one) =>
    isSerious(one) || !one.minor && PROBLEM_TYPES[one.code as ProblemCode]?.isProbed
  );
  return cause &&
    printable(`${cause.nodes.join(", ")}: ${cause.summary} [${cause.code}]; see "talosctl why"`);
}

export interface ClientHealth {
  readonly client: Client;
  /** Returns a client for one member. */
  readonly of: (member: string) => Client;
  /** If empty, the nodes are read from Kubernetes. */
  readonly members: Members;
  readonly k8sEndpoint: string;
  readonly timeoutMs: number;
}

/**
 * Checks the cluster from the client and yields lines of progress. @throws {Error} if it is
 * unhealthy
 */
export async function* clientHealth(health: ClientHealth): AsyncGenerator<string> {
  const { client, of, k8sEndpoint, timeoutMs } = health;
  const started = performance.now();
  using kube = new KubeAccess(client, k8sEndpoint);
  const options = () => ({
    timeoutMs: Math.max(0, timeoutMs - (performance.now() - started)),
    signal: client.signal,
  });
  const services = () => remoteMachineReader(() => client).services("");
  const named = health.members.controlPlane.length + health.members.workers.length > 0;
  const members = named
    ? health.members
    : yield* findMembers({ kube: kube.reader, services }, options());
  const addons = async () => {
    const [controlPlane] = members.controlPlane;
    const { answer, error } = await ask(controlPlane ? of(controlPlane) : client, "");
    if (!answer) throw new Error(error);
    return answer.state?.addons ?? [];
  };
  const machine = remoteMachineReader(of);
  yield* checkHealth({ members, machine, kube: kube.reader, addons }, options());
}

/** Timeout for one request. */
const ANSWER_MS = 10_000;

/** Reads the state of nodes for health checks. `of` returns a client for one node. */
function remoteMachineReader(of: (node: string) => Client): MachineReader {
  const { version, serviceList } = MachineService.method;
  return {
    async ready(node) {
      await of(node).unary(version, {}, { timeoutMs: ANSWER_MS });
    },
    async services(node) {
      const answers = await of(node).unary(serviceList, {}, { timeoutMs: ANSWER_MS });
      return answers.flatMap(({ message }) => message.services.map(serviceState));
    },
    async booted(node) {
      const marks: SequenceMark[] = [];
      let count = 0;
      for await (const event of pastEvents(of(node))) {
        marks.push(...sequenceMarks(event));
        count++;
      }
      if (count === 0) throw new Error(`Cannot read the events of ${node}: there are none`);
      return bootFinished(marks);
    },
  };
}

/** Yields the recorded events of a node. */
async function* pastEvents(client: Client): AsyncGenerator<Event> {
  let eventClient = client;
  const { events } = MachineService.method;
  const open = (signal: AbortSignal) => {
    eventClient = client.withSignal(signal);
    return eventClient.stream(events, { tailEvents: -1 }, { follow: true });
  };
  for await (const { message } of readUntilIdle(open)) yield message;
  if (eventClient.failures.length > 0) throw new NodesError(eventClient.failures);
}

/** Timeout for reading the kubeconfig. */
const KUBECONFIG_MS = 10_000;

/** Access to the Kubernetes API of a cluster, with the kubeconfig of a node. */
export class KubeAccess implements Disposable {
  #client: KubeClient | undefined;

  /** `endpoint` replaces the server in the kubeconfig, unless it is empty. */
  constructor(readonly talos: Client, readonly endpoint: string) {}

  /** Returns the client. @throws {Error} if no kubeconfig is available yet */
  async client(): Promise<KubeClient> {
    if (this.#client) return this.#client;
    const talos = this.talos.withSignal(this.talos.signal);
    const access = accessOf(await fetchKubeconfig(talos, KUBECONFIG_MS));
    const url = this.endpoint === "" ? access.url : kubeUrl(this.endpoint);
    return this.#client ??= new KubeClient({ ...access, url });
  }

  /** Reads nodes and pods for health checks. Connects with the first request. */
  get reader(): KubeReader {
    const { signal } = this.talos;
    return {
      nodes: async () => await kubeReader(await this.client(), signal).nodes(),
      pods: async (selector) => await kubeReader(await this.client(), signal).pods(selector),
      isWithoutDns: async () => await kubeReader(await this.client(), signal).isWithoutDns(),
    };
  }

  [Symbol.dispose](): void {
    this.#client?.[Symbol.dispose]();
  }
}

export interface E2eOptions {
  readonly client: Client;
  readonly k8sEndpoint: string;
  readonly say: (line: string) => void;
  readonly pollMs?: number;
}

const E2E_NAMES = { namespace: "talos-e2e", name: "e2e" } as const;
/** A conformance test of Kubernetes that covers scheduling, images, the kubelet and watches. */
const E2E_FOCUS = "Pods should be submitted and removed";
const E2E_TIMEOUT_MS = 30 * 60_000;
const E2E_POLL_MS = 5_000;

const NAMESPACES = { apiVersion: "v1", plural: "namespaces", namespaced: false };
const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
const BINDINGS = {
  apiVersion: "rbac.authorization.k8s.io/v1",
  plural: "clusterrolebindings",
  namespaced: false,
};

/** Runs one Kubernetes conformance test in the cluster. @throws {Error} if it fails */
export async function runE2eTests({ client, k8sEndpoint, say, pollMs }: E2eOptions): Promise<void> {
  using access = new KubeAccess(client, k8sEndpoint);
  const [node] = await access.reader.nodes();
  const version = node?.status?.nodeInfo?.kubeletVersion;
  if (!version) throw new Error("Cannot run e2e tests: no node reports its Kubernetes version");
  const kube = await access.client();
  say(`running e2e test "${E2E_FOCUS}" of Kubernetes ${version}`);
  await createObjects(kube, `registry.k8s.io/conformance:${version}`);
  const phase = await untilPodEnded(kube, client.signal, say, pollMs ?? E2E_POLL_MS);
  if (phase !== "Succeeded") {
    throw new Error(
      `The e2e tests failed: their pod is in phase ${phase}; ` +
        `see "kubectl -n ${E2E_NAMES.namespace} logs ${E2E_NAMES.name}"`,
    );
  }
  await removeObjects(kube);
  say("e2e test: OK");
}

async function createObjects(kube: KubeClient, image: string): Promise<void> {
  const { namespace, name } = E2E_NAMES;
  const metadata = { name, namespace };
  const create = async (type: ResourceType, kind: string, object: object): Promise<void> => {
    const place = type.namespaced ? { namespace } : {};
    const whole = { apiVersion: type.apiVersion, kind, ...object };
    // May exist from an earlier run.
    if (await kube.find(type, { ...place, name: nameIn(object) })) return;
    await kube.create(type, place, whole);
  };
  await kube.delete(TYPES.pods, metadata);
  await create(NAMESPACES, "Namespace", { metadata: { name: namespace } });
  await create(ACCOUNTS, "ServiceAccount", { metadata });
  await create(BINDINGS, "ClusterRoleBinding", {
    metadata: { name: namespace },
    roleRef: { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: "cluster-admin" },
    subjects: [{ kind: "ServiceAccount", name, namespace }],
  });
  await create(TYPES.pods, "Pod", {
    metadata,
    spec: {
      serviceAccountName: name,
      restartPolicy: "Never",
      containers: [{
        name,
        image,
        env: [{ name: "E2E_FOCUS", value: E2E_FOCUS }, { name: "E2E_PARALLEL", value: "1" }],
      }],
    },
  });
}

function nameIn(object: object): string {
  return (object as { metadata: { name: string } }).metadata.name;
}

async function untilPodEnded(
  kube: KubeClient,
  signal: AbortSignal,
  say: (line: string) => void,
  pollMs: number,
): Promise<string> {
  const report = logChanges(say);
  let phase = "";
  const hasEnded = async () => {
    const pod = await kube.find<KubePod>(TYPES.pods, E2E_NAMES);
    phase = pod?.status?.phase ?? "gone";
    report(`e2e test: ${phase}`);
    return phase !== "Pending" && phase !== "Running";
  };
  const isInTime = await pollUntil(hasEnded, { pauseMs: pollMs, limitMs: E2E_TIMEOUT_MS, signal });
  return isInTime ? phase : `${phase} after ${E2E_TIMEOUT_MS / 60_000} minutes`;
}

async function removeObjects(kube: KubeClient): Promise<void> {
  await kube.delete(NAMESPACES, { name: E2E_NAMES.namespace });
  await kube.delete(BINDINGS, { name: E2E_NAMES.namespace });
}

/** Calls the Talos API of the nodes. */
import { create } from "@bufbuild/protobuf";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import type { Clock } from "$lib/clock/mod.ts";
import { serviceState } from "$lib/health/mod.ts";
import type { NodeRecord, PoolSpec } from "$lib/pool/mod.ts";
import { NODE_UPGRADE, UpgradeStatus } from "$lib/resources/mod.ts";
import type { LockCall } from "$lib/rollout/mod.ts";
import { type Identity, type SessionTransport, tlsTransport } from "$lib/grpc/mod.ts";
import { textLines } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { BOOT_ID_FILE, parseReleaseSnapshot, type ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import type { WorkloadList } from "$lib/workloads/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import {
  InspectService,
  type NodeProblems,
  NodeProblemsSchema,
} from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import type { Answer } from "./progress.ts";

/** Timeout for a response in milliseconds. */
const ANSWER_MS = 10_000;
/** A control plane reads all pods of the cluster for this answer. */
const WORKLOADS_MS = 60_000;
const DIAL_MS = 5_000;
/**
 * Maximum size of a message. A compromised node could otherwise exhaust the memory and stop all
 * upgrades.
 */
const ANSWER_BYTES = 1 << 20;
/** Maximum size of the workloads. Only control planes are asked for them, and send at most this. */
const WORKLOADS_BYTES = 4 << 20;
/** The boot ID is a UUID and a newline. */
const BOOT_ID_BYTES = 37;

interface UpgradeRequest {
  readonly image: string;
  readonly preserve: boolean;
  readonly skipWorkloadCheck?: boolean;
}

/** The calls that an upgrade needs. */
export interface NodeApi {
  /**
   * Reads the state of the release. @throws {Error} if the node does not respond or reports none
   */
  snapshot(signal: AbortSignal): Promise<ReleaseSnapshot>;
  /** Reads the ID of the current boot. @throws {Error} */
  bootId(signal: AbortSignal): Promise<string>;
  /** Returns which service is unhealthy, or undefined. @throws {Error} */
  unhealthyService(signal: AbortSignal): Promise<string | undefined>;
  /** Asks the node for its problems. @throws {Error} */
  problems(signal: AbortSignal): Promise<NodeProblems>;
  /** Asks a control plane for the workloads. @throws {Error} */
  workloads(signal: AbortSignal): Promise<WorkloadList>;
  /** Takes or frees the lock of the cluster through a control plane. */
  lock: LockCall;
  /** Requests an upgrade. The node pulls the image before it responds. */
  upgrade(
    request: UpgradeRequest,
    options: { readonly timeoutMs: number; readonly signal: AbortSignal },
  ): Promise<Answer>;
  /**
   * Yields lines of machined's log until the stream ends, from the start of this boot with
   * `fromStart`.
   */
  logs(fromStart: boolean, signal: AbortSignal): AsyncIterable<string>;
  close(): void;
}

/** Calls the Talos API of a node over one connection, which is reopened when it breaks. */
export class TalosNode implements NodeApi {
  readonly #transport: SessionTransport;
  /** For the workloads. It connects at its first call. */
  readonly #largeTransport: SessionTransport;

  constructor(target: Identity & { readonly host: string; readonly port: number }) {
    const limits = { dialMs: DIAL_MS, timeoutMs: ANSWER_MS, messageBytes: ANSWER_BYTES };
    this.#transport = tlsTransport({ ...target, ...limits });
    this.#largeTransport = tlsTransport({ ...target, ...limits, messageBytes: WORKLOADS_BYTES });
  }

  async snapshot(signal: AbortSignal): Promise<ReleaseSnapshot> {
    const { type, namespace } = UpgradeStatus;
    const resources = createClient(ResourceService, this.#transport);
    const { messages } = await withApiErrors(() =>
      resources.get({ type, namespace, id: NODE_UPGRADE }, { signal })
    );
    return parseReleaseSnapshot(
      messages.find(({ resource }) => resource)?.resource?.spec?.yaml,
      await this.bootId(signal),
    );
  }

  bootId(signal: AbortSignal): Promise<string> {
    const file = this.#machine.read({ path: BOOT_ID_FILE }, { signal, timeoutMs: ANSWER_MS });
    return withApiErrors(async () => {
      let text = "";
      for await (const { bytes } of file) {
        text += new TextDecoder().decode(bytes);
        if (text.length >= BOOT_ID_BYTES) break;
      }
      return text.slice(0, BOOT_ID_BYTES);
    });
  }

  async unhealthyService(signal: AbortSignal): Promise<string | undefined> {
    const { messages } = await withApiErrors(() => this.#machine.serviceList({}, { signal }));
    const services = messages.flatMap((message) => message.services.map(serviceState));
    const unhealthy = services.find(({ healthy }) => healthy === false);
    return unhealthy && `service "${unhealthy.id}" is not healthy: ${unhealthy.message}`;
  }

  async problems(signal: AbortSignal): Promise<NodeProblems> {
    const inspect = createClient(InspectService, this.#transport);
    const { messages } = await withApiErrors(() => inspect.problems({}, { signal }));
    return messages[0] ?? create(NodeProblemsSchema);
  }

  async workloads(signal: AbortSignal): Promise<WorkloadList> {
    const request = { restarts: true, reasons: true };
    const cluster = createClient(ClusterService, this.#largeTransport);
    const options = { signal, timeoutMs: WORKLOADS_MS };
    const { messages } = await withApiErrors(() => cluster.workloads(request, options));
    return messages[0] ?? { workloads: [], skipped: [] };
  }

  async lock(...[request, timeoutMs]: Parameters<LockCall>): Promise<string> {
    return (await this.#cluster.lock(request, { timeoutMs })).messages[0]!.holder;
  }

  async upgrade(
    request: UpgradeRequest,
    options: { readonly timeoutMs: number; readonly signal: AbortSignal },
  ): Promise<Answer> {
    try {
      const { messages } = await this.#machine.upgrade(request, options);
      return { kind: "accepted", message: messages[0]?.ack ?? "" };
    } catch (error) {
      const { code, rawMessage } = ConnectError.from(error);
      return { kind: REFUSALS.has(code) ? "refused" : "unclear", message: rawMessage };
    }
  }

  async *logs(fromStart: boolean, signal: AbortSignal): AsyncGenerator<string> {
    const request = {
      namespace: "system",
      id: "machined",
      follow: true,
      tailLines: fromStart ? -1 : 0,
    };
    const messages = this.#machine.logs(request, { signal });
    try {
      yield* textLines(ReadableStream.from((async function* () {
        for await (const { bytes } of messages) yield bytes;
      })()));
    } catch (error) {
      throw apiError(error);
    }
  }

  close(): void {
    this.#transport.close();
    this.#largeTransport.close();
  }

  get #cluster() {
    return createClient(ClusterService, this.#transport);
  }

  get #machine() {
    return createClient(MachineService, this.#transport);
  }
}

/** The status codes which prove that the node has not started the upgrade. */
const REFUSALS: ReadonlySet<Code> = new Set([
  Code.InvalidArgument,
  Code.NotFound,
  Code.AlreadyExists,
  Code.FailedPrecondition,
  Code.PermissionDenied,
  Code.Unauthenticated,
  Code.Unimplemented,
  Code.OutOfRange,
]);

/** Converts errors of `call` with apiError(). */
async function withApiErrors<T>(call: () => Promise<T>): Promise<T> {
  try {
    return await call();
  } catch (error) {
    throw apiError(error);
  }
}

/** Removes the status code and varying numbers, so that the same error always has the same text. */
function apiError(error: unknown): Error {
  const text = ConnectError.from(error).rawMessage.replace(/ within \d[\d.hm]* ?m?s/, " in time");
  return new Error(text, { cause: error });
}

/** Milliseconds until a request without a clear response is repeated. */
const RETRY_MS = 15_000;
/** Maximum time to pull an image. */
const UPGRADE_MS = 30 * 60_000;

interface Call {
  answer?: Answer;
  answeredMs: number;
}

/** Upgrade requests and their responses, by node record. */
export class UpgradeCalls {
  readonly #calls = new Map<string, Call>();

  constructor(readonly clock: Clock, readonly answered: () => void) {}

  /** Whether the response to a request is still pending. */
  isPending(record: NodeRecord): boolean {
    const call = this.#calls.get(keyOf(record));
    return call !== undefined && call.answer === undefined;
  }

  /**
   * Returns the response to a request. Undefined while it is pending, or unclear and too recent to
   * retry. Requests from before a restart count as unclear.
   */
  answerTo(record: NodeRecord): Answer | undefined {
    const call = this.#calls.get(keyOf(record));
    if (!call) {
      return {
        kind: "unclear",
        message: "the upgrade was requested before the controller manager restarted",
      };
    }
    const { answer, answeredMs } = call;
    const early = this.clock.monotonic() - answeredMs < RETRY_MS;
    return answer?.kind === "unclear" && early ? undefined : answer;
  }

  /** Sends the upgrade request of a record, unless it was sent before. */
  request(record: NodeRecord, spec: PoolSpec, node: NodeApi, signal: AbortSignal): void {
    const key = keyOf(record);
    if (this.#calls.has(key)) return;
    const call: Call = { answeredMs: 0 };
    this.#calls.set(key, call);
    const leftMs = Date.parse(record.deadline) - this.clock.now();
    const timeoutMs = Math.max(1_000, Math.min(UPGRADE_MS, leftMs));
    const request = {
      image: record.image,
      preserve: spec.preserve,
      ...!spec.healthChecks.workloads && { skipWorkloadCheck: true },
    };
    void node.upgrade(request, { timeoutMs, signal }).then((answer) => {
      call.answer = answer;
      call.answeredMs = this.clock.monotonic();
      this.answered();
    });
  }

  /** Forgets all responses that no given record waits for. */
  keepOnly(records: readonly NodeRecord[]): void {
    const waiting = new Set(records.filter(({ phase }) => phase === "Requested").map(keyOf));
    for (const key of this.#calls.keys()) if (!waiting.has(key)) this.#calls.delete(key);
  }
}

function keyOf({ name, startedAt, requests }: NodeRecord): string {
  return `${name} ${startedAt} ${requests}`;
}

/** Milliseconds until the log is opened again. It ends when the node reboots. */
const REOPEN_MS = 5_000;
const MAX_LINE = 500;

/**
 * Follows node logs across reboots, passes on each line and remembers the last one of each node.
 */
export class LogFollower {
  readonly #watched = new Map<string, AbortController>();
  readonly #last = new Map<string, string>();

  constructor(readonly clock: Clock, readonly log: (line: string) => void) {}

  /** Returns the last line of a node's log. */
  last(name: string): string | undefined {
    return this.#last.get(name);
  }

  /** Follows the logs of exactly these nodes. */
  watch(nodes: ReadonlyMap<string, NodeApi>, signal: AbortSignal): void {
    for (const [name, stop] of this.#watched) {
      if (nodes.has(name)) continue;
      stop.abort();
      this.#watched.delete(name);
    }
    for (const [name, node] of nodes) {
      if (this.#watched.has(name)) continue;
      const stop = new AbortController();
      this.#watched.set(name, stop);
      this.#last.delete(name);
      void this.#follow(name, node, AbortSignal.any([signal, stop.signal]));
    }
  }

  async #follow(name: string, node: NodeApi, signal: AbortSignal): Promise<void> {
    const logFault = logChanges(this.log);
    let followedBoot: string | undefined;
    for (let first = true; !signal.aborted; first = false) {
      try {
        // Read the whole log only after a reboot: not before the upgrade, nor after a network
        // failure.
        const boot = await node.bootId(signal);
        if (first) followedBoot = boot;
        for await (const line of node.logs(boot !== followedBoot, signal)) {
          followedBoot = boot;
          logFault("");
          const text = line.slice(0, MAX_LINE);
          this.#last.set(name, text);
          this.log(`${name}: ${text}`);
        }
      } catch (error) {
        if (!signal.aborted) logFault(`${name}: cannot read log: ${messageOf(error)}`);
      }
      await this.clock.sleep(REOPEN_MS, signal);
    }
  }
}

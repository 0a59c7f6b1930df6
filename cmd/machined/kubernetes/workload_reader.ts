/**
 * Runs the process `workloads`, which reads the objects of users in place of PID 1. It starts with
 * the first call, and ends when no call has come for half a minute.
 */
import { Buffer } from "node:buffer";
import { Code, ConnectError } from "@connectrpc/connect";
import { unlessAborted } from "$lib/clock/mod.ts";
import { get, type StateReader } from "$lib/cosi/mod.ts";
import { linesOf, type SecureTarget } from "$lib/http/mod.ts";
import { issueLeaf, type PemPair } from "$lib/pki/mod.ts";
import {
  KubernetesControlPlaneConfig,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import {
  describeEnd,
  type LaunchedProcess,
  type ProcessLauncher,
  textLines,
} from "$lib/service/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import {
  READER_CALL_MS,
  type ReaderAnswer,
  type ReaderCall,
  type ReaderCancel,
  type ReaderMethod,
} from "$lib/workloads/mod.ts";
import { localApiUrl } from "../etcd/access.ts";

export interface ReaderDeps {
  readonly launcher: ProcessLauncher<"workloads">;
  /** Returns the API servers in their order, with the credentials for the process. */
  readonly targets: () => Promise<readonly SecureTarget[]>;
  readonly log: (line: string) => void;
}

export interface ReaderTimes {
  /** How long the process stays without a call. A run asks at least every 20 seconds. */
  readonly idleMs: number;
  /** How long a call may take before the process is killed. It gives up earlier unless it hangs. */
  readonly killMs: number;
}

const TIMES: ReaderTimes = { idleMs: 30_000, killMs: READER_CALL_MS + 5_000 };

export class WorkloadReader {
  #process: ReaderProcess | undefined;

  constructor(readonly deps: ReaderDeps, readonly times: ReaderTimes = TIMES) {}

  /**
   * Returns the encoded response to an encoded request.
   *
   * @throws {ConnectError} `Unavailable` if Kubernetes is down, and `Aborted` if it is not
   */
  async call(method: ReaderMethod, request: Uint8Array, signal: AbortSignal): Promise<Uint8Array> {
    // The process starts while its certificate is issued.
    if (!this.#process?.isRunning) this.#process = new ReaderProcess(this.deps, this.times);
    const process = this.#process;
    const targets = await this.deps.targets();
    const call = { method, request: Buffer.from(request).toString("base64"), targets };
    const answer = await process.call(call, signal);
    if ("error" in answer) {
      throw new ConnectError(answer.error, answer.isDown ? Code.Unavailable : Code.Aborted);
    }
    return Buffer.from(answer.response, "base64");
  }
}

/** One run of the process. */
class ReaderProcess {
  readonly #child: Promise<LaunchedProcess>;
  readonly #stdin: Promise<WritableStreamDefaultWriter<Uint8Array>>;
  /** The calls without an answer, by their IDs. */
  readonly #open = new Map<number, (answer: ReaderAnswer) => void>();
  #lastId = 0;
  #idleTimer: ReturnType<typeof setTimeout> | undefined;
  /** Why the process has ended. */
  #end: string | undefined;

  constructor({ launcher, log }: ReaderDeps, readonly times: ReaderTimes) {
    this.#child = launcher.launch("workloads");
    this.#stdin = this.#child.then(({ stdin }) => stdin!.getWriter());
    this.#stopWhenIdle();
    Promise.all([this.#stdin, this.#receive(log)])
      .catch((error) => this.#stop(`failed: ${error}`));
  }

  get isRunning(): boolean {
    return this.#end === undefined;
  }

  async call(call: Omit<ReaderCall, "id">, signal: AbortSignal): Promise<ReaderAnswer> {
    const id = ++this.#lastId;
    if (!this.isRunning) return this.#failure(id);
    clearTimeout(this.#idleTimer);
    const { killMs } = this.times;
    const limit = setTimeout(
      () => this.#stop(`did not respond within ${formatDuration(killMs)}`),
      killMs,
    );
    // The limit outlasts a cancelled call, because the process may hang in it.
    const answer = new Promise<ReaderAnswer>((resolve) => this.#open.set(id, resolve))
      .finally(() => {
        clearTimeout(limit);
        this.#open.delete(id);
        this.#stopWhenIdle();
      });
    this.#send({ ...call, id });
    try {
      return await unlessAborted(answer, signal);
    } catch (error) {
      this.#send({ cancel: id });
      throw error;
    }
  }

  #send(message: ReaderCall | ReaderCancel): void {
    const line = Buffer.from(`${JSON.stringify(message)}\n`);
    // If the process cannot read, its status says why.
    this.#stdin.then((stdin) => stdin.write(line)).catch(() => {});
  }

  async #receive(log: ReaderDeps["log"]): Promise<void> {
    const { stdout, stderr, status } = await this.#child;
    const passAnswers = async () => {
      for await (const line of linesOf(new Response(stdout))) {
        const answer: ReaderAnswer = JSON.parse(line);
        this.#open.get(answer.id)?.(answer);
      }
    };
    await Promise.all([passAnswers(), Array.fromAsync(textLines(stderr!), (line) => log(line))]);
    this.#stop(describeEnd(await status));
  }

  #stopWhenIdle(): void {
    clearTimeout(this.#idleTimer);
    if (this.#open.size > 0 || !this.isRunning) return;
    this.#idleTimer = setTimeout(() => this.#stop("was idle"), this.times.idleMs);
  }

  #stop(reason: string): void {
    if (!this.isRunning) return;
    this.#end = reason;
    clearTimeout(this.#idleTimer);
    this.#child.then((child) => child.kill("SIGKILL")).catch(() => {});
    this.#stdin.then((stdin) => stdin.abort()).catch(() => {});
    for (const [id, resolve] of this.#open) resolve(this.#failure(id));
  }

  #failure(id: number): ReaderAnswer {
    return {
      id,
      error: `Cannot read Kubernetes objects: the reader process ${this.#end}`,
    };
  }
}

/** The lifetime of the certificate of the process. It gets a new one after half of that. */
const CERTIFICATE_MS = 10 * 60_000;

/**
 * Returns `ReaderDeps.targets` for a control plane. Its own API server is first, because the bytes
 * of KubePrism pass through PID 1.
 *
 * @param balancerUrl returns the URL of KubePrism, if it is on
 */
export function readerTargets(
  state: StateReader,
  balancerUrl: () => string | undefined,
): ReaderDeps["targets"] {
  let last: { readonly ca: string; readonly atMs: number; readonly client: PemPair } | undefined;
  return async () => {
    const root = await get(state, RootSecrets, ROOT_K8S) as RootKubernetesSpec;
    const apiServer = await get(state, KubernetesControlPlaneConfig, "kube-apiserver");
    const nowMs = Date.now();
    if (last?.ca !== root.ca.crt || Math.abs(nowMs - last.atMs) > CERTIFICATE_MS / 2) {
      last = { ca: root.ca.crt, atMs: nowMs, client: await issueCertificate(root.ca, nowMs) };
    }
    const { client } = last;
    const urls = [localApiUrl(apiServer as { localPort: number }), balancerUrl() ?? root.endpoint];
    return urls.map((url) => ({ url, ca: root.acceptedCAs, client }));
  };
}

/** It is that of an administrator, because `waitFor` reads any kind and a dry run creates pods. */
function issueCertificate(ca: PemPair, nowMs: number): Promise<PemPair> {
  return issueLeaf({
    ca,
    kind: "ecdsa-p256",
    usages: ["clientAuth"],
    subject: { commonName: "talos:workloads", organization: ["system:masters"] },
    now: new Date(nowMs),
    lifetimeMs: CERTIFICATE_MS,
  });
}

/** Checks the way of this node into Kubernetes: API server, endpoint, credentials and Node. */
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import {
  HttpError,
  SecureHttp,
  type SecureTarget,
  type UnreachableCause,
  UnreachableError,
} from "$lib/http/mod.ts";
import type { KubeNode } from "$lib/kube/mod.ts";
import { type Advice, advice, type Problem, type ProblemCode } from "$lib/problems/mod.ts";
import { ACTIVE_CONFIG, type ProblemCheck, Service, StaticPod } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { type ApiServerTests, explainNotReady } from "../control_plane/api_faults.ts";
import { type BootstrapCredentials, bootstrapCredentials } from "../kubelet/plan.ts";
import { withConfigFault } from "./cni_config.ts";
import { withMeasurement } from "./eviction.ts";

export interface JoiningDeps {
  /** Returns the credentials of the kubelet, or undefined before it has joined. */
  readonly kubeletTarget: () => Promise<SecureTarget | undefined>;
  /** @throws {Error} unless the API server of this control plane is ready */
  readonly checkOwnApiServer: (signal: AbortSignal) => Promise<void>;
  readonly apiServer: ApiServerTests;
  readonly nodeName: (config: MachineConfig) => string;
  /** Gets the Node each time that it was read. */
  readonly onNode?: (node: KubeNode) => void;
}

const API_SERVER = "kube-apiserver";
const REQUEST_MS = 20_000;
/** A request is overdue after this time, which is less than `talosctl why` waits. */
const LATE_MS = 3_500;

/** Returns the check. It makes one request a minute, and two on a control plane. */
export function joiningCheck(deps: JoiningDeps): ProblemCheck {
  let request: { readonly url: string; readonly sentMs: number } | undefined;
  return {
    name: "k8s.JoiningCheckController",
    inputs: [
      weak(MachineConfigResource, ACTIVE_CONFIG),
      weak(Service, "kubelet"),
      weak(StaticPod, API_SERVER),
    ],
    periodMs: { failing: 10_000, healthy: 60_000 },
    overdue() {
      const waitedMs = performance.now() - (request?.sentMs ?? Infinity);
      if (!request || waitedMs < LATE_MS) return undefined;
      const detail = `"${request.url}" has not responded for ${Math.round(waitedMs / 1_000)} s`;
      return { code: "endpoint.unreachable", subject: "", detail };
    },
    async find(pass, signal) {
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      const credentials = config && validCredentials(config);
      if (!config || !credentials) return [];
      // The endpoint may be this machine, so it need not answer before its API server does.
      if (isControlPlane(config)) {
        if (!await pass.find(StaticPod, API_SERVER)) return [];
        try {
          await deps.checkOwnApiServer(signal);
        } catch (error) {
          return [await explainNotReady(error, deps.nodeName(config), deps.apiServer, signal)];
        }
      }
      const client = (await deps.kubeletTarget().catch(() => undefined))?.client;
      const { endpoint: url, ca, token } = credentials;
      // A connection from the previous check would hang if the virtual IP has moved since.
      using http = new SecureHttp({ url, ca, ...client ? { client } : {} }, REQUEST_MS);
      const kubelet = { name: deps.nodeName(config), ...client ? {} : { token } };
      request = { url, sentMs: performance.now() };
      const problems = await joiningProblems(http, kubelet, signal, deps.onNode)
        .finally(() => request = undefined);
      const isRunning = await pass.find(Service, "kubelet") !== undefined;
      const relevant = problems.filter(({ code }) => isRunning || code !== "kubelet.notApproved");
      return await Promise.all(relevant.map((problem) => withFindings(problem, config)));
    },
  };
}

/** Adds what the machine can measure to a problem that the kubelet has reported. */
async function withFindings(problem: Problem, config: MachineConfig): Promise<Problem> {
  if (problem.code === "node.pressure") return await withMeasurement(problem, config);
  if (problem.code === "node.noPodNetwork") return await withConfigFault(problem);
  return problem;
}

/**
 * Returns the bootstrap credentials, or undefined if they are invalid. The kubelet does not start
 * then, and its service reports that.
 */
function validCredentials(config: MachineConfig): BootstrapCredentials | undefined {
  try {
    return bootstrapCredentials(config);
  } catch {
    return undefined;
  }
}

/** The runtime starts its errors with the URL, which the detail has already. */
const REQUEST_PREFIX = /error sending request for url \(\S+\): (client error \(\w+\): )?/;

const UNREACHABLE: Readonly<Record<UnreachableCause, ProblemCode>> = {
  noAnswer: "endpoint.unreachable",
  unknownHost: "endpoint.unknownHost",
  wrongName: "endpoint.wrongName",
  untrusted: "endpoint.untrusted",
  outsideValidity: "time.wrongClock",
};

/**
 * Asks the API server for the Node `name`. With `token`, the kubelet has no certificate yet: it
 * reports that it is healthy then, but requests one forever.
 */
export async function joiningProblems(
  http: Pick<SecureHttp, "json" | "url">,
  { name, token }: { readonly name: string; readonly token?: string },
  signal: AbortSignal,
  onNode?: JoiningDeps["onNode"],
): Promise<Problem[]> {
  const problem = (code: ProblemCode, detail: string): Problem[] => [{ code, subject: "", detail }];
  try {
    if (token === undefined) {
      const path = `/api/v1/nodes/${encodeURIComponent(name)}`;
      const node = await http.json<KubeNode>("GET", path, { signal });
      onNode?.(node);
      return nodeProblems(node);
    }
    await http.json("GET", "/api", { headers: { authorization: `Bearer ${token}` }, signal });
    return [{
      code: "kubelet.notApproved",
      subject: "",
      detail: `the API server accepts cluster.token, but Node "${name}" has no certificate yet`,
      remedy: advice("kubelet.rejoin", { node: name }),
    }];
  } catch (error) {
    signal.throwIfAborted();
    if (error instanceof UnreachableError) {
      return problem(UNREACHABLE[error.kind], error.reason.replace(REQUEST_PREFIX, ""));
    }
    const status = error instanceof HttpError ? error.status : 0;
    const server = `the API server at "${http.url}"`;
    if (status === 401) {
      return token === undefined
        ? problem("kubelet.certificateRejected", `${server} returns 401 Unauthorized`)
        : problem("kubelet.tokenRejected", `${server} does not accept cluster.token`);
    }
    // A kubelet that has just been renamed may not read the Node with its new name.
    if (token === undefined && (status === 403 || status === 404)) {
      return problem("node.notRegistered", `Node "${name}" is not registered with ${server}`);
    }
    return problem("endpoint.unreachable", messageOf(error));
  }
}

const PRESSURE_REMEDIES: Readonly<Record<string, Advice>> = {
  DiskPressure: advice("node.findDiskUse"),
  MemoryPressure: advice("node.findMemoryUse"),
};

function nodeProblems({ status }: KubeNode): Problem[] {
  return (status?.conditions ?? []).flatMap(({ type, status, message = "" }): Problem[] => {
    if (type.endsWith("Pressure") && status === "True") {
      const remedy = PRESSURE_REMEDIES[type];
      return [{ code: "node.pressure", subject: type, detail: message, ...remedy && { remedy } }];
    }
    if (type !== "Ready" || status === "True") return [];
    const code = /NetworkPluginNotReady/.test(message) ? "node.noPodNetwork" : "node.notReady";
    return [{ code, subject: "", detail: message }];
  });
}

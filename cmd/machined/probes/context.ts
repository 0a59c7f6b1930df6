/** The types that all probes share. A probe is an active check, such as starting a pod. */
import type { MachineConfig } from "$lib/config/mod.ts";
import type { KubeClient, KubeNode, Pod } from "$lib/kube/mod.ts";
import type { Problem, ProblemCode, SkipReason } from "$lib/problems/mod.ts";
import type { LogStore, ServiceManager } from "$lib/service/mod.ts";
import type { SkippedObject } from "$proto/cluster/cluster_pb.ts";
import type { Containers } from "../containers/containers.ts";
import type { KubeMachine } from "../kubernetes/node/node.ts";

export interface ProbedMachine extends KubeMachine {
  readonly containers: Pick<Containers, "cri" | "pods" | "podImages">;
  readonly logs: Pick<LogStore, "batches" | "listen">;
  readonly services: Pick<ServiceManager, "status">;
}

export interface Peer {
  /**
   * The first address of the peer's pod subnet. The tunnel device has this address, so it answers
   * even if the peer runs no pod.
   */
  readonly address: string;
  /** The address of the peer's machine, outside of the tunnel. */
  readonly host: string;
  /** Only a control plane can read it. */
  readonly node?: KubeNode;
  /** Where the tunnel sends its packets, if that isn't the address in `node`. */
  readonly detour?: string;
}

/** The network as a running pod sees it. */
export interface PodNetwork {
  /** Path of its network namespace. */
  readonly namespace: string;
  readonly resolvConf: string;
  readonly mtu: number;
}

export type PodState =
  /**
   * `network` is undefined if the pod has its own kernel, as with gVisor, because the node cannot
   * enter its network namespace.
   */
  | { readonly isRunning: true; readonly network: PodNetwork | undefined }
  /** `error` is the last error that the kubelet has logged for the pod, or empty. */
  | { readonly isRunning: false; readonly error: string };

/** What the probes of one round share. Each function does its work once, when first called. */
export interface ProbeContext {
  readonly machine: ProbedMachine;
  readonly config: MachineConfig;
  /**
   * On a control plane, this client is an administrator. On a worker, it has the rights of the
   * kubelet.
   */
  readonly kube: KubeClient;
  /** The Node object of this machine. Probes run only while it is Ready. */
  readonly node: KubeNode;
  /**
   * Whether the probe runs for a trial. A trial compares results before and after a change, so the
   * probe reports every failure. Otherwise it omits failures that can be intended, such as the
   * effect of a quota or a network policy.
   */
  readonly isTrial: boolean;
  /** Whether this probe has passed, in this boot or an earlier one. */
  readonly hasPassed: boolean;
  readonly signal: AbortSignal;
  /** Records why a failure does not count. Returns the result of such a probe. */
  skip(reason: SkipReason): undefined;
  pods(): Promise<readonly Pod[]>;
  /** Returns the namespaces for which `pods()` is incomplete. Default: none. */
  skippedPods?(): Promise<readonly SkippedObject[]>;
  peers(): Promise<readonly Peer[]>;
  /** Starts the probe pod and returns its state, or undefined if the node cannot run it. */
  pod(): Promise<PodState | undefined>;
}

export interface ProbeProblem extends Problem {
  /**
   * `error`: a program has answered with an error, which ends a trial once it is repeated. `final`:
   * harm has been done, which ends a trial at once. Absent for silence, which may end by itself.
   */
  readonly certainty?: "error" | "final";
}

/** The problems that a probe has found. Undefined if it does not apply, or cannot tell. */
export type ProbeResult = readonly ProbeProblem[] | undefined;

/** Matches the errors that a program reports when another one does not answer, or not yet. */
const SILENCE =
  /connection (refused|reset)|no route|unreachable|timed? ?out|deadline|no endpoints|\bEOF\b|canceled/i;

/** Marks a problem that quotes an error as explicit, unless that error only reports silence. */
export function quotingError(problem: Problem): ProbeProblem {
  return SILENCE.test(problem.detail) ? problem : { ...problem, certainty: "error" };
}

/** Checks one thing that workloads need by trying it. If it throws, the result is unknown. */
export type Probe = (context: ProbeContext) => Promise<ProbeResult>;

/**
 * Time limit for reading one object. It is short, so that a node that cannot reach the API server
 * does not delay the verdict of its trial.
 */
export const READ_MS = 5_000;

/** Returns a probe result with one problem, which concerns the whole node. */
export function failure(code: ProblemCode, detail: string, remedy?: Problem["remedy"]): Problem[] {
  return [{ code, subject: "", detail, ...remedy === undefined ? {} : { remedy } }];
}

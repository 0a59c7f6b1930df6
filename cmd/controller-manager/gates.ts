/**
 * The checks before and after the upgrade of a node, as in the rollouts of talosctl: the
 * user's conditions, the lock of the cluster, no new problem, and the workloads ready as before.
 */
import { create } from "@bufbuild/protobuf";
import { asWorkerAnswer, isSerious, observations } from "$lib/diagnosis/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import { CONTROLLER_MANAGER, type PoolBaseline, type PoolSpec } from "$lib/pool/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { ClusterLock, conditionFault, requiredWorkloads } from "$lib/rollout/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { findSymptoms, type Symptom } from "$lib/rollout/symptoms.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  exemptHint,
  skippedText,
  skippedTextWithHint,
  type WorkloadList,
} from "$lib/workloads/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import type { MemberFacts } from "./members.ts";
import type { NodeApi } from "./node_api.ts";
import type { PoolState } from "./plan.ts";

type Host = Pick<MemberFacts, "name" | "address">;

export interface GateDeps {
  readonly kube: Pick<KubeClient, "list" | "typeOf">;
  readonly controlPlanes: () => readonly Host[];
  readonly api: (address: string) => Promise<NodeApi>;
  readonly log: (line: string) => void;
}

const SKIP_HINT = "if that is intended, set healthChecks.workloads to false";

export class Gates {
  /** Its name is fixed, so that the next instance of the manager continues to hold it. */
  readonly lock: ClusterLock;

  constructor(readonly deps: GateDeps) {
    this.lock = new ClusterLock(
      CONTROLLER_MANAGER,
      () =>
        deps.controlPlanes().map(({ address }) => async (request, timeoutMs) =>
          (await deps.api(address)).lock(request, timeoutMs)
        ),
    );
  }

  /** Returns why no upgrade may start now. If one may, the manager has the lock. */
  async obstacle({ waitFor = [] }: PoolSpec, signal: AbortSignal): Promise<PoolState | undefined> {
    for (const condition of waitFor) {
      const message = await conditionFault(this.deps.kube, condition, { signal });
      if (message !== undefined) return { reason: "WaitingForCondition", message };
    }
    if (this.deps.controlPlanes().length === 0) return undefined;
    const holder = await this.lock.take();
    if (holder === this.lock.name) return undefined;
    const message = holder === undefined
      ? "cannot acquire the cluster lock from any control plane node"
      : `the cluster lock is held by ${holder}`;
    return { reason: "WaitingForLock", message };
  }

  /**
   * Returns what works before these nodes are upgraded.
   *
   * @param earlier the baseline of upgrades that are still in progress
   * @throws {Error} if the workloads cannot be read
   */
  async measure(
    nodes: readonly Host[],
    { healthChecks }: PoolSpec,
    earlier: PoolBaseline | undefined,
    signal: AbortSignal,
  ): Promise<PoolBaseline> {
    const asked = earlier ? nodes : [...this.deps.controlPlanes(), ...nodes];
    const problems = problemIds(await this.#readStates(asked, signal));
    const workloads = earlier?.workloads ??
      (healthChecks.workloads ? await this.#requiredWorkloads(signal) : []);
    return { workloads, problems: [...new Set([...earlier?.problems ?? [], ...problems])] };
  }

  /** Returns what has worked before the upgrade of a node and does not work now, or undefined. */
  async regression(
    node: Host,
    { healthChecks }: PoolSpec,
    baseline: PoolBaseline | undefined,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    // Without a saved baseline, there is nothing to compare.
    if (!baseline) return undefined;
    const states = await this.#readStates([...this.deps.controlPlanes(), node], signal);
    const before = {
      states: states.map(({ name }) => stateFromIds(name, baseline.problems)),
      workloads: healthChecks.workloads ? baseline.workloads : [],
    };
    const workloads = before.workloads.length === 0
      ? { workloads: [] }
      : await this.#workloads(signal)
        .catch((error) => ({ workloads: [], workloadsFault: messageOf(error) }));
    // The pool has its own checks for the conditions of the node, and its own time limit.
    const scope = { hosts: [], isDisruptive: true };
    const symptom = findSymptoms(before, { states, ...workloads }, scope).find(isConfirmed);
    return symptom && symptomText(symptom, states);
  }

  async #readStates(nodes: readonly Host[], signal: AbortSignal): Promise<NodeState[]> {
    // A node answers only two such requests at a time, so it is asked once.
    const distinct = new Map(nodes.map((node) => [node.name, node]));
    return await Promise.all([...distinct.values()].map((node) => this.#readState(node, signal)));
  }

  async #readState({ name, address }: Host, signal: AbortSignal): Promise<NodeState> {
    const isControlPlane = this.deps.controlPlanes().some((plane) => plane.name === name);
    const state = { name, node: name, isControlPlane };
    try {
      const answer = await (await this.deps.api(address)).problems(signal);
      if (isControlPlane) return { ...state, answer, isProven: true };
      return { ...state, answer: asWorkerAnswer(answer) };
    } catch (error) {
      return { ...state, error: messageOf(error) };
    }
  }

  async #requiredWorkloads(signal: AbortSignal): Promise<PoolBaseline["workloads"]> {
    const { workloads, skipped } = await this.#workloads(signal);
    const incomplete = skipped.find(({ incomplete }) => incomplete);
    if (incomplete) {
      throw new Error(`cannot read all workloads: ${skippedTextWithHint(incomplete)}`);
    }
    for (const object of skipped) this.deps.log(`not fully checked: ${skippedText(object)}`);
    return requiredWorkloads(workloads);
  }

  /** @throws {Error} if there are control planes, and none of them answers */
  async #workloads(signal: AbortSignal): Promise<WorkloadList> {
    const faults: string[] = [];
    for (const { address } of this.deps.controlPlanes()) {
      try {
        return await (await this.deps.api(address)).workloads(signal);
      } catch (error) {
        faults.push(messageOf(error));
      }
    }
    if (faults.length > 0) {
      throw new Error(`cannot read the workloads: ${faults[0]}; ${SKIP_HINT}; ${exemptHint()}`);
    }
    return { workloads: [], skipped: [] };
  }
}

const UNREACHABLE: ProblemCode = "node.unreachable";

/** Returns the problems of these nodes in the form that the status of a pool keeps. */
function problemIds(states: readonly NodeState[]): string[] {
  return states.flatMap((state) => {
    const problems = state.answer
      ? observations(state, states)
      : [{ code: UNREACHABLE, subject: "" }];
    return problems.map(({ code, subject }) => `${state.name} ${code} ${subject}`);
  });
}

/** Returns the state of a node, as far as the result of `problemIds()` has it. */
function stateFromIds(name: string, ids: readonly string[]): NodeState {
  const problems = ids.flatMap((id) => {
    const [node, code = "", ...subject] = id.split(" ");
    return node === name ? [{ code, subject: subject.join(" ") }] : [];
  });
  if (problems.some(({ code }) => code === UNREACHABLE)) return { name, node: name };
  return { name, node: name, answer: create(NodeProblemsSchema, { problems }) };
}

/** A problem within its grace period is a part of a normal start. The pool does not wait for it. */
function isConfirmed(symptom: Symptom): boolean {
  return symptom.kind !== "problem" || symptom.diagnosis.causes.some(isSerious);
}

function symptomText(symptom: Symptom, states: readonly NodeState[]): string {
  switch (symptom.kind) {
    case "condition":
      return symptom.text;
    case "problem": {
      const [host] = symptom.diagnosis.causes.flatMap(({ nodes }) => nodes);
      const error = states.find(({ name }) => name === host)?.error;
      return error === undefined ? symptom.text : `${symptom.text}: ${error}`;
    }
    case "workload":
      return `${symptom.text}; ${SKIP_HINT}; ${exemptHint(symptom.namespace)}`;
    case "workloadsUnknown":
      return symptom.namespace === undefined
        ? symptom.fault
        : `${symptom.text}: ${symptom.fault}; ${exemptHint(symptom.namespace)}`;
  }
}

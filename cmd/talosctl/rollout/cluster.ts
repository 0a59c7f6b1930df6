/** The calls of a rollout that any control plane can answer. */
import { hostname } from "node:os";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { hasQuorum, isTalos } from "$lib/diagnosis/mod.ts";
import { ClusterLock, type WaitCondition } from "$lib/rollout/mod.ts";
import type { PortList, WorkloadList } from "$lib/workloads/mod.ts";
import {
  ClusterService,
  type NodeEditSchema,
  type PlacementEffect,
  type TakeOver,
  type TakeOverRequest_Phase,
  type TalosAddons,
  type WorkloadsRequestSchema,
} from "$proto/cluster/cluster_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, RpcError } from "../client/errors.ts";
import { ask } from "../nodes/reports.ts";
import { type Member, ownControlPlanes } from "./state.ts";

/** Reading all pods of a large cluster takes this long at most. */
const READ_MS = 60_000;
/** A node gives up a phase of a takeover before this. */
const TAKEOVER_MS = 120_000;

export class ClusterCalls {
  /** The control plane that has answered last. It is asked first the next time. */
  #preferred = "";

  constructor(readonly members: () => readonly Member[]) {}

  /** Returns the lock of the cluster, with a name that shows others who has it. */
  lock(): ClusterLock {
    const name = `process ${Deno.pid} on ${hostname()} (${crypto.randomUUID().slice(0, 8)})`;
    return new ClusterLock(
      name,
      () =>
        this.#controlPlanes().map((member) => async (request, timeoutMs) => {
          const client = request.release ? member.client().uninterrupted() : member.client();
          const [answer] = await client.unary(ClusterService.method.lock, request, { timeoutMs });
          return answer!.message.holder;
        }),
    );
  }

  /** Returns whether one of the control planes that can serve the lock reports etcd quorum. */
  async hasQuorum(): Promise<boolean> {
    const reports = await Promise.all(
      this.#controlPlanes().map(({ client, address }) =>
        ask(client(), address).catch(() => client().signal.throwIfAborted())
      ),
    );
    return reports.some((report) =>
      report && report.isProven && !isTalos(report) && hasQuorum(report)
    );
  }

  /** Makes the next call go to this control plane first, which uses its own API server. */
  prefer(host: string): void {
    this.#preferred = host;
  }

  workloads(request: MessageInitShape<typeof WorkloadsRequestSchema>): Promise<WorkloadList> {
    return this.#ask(async (client) => {
      const [answer] = await client
        .unary(ClusterService.method.workloads, request, { timeoutMs: READ_MS });
      return answer!.message;
    });
  }

  placement(edits: MessageInitShape<typeof NodeEditSchema>[]): Promise<PlacementEffect[]> {
    return this.#ask(async (client) => {
      const [answer] = await client
        .unary(ClusterService.method.placement, { edits }, { timeoutMs: READ_MS });
      return answer!.message.effects;
    });
  }

  ports(): Promise<PortList> {
    return this.#ask(async (client) => {
      const [answer] = await client.unary(ClusterService.method.ports, {}, { timeoutMs: READ_MS });
      return answer!.message;
    });
  }

  talosAddons(): Promise<TalosAddons> {
    return this.#ask(async (client) => {
      const [answer] = await client
        .unary(ClusterService.method.talosAddons, {}, { timeoutMs: READ_MS });
      return answer!.message;
    });
  }

  takeOver(phase: TakeOverRequest_Phase): Promise<TakeOver> {
    return this.#ask(async (client) => {
      const [answer] = await client
        .unary(ClusterService.method.takeOver, { phase }, { timeoutMs: TAKEOVER_MS });
      return answer!.message;
    });
  }

  /** Returns why a condition does not hold, or undefined if it does. */
  conditionFault(condition: WaitCondition): Promise<string | undefined> {
    const { namespace = "", name = "" } = condition;
    return this.#ask(async (client) => {
      const [answer] = await client
        .unary(ClusterService.method.condition, { ...condition, namespace, name });
      return answer!.message.fault || undefined;
    });
  }

  #controlPlanes(): Member[] {
    return ownControlPlanes(this.members());
  }

  /** Whether all control planes run Talos, so that none of them can answer these calls. */
  get hasOnlyTalos(): boolean {
    return this.#controlPlanes().length === 0 && this.members().some(isTalos);
  }

  /** @throws the error of the first control plane, if none answers */
  async #ask<T>(call: (client: Client) => Promise<T>): Promise<T> {
    if (this.hasOnlyTalos) throw new RpcError("Unimplemented", "all control plane nodes run Talos");
    const isPreferred = ({ name }: Member) => Number(name === this.#preferred);
    const errors: unknown[] = [];
    for (const member of this.#controlPlanes().sort((a, b) => isPreferred(b) - isPreferred(a))) {
      try {
        const result = await call(member.client().asControlPlane());
        this.#preferred = member.name;
        return result;
      } catch (error) {
        member.client().signal.throwIfAborted();
        errors.push(error);
      }
    }
    throw errors[0] ?? new Error("no control plane nodes found");
  }
}

/** Returns why a call of `ClusterCalls` has failed. Talos does not implement these methods. */
export function callFault(error: unknown): string {
  const { status, reason } = failureOf("", error);
  return status === "Unimplemented" ? "the control plane nodes do not support this check" : reason;
}

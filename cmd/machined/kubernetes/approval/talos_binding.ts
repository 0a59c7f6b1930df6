/**
 * Deletes the role binding with which Talos lets the bootstrap token get a certificate for any node
 * name. A Talos control plane relies on it and would recreate it, so it stays until the last one
 * has left etcd.
 */
import { cancellableTimeout } from "$lib/clock/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { EtcdClient, type EtcdTarget, listMembers } from "$lib/etcd/mod.ts";
import { KubeClient, KubeConnection, NAME_FIELDS, TYPES } from "$lib/kube/mod.ts";
import { StaticPod } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import {
  describeTalosMember,
  type IdentifiedMember,
  type IdentifyHost,
  identifyMembers,
} from "../../etcd/talos_members.ts";
import { POD_AFTER_API_SERVER, TARGET_INPUTS, targetOf } from "../manifests/apply.ts";

const BINDING = { name: "system-bootstrap-approve-node-client-csr" };
/** How often to check while the binding exists, and otherwise. */
const PERIOD_MS = { present: 5_000, absent: 60_000 } as const;
const CALLS_MS = 20_000;
/** Consecutive failures before one is logged, because an API server is down while it restarts. */
const LOGGED_FAILURE = 12;

/**
 * Deletes the binding once all etcd members are ours. etcd can't watch its membership, so a caller
 * has to poll. After every member has been identified, a poll is a single local read until a member
 * joins or leaves.
 */
export class TalosBinding {
  /** The members at the last check, if one of them ran Talos and none was unknown. */
  #members: readonly IdentifiedMember[] | undefined;

  constructor(private readonly identify: IdentifyHost) {}

  /**
   * Deletes the binding if it may go. Returns why it has to stay, or undefined if it's gone.
   *
   * @param etcd returns a client for this machine's member. Most clusters never need one.
   */
  async tryRemove(
    kube: Pick<KubeClient, "find" | "delete">,
    etcd: () => EtcdClient,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    if (this.#members) {
      const current = await listMembers(etcd(), { signal, linearizable: false });
      if (idsOf(current) === idsOf(this.#members)) return describeTalosMember(this.#members);
      this.#members = undefined;
    }
    const call = { signal, fields: { metadata: NAME_FIELDS } };
    if (!await kube.find(TYPES.clusterRoleBindings, BINDING, call)) return undefined;
    const members = await identifyMembers(etcd(), this.identify, signal);
    const obstacle = describeTalosMember(members);
    if (obstacle === undefined) await kube.delete(TYPES.clusterRoleBindings, BINDING, { signal });
    else if (members.every(({ system }) => system !== "unknown")) this.#members = members;
    return obstacle;
  }
}

function idsOf(members: readonly { readonly id: string }[]): string {
  return members.map(({ id }) => id).toSorted().join();
}

export function talosBindingController(identify: IdentifyHost): Controller {
  return {
    name: "k8s.TalosBindingController",
    inputs: [weak(StaticPod, POD_AFTER_API_SERVER), ...TARGET_INPUTS],
    outputs: [],
    async run(rt) {
      using kube = new KubeConnection((target) => new KubeClient(target));
      using etcd = new KubeConnection((target: EtcdTarget) => new EtcdClient(target));
      const binding = new TalosBinding(identify);
      const log = logChanges((line) => rt.log(line));
      let failures = 0;
      for await (const pass of rt.passes()) {
        const target = await pass.find(StaticPod, POD_AFTER_API_SERVER) && await targetOf(pass);
        if (!target) continue;
        using limit = cancellableTimeout(CALLS_MS);
        const signal = AbortSignal.any([rt.signal, limit.signal]);
        try {
          const member = await binding.tryRemove(
            kube.to(target.api),
            () => etcd.to(target.etcd),
            signal,
          );
          failures = 0;
          if (member === undefined) {
            pass.pollAfter(PERIOD_MS.absent);
            continue;
          }
          log(`keeping ClusterRoleBinding ${BINDING.name} because ${member}`);
        } catch (error) {
          // Throwing would make this a problem. Other checks report the API server and etcd.
          if (++failures === LOGGED_FAILURE) {
            log(`Cannot check the ClusterRoleBinding ${BINDING.name}: ${messageOf(error)}`);
          }
        }
        pass.requeueAfter(PERIOD_MS.present);
      }
    },
  };
}

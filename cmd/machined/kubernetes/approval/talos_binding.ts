/**
 * Deletes the role binding with which Talos lets the bootstrap token get a certificate for any node
 * name. A Talos control plane relies on it and would recreate it, so it stays until the last one
 * has left etcd.
 */
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { EtcdClient } from "$lib/etcd/mod.ts";
import { KubeClient, KubeConnection, NAME_FIELDS, TYPES } from "$lib/kube/mod.ts";
import { StaticPod } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { findTalosMember, type IdentifyHost } from "../../etcd/talos_members.ts";
import {
  type ManifestTarget,
  POD_AFTER_API_SERVER,
  TARGET_INPUTS,
  targetOf,
} from "../manifests/apply.ts";

const BINDING = { name: "system-bootstrap-approve-node-client-csr" };
/** How often to check while the binding exists, and otherwise. */
const PERIOD_MS = { present: 5_000, absent: 60_000 } as const;
const CALLS_MS = 20_000;
/** Consecutive failures before one is logged, because an API server is down while it restarts. */
const LOGGED_FAILURE = 12;

/** Deletes the binding if it may go. Returns why it has to stay, or undefined if it's gone. */
export async function removeTalosBinding(
  kube: Pick<KubeClient, "find" | "delete">,
  target: Pick<ManifestTarget, "etcd">,
  identify: IdentifyHost,
  signal: AbortSignal,
): Promise<string | undefined> {
  const call = { signal, fields: { metadata: NAME_FIELDS } };
  if (!await kube.find(TYPES.clusterRoleBindings, BINDING, call)) return undefined;
  using etcd = new EtcdClient(target.etcd);
  const member = await findTalosMember(etcd, identify, signal);
  if (member === undefined) await kube.delete(TYPES.clusterRoleBindings, BINDING, { signal });
  return member;
}

export function talosBindingController(identify: IdentifyHost): Controller {
  return {
    name: "k8s.TalosBindingController",
    inputs: [weak(StaticPod, POD_AFTER_API_SERVER), ...TARGET_INPUTS],
    outputs: [],
    async run(rt) {
      using connection = new KubeConnection((api) => new KubeClient(api));
      const log = logChanges((line) => rt.log(line));
      let failures = 0;
      for await (const pass of rt.passes()) {
        const target = await pass.find(StaticPod, POD_AFTER_API_SERVER) && await targetOf(pass);
        if (!target) continue;
        const signal = AbortSignal.any([rt.signal, AbortSignal.timeout(CALLS_MS)]);
        try {
          const member = await removeTalosBinding(
            connection.to(target.api),
            target,
            identify,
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

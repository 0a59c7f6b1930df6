import assert from "node:assert/strict";
import type { KubeClient } from "$lib/kube/mod.ts";
import { networkPolicies, removeNetworkPolicies } from "./network_policies.ts";

async function isDeleted(daemonSet: object | undefined): Promise<boolean> {
  let deletions = 0;
  const kube = { find: async () => daemonSet, delete: async () => void deletions++ };
  await removeNetworkPolicies(kube as Pick<KubeClient, "find" | "delete">, AbortSignal.abort());
  return deletions > 0;
}

Deno.test("removeNetworkPolicies() deletes our DaemonSet, but not one of the user", async () => {
  const ours = networkPolicies("image").find(({ kind }) => kind === "DaemonSet");
  const containers = [{ args: ["/bin/netpol", "--nfqueue-id=98"] }];
  assert.equal(await isDeleted(ours), true);
  assert.equal(await isDeleted({ spec: { template: { spec: { containers } } } }), false);
  assert.equal(await isDeleted(undefined), false);
});

import assert from "node:assert/strict";
import type { EtcdClient } from "$lib/etcd/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import type { MemberSystem } from "../../etcd/talos_members.ts";
import { TalosBinding } from "./talos_binding.ts";

const { signal } = new AbortController();
const LIST = "cluster/member/list";

/** A cluster with Talos' binding, seen from member 1. A member's ID is also its name. */
class FakeCluster {
  readonly members = new Map<string, MemberSystem>([["1", "ours"], ["2", "talos"]]);
  hasBinding = true;
  /** The requests of the last poll. */
  requests: string[] = [];

  readonly #binding = new TalosBinding(async (host) => {
    this.requests.push(`identify ${host}`);
    return this.members.get(host.replace("node-", ""))!;
  });

  readonly #kube = {
    find: async () => {
      this.requests.push("find");
      return this.hasBinding ? {} : undefined;
    },
    delete: async () => {
      this.hasBinding = false;
    },
  } as unknown as KubeClient;

  readonly #etcd = {
    call: async (method: string) => {
      this.requests.push(method);
      const members = [...this.members.keys()].map((id) => (
        { ID: id, name: id, peerURLs: [`https://node-${id}:2380`] }
      ));
      return { header: { member_id: "1", cluster_id: "1" }, members };
    },
  } as unknown as EtcdClient;

  poll(): Promise<string | undefined> {
    this.requests = [];
    return this.#binding.tryRemove(this.#kube, () => this.#etcd, signal);
  }
}

Deno.test("TalosBinding only lists the members while they stay the same", async () => {
  const cluster = new FakeCluster();
  const obstacle = await cluster.poll();
  assert.match(obstacle ?? "", /runs Talos$/);
  assert.equal(await cluster.poll(), obstacle);
  assert.deepEqual(cluster.requests, [LIST]);
  assert.ok(cluster.hasBinding);
});

Deno.test("TalosBinding deletes the binding at the first poll after Talos has left", async () => {
  const cluster = new FakeCluster();
  await cluster.poll();
  cluster.members.delete("2");
  cluster.members.set("3", "ours");
  assert.equal(await cluster.poll(), undefined);
  assert.ok(!cluster.hasBinding);
  await cluster.poll();
  assert.deepEqual(cluster.requests, ["find"]);
});

Deno.test("TalosBinding calls a member at each poll until it has been identified", async () => {
  const cluster = new FakeCluster();
  await cluster.poll();
  for (const system of ["unknown", "unknown", "ours"] as const) {
    cluster.members.set("3", system);
    await cluster.poll();
    assert.ok(cluster.requests.includes("identify node-3"));
  }
  await cluster.poll();
  assert.deepEqual(cluster.requests, [LIST]);
});

// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import type { EtcdClient } from "$lib/etcd/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import type { Machine } from "../machine.ts";
import { leaveEtcd, uncordonNode } from "./leave_cluster.ts";

shortenSleeps(1_000);

/** A client for a cluster with these members. */
function clientOf(...names: string[]): EtcdClient {
  const members = names.map((name, index) => ({ ID: String(index + 1), name }));
  return {
    call: async () => ({ header: { member_id: "1" }, members }),
    [Symbol.dispose]() {},
  } as unknown as EtcdClient;
}

/** Runs the task on a control plane. Returns its log. */
async function run(
  local: () => Promise<EtcdClient>,
  others = clientOf(),
  force = false,
): Promise<string[]> {
  const logged: string[] = [];
  const machine = {
    config: {
      running: {
        value: { config: { machine: { type: "controlplane" }, cluster: { controlPlane: {} } } },
      },
    },
    etcd: {
      data: { holdsMember: async () => true },
      access: { local, others: async () => ["https://10.5.0.3:2379"], at: async () => others },
    },
    log: (line: string) => void logged.push(line),
  };
  await leaveEtcd(machine as unknown as Machine, { force }).run(new AbortController().signal);
  return logged;
}

const unreachable = () => Promise.reject(new UnreachableError("Cannot reach etcd"));

Deno.test("leaveEtcd() fails if etcd does not respond, so that no sequence erases the member's data", async () => {
  await assert.rejects(run(unreachable, clientOf("b", Deno.hostname())), /Cannot reach etcd/);
});

Deno.test("leaveEtcd() continues if the local etcd is down and the member was already removed", async () => {
  assert.deepEqual(await run(unreachable, clientOf("b", "c")), [
    "this node was already removed from the etcd cluster",
  ]);
});

Deno.test("leaveEtcd() fails when all other members have left, unless it is forced", async () => {
  const local = async () => clientOf(Deno.hostname());
  await assert.rejects(run(local), /is its only member/);
  const [line] = await run(local, clientOf(), true);
  assert.match(line!, /is its only member; continuing even though this destroys the cluster$/);
});

Deno.test("uncordonNode() waits for the node over one connection", async () => {
  let connections = 0;
  let checks = 0;
  const uncordoned = Promise.withResolvers<void>();
  const kube = {
    find: async () => ({
      metadata: { annotations: { "talos.dev/cordoned": "true" } },
      status: { conditions: [{ type: "Ready", status: ++checks < 4 ? "False" : "True" }] },
    }),
    patch: async () => uncordoned.resolve(),
    [Symbol.dispose]() {},
  };
  const machine = {
    config: {
      running: {
        value: { config: { machine: { type: "controlplane" }, cluster: { controlPlane: {} } } },
      },
    },
    etcd: { access: { kube: async () => (connections++, kube) } },
    host: { power: {} },
    log() {},
  };
  await uncordonNode(machine as unknown as Machine).run(new AbortController().signal);
  await uncordoned.promise;
  assert.equal(connections, 1);
});

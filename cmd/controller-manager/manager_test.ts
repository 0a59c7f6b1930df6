import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { systemClock } from "$lib/clock/mod.ts";
import type { KubeClient, KubeNode, ResourceType } from "$lib/kube/mod.ts";
import { type Pool, POOLS, type PoolStatus } from "$lib/pool/mod.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { Manager } from "./manager.ts";
import type { NodeApi } from "./node_api.ts";
import { BEFORE, testNode, testPool } from "./testing.ts";

/** Returns a Node object at this address. */
function nodeAt(name: string, address: string, pool: string, bootID = `boot of ${name}`) {
  const node = testNode(name, pool);
  const addresses = [{ type: "InternalIP", address }];
  const nodeInfo = { ...node.status?.nodeInfo, bootID };
  return { ...node, status: { ...node.status, addresses, nodeInfo } };
}

/**
 * Runs the manager with these nodes until it has written the status of the pool `a`. `machines` are
 * the boot IDs by address. Returns the status, and the addresses of the machines that were asked to
 * upgrade.
 */
async function upgraded(
  nodes: readonly KubeNode[],
  machines: Readonly<Record<string, string>>,
): Promise<{ asked: string[]; status: Partial<PoolStatus> }> {
  const asked: string[] = [];
  const over = new AbortController();
  let pool: Pool = testPool({ version: "v2.0.0", concurrency: 3 });
  const kube = {
    list: ({ plural }: ResourceType) => {
      const items = plural === POOLS.plural ? [pool] : nodes;
      return Promise.resolve({ items, metadata: { resourceVersion: "1" } });
    },
    async *watch(_type: ResourceType, { signal }: { signal: AbortSignal }) {
      await systemClock.sleep(60_000, signal);
      yield* [];
    },
    patch: (_type: ResourceType, _place: unknown, { status }: { status: PoolStatus }) => {
      pool = { ...pool, status };
      over.abort();
      return Promise.resolve(pool);
    },
    create: () => Promise.resolve({}),
  };
  const node = (address: string): Promise<NodeApi> =>
    Promise.resolve({
      snapshot: () => Promise.resolve({ ...BEFORE, bootId: machines[address]! }),
      bootId: () => Promise.resolve(machines[address]!),
      unhealthyService: () => Promise.resolve(undefined),
      problems: () => Promise.resolve(create(NodeProblemsSchema)),
      workloads: () => Promise.resolve({ workloads: [], skipped: [] }),
      lock: ({ holder }) => Promise.resolve(holder),
      upgrade: () => {
        asked.push(address);
        return Promise.resolve({ kind: "accepted", message: "" });
      },
      async *logs() {},
      close() {},
    });
  const manager = new Manager({
    kube: kube as unknown as KubeClient,
    clock: systemClock,
    node,
    tags: () => Promise.resolve([]),
    log: () => {},
    busyMs: 5,
  });
  await manager.run(over.signal);
  return { asked, status: pool.status ?? {} };
}

const MACHINES = { "10.0.0.1": "boot of plane", "10.0.0.2": "boot of worker" };

Deno.test("Manager upgrades the machine of a node", async () => {
  const nodes = [nodeAt("plane", "10.0.0.1", "other"), nodeAt("worker", "10.0.0.2", "a")];
  assert.deepEqual((await upgraded(nodes, MACHINES)).asked, ["10.0.0.2"]);
});

for (const bootID of ["boot of worker", "boot of plane"]) {
  Deno.test(`Manager upgrades no node that reports another node's address (boot ID "${bootID}")`, async () => {
    const worker = nodeAt("worker", "10.0.0.1", "a", bootID);
    const { asked, status } = await upgraded([nodeAt("plane", "10.0.0.1", "b"), worker], MACHINES);
    assert.deepEqual(asked, []);
    assert.equal(status.conditions?.find(({ type }) => type === "Ready")?.reason, "Unreachable");
  });
}

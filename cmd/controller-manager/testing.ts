/** Pools, nodes and reproducible random numbers for tests. */
import type { KubeNode } from "$lib/kube/mod.ts";
import { type Pool, POOL_LABEL, POOLS, type PoolSpec } from "$lib/pool/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import type { MemberFacts } from "./members.ts";

export function testPool(spec: Partial<PoolSpec>, more: Partial<Pool> = {}): Pool {
  const metadata = { name: "a", generation: 1, ...more.metadata };
  return { apiVersion: POOLS.apiVersion, kind: "Pool", spec, ...more, metadata };
}

/** Returns a ready Node object that belongs to a pool. */
export function testNode(name: string, pool: string, version = "v1.0.0"): KubeNode {
  return {
    metadata: { name, labels: { [POOL_LABEL]: pool } },
    status: {
      addresses: [{ type: "InternalIP", address: `10.0.0.${name.length}` }],
      conditions: [{ type: "Ready", status: "True" }],
      nodeInfo: { osImage: `Talos (${version})`, bootID: `boot of ${name}` },
    },
  };
}

/** Returns the facts of a ready worker. */
export function facts(name: string, more: Partial<MemberFacts> = {}): MemberFacts {
  return {
    name,
    address: "10.0.0.1",
    version: "v1.0.0",
    ready: true,
    schedulable: true,
    controlPlane: false,
    bootId: `boot of ${name}`,
    ...more,
  };
}

/** The state of a node before the upgrade. */
export const BEFORE: ReleaseSnapshot = {
  version: "v1.0.0",
  slot: "A",
  state: "permanent",
  message: "",
  bootId: "one",
};

/** Returns a generator of pseudo-random numbers from 0 to 1 (linear congruential). */
export function randomNumbers(seed: number): () => number {
  let state = seed;
  return () => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return state / 2 ** 32;
  };
}

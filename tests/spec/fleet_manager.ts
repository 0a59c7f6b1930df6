/** Runs a controller manager for tests and creates its pools. */
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import { type Condition, managerManifests, POOLS, type PoolStatus } from "$lib/pool/mod.ts";
import type { Identity } from "$lib/grpc/mod.ts";
import { Manager } from "../../cmd/controller-manager/manager.ts";
import { TalosNode } from "../../cmd/controller-manager/node_api.ts";

/** Retries until `attempt` returns a truthy value. */
export async function until<T>(
  what: string,
  attempt: () => Promise<T | undefined | false>,
  timeoutMs = 300_000,
): Promise<T> {
  const found = async () => await attempt() || assert.fail(`timed out waiting for ${what}`);
  return await eventually(found, { limitMs: timeoutMs, pauseMs: 100 });
}

/**
 * Applies the manifests. Retries, because new resource types and namespaces are not available
 * immediately.
 */
export async function deploy(kube: KubeClient): Promise<void> {
  for (const object of managerManifests({ image: "registry.test/controller-manager:v1" })) {
    await until(`apply ${object.kind}`, () => kube.apply(object, { manager: "test" }));
  }
  await until("the kind Pool", async () => {
    await kube.list(POOLS);
    return true;
  });
}

/** A controller manager that runs until it is disposed. */
export class RunningManager implements AsyncDisposable {
  readonly #stop = new AbortController();
  readonly #run: Promise<void>;
  readonly lines: string[] = [];

  constructor(
    kube: KubeClient,
    identity: Identity,
    port: number,
    tags: readonly string[] = [],
    onLog: (line: string) => void = () => {},
  ) {
    this.#run = new Manager({
      kube,
      clock: systemClock,
      busyMs: 100,
      log: (line) => {
        this.lines.push(line);
        onLog(line);
      },
      node: (host) => Promise.resolve(new TalosNode({ ...identity, host, port })),
      tags: () => Promise.resolve(tags),
    }).run(this.#stop.signal);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#run;
  }
}

/** Returns the manifest of a pool. */
export function pool(name: string, spec: object): object {
  return { apiVersion: POOLS.apiVersion, kind: "Pool", metadata: { name }, spec };
}

/** Returns the `Ready` condition of a pool. */
export function ready({ conditions = [] }: Partial<PoolStatus> = {}): Condition | undefined {
  return conditions.find(({ type }) => type === "Ready");
}

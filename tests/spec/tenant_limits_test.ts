/** Tests that a tenant who hits a limit neither hides other namespaces nor escapes a check. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { type Pod, TYPES } from "$lib/kube/mod.ts";
import { predictPlacement, readPorts, readWorkloads, Scan } from "$lib/workloads/mod.ts";
import { drain, DrainError } from "../../cmd/machined/kubernetes/node/drain.ts";
import { FakeApiServer, type ObjectSeries } from "../support/fake_api_server.ts";
import { EMPTY_SOURCES_SPEC } from "../support/hostile_objects.ts";

shortenSleeps(100);

const { signal } = new AbortController();
const DRAIN = { evicts: true, toleranceMs: 0, log() {}, signal };

function pods(namespace: string, count: number, more: Partial<ObjectSeries> = {}): ObjectSeries {
  return { plural: "pods", namespace, count, rest: { spec: { nodeName: "w1" } }, ...more };
}

/** With this metadata, fewer than 1,000 pods fit into the drain's list. */
const BULKY = { creationTimestamp: "t".repeat(4_000), generation: "g".repeat(4_000) };
const OWNED = { ownerReferences: [{ kind: "ReplicaSet", name: "web" }] };

Deno.test("drain() evicts every pod, even if they don't all fit into one list", async () => {
  const rest = {
    spec: { nodeName: "w1", hostname: "h".repeat(4_000), subdomain: "s".repeat(4_000) },
  };
  await using server = new FakeApiServer([
    pods("evil", 1_200, { metadata: { ...BULKY, ...OWNED }, rest }),
    pods("shop", 2, { metadata: OWNED }),
  ]);
  await drain(server.kube, "w1", DRAIN);
  assert.equal(server.evicted.size, 1_202);
});

Deno.test("drain() fails and names the namespace if pods that stay fill its list", async () => {
  await using server = new FakeApiServer([pods("evil", 1_200, { metadata: BULKY })]);
  const error = await drain(server.kube, "w1", DRAIN).catch((error) => error);
  assert.ok(error instanceof DrainError);
  assert.match(error.message, /^namespace evil has too many pods on this node/);
});

Deno.test("Scan stops reading a namespace that is large and slow, but not a small slow one", async () => {
  await using server = new FakeApiServer([
    pods("evil", 10_000, { rest: { spec: { hostname: "h".repeat(1e6) } }, delayMs: 1 }),
    pods("shop", 3, { delayMs: 500 }),
  ]);
  const scan = new Scan(server.kube, { signal }, { slowMs: 1 });
  const listed = await Array.fromAsync(scan.each<Pod>(TYPES.pods, { metadata: true }));
  assert.equal(listed.filter(({ metadata }) => metadata.namespace === "shop").length, 3);
  const skipped = scan.skipped.list().map(({ namespace, incomplete }) => [namespace, incomplete]);
  assert.deepEqual(skipped, [["evil", true]]);
});

Deno.test("a truncated object is reported by each check that needs all of it, and no other", async () => {
  const spec = { replicas: 1, template: { spec: EMPTY_SOURCES_SPEC } };
  const ports = Array(2_000).fill({ port: 1 });
  await using server = new FakeApiServer([
    {
      plural: "deployments",
      namespace: "evil",
      count: 1,
      rest: { spec, status: { readyReplicas: 1 } },
    },
    { plural: "services", namespace: "evil", count: 1, rest: { spec: { ports } } },
  ]);
  const { kube } = server;
  assert.deepEqual((await readWorkloads(kube, { reasons: true, restarts: true }, {})).skipped, []);
  const skipped = [
    ...(await readWorkloads(kube, { admission: true }, {})).skipped,
    ...(await predictPlacement(kube, [], {})).flatMap(({ skipped }) => skipped ?? []),
    ...(await readPorts(kube, {})).skipped ?? [],
  ];
  assert.deepEqual(skipped.map(({ object, incomplete }) => [object, incomplete]), [
    ["Deployment evil/o0", true],
    ["Deployment evil/o0", true],
    ["Service evil/o0", true],
  ]);
});

import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { KubeClient } from "$lib/kube/mod.ts";
import { poolSpec } from "$lib/pool/mod.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import { type SkippedObject, SkippedObjectSchema } from "$proto/cluster/cluster_pb.ts";
import { NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import { Gates } from "./gates.ts";
import type { NodeApi } from "./node_api.ts";
import { facts } from "./testing.ts";

const { signal } = new AbortController();
const WORKER = facts("worker");
const SPEC = poolSpec();

/** Returns the gates of a cluster with one control plane, and the state that its nodes report. */
function cluster(skipped: SkippedObject[] = []) {
  const state = { ready: 2, codes: ["disk.full"], confirmed: true, isOff: false, holder: "" };
  const api: Partial<NodeApi> = {
    workloads: () =>
      Promise.resolve({ workloads: [testWorkload({ ready: state.ready })], skipped }),
    problems() {
      if (state.isOff) return Promise.reject(new Error("no route to host"));
      const problems = state.codes.map((code) => ({ code, confirmed: state.confirmed }));
      return Promise.resolve(create(NodeProblemsSchema, { problems }));
    },
    lock({ holder, release }) {
      state.holder = release ? "" : state.holder || holder;
      return Promise.resolve(state.holder);
    },
  };
  const gates = new Gates({
    kube: {} as KubeClient,
    controlPlanes: () => [facts("plane")],
    api: () => Promise.resolve(api as NodeApi),
    log: () => {},
  });
  return { state, gates };
}

Deno.test("Gates report a lost pod and a new problem, but no problem from before", async () => {
  const { state, gates } = cluster();
  const baseline = await gates.measure([WORKER], SPEC, undefined, signal);
  const regression = (spec = SPEC) => gates.regression(WORKER, spec, baseline, signal);
  assert.equal(await regression(), undefined);
  state.ready = 1;
  assert.match(
    `${await regression()}`,
    /shop\/web has 1 of 2 .*healthChecks\.workloads.* namespace shop .*workload-check=false/,
  );
  assert.equal(await regression(poolSpec({ healthChecks: { workloads: false } })), undefined);
  state.codes.push("pods.noNetwork");
  assert.match(`${await regression()}`, /^plane, worker: .*pods\.noNetwork/);
});

Deno.test("Gates ignore a minor problem, and one within its grace period", async () => {
  const { state, gates } = cluster();
  const baseline = await gates.measure([WORKER], SPEC, undefined, signal);
  state.codes = ["dns.serverSilent"];
  assert.equal(await gates.regression(WORKER, SPEC, baseline, signal), undefined);
  state.codes = ["service.down"];
  state.confirmed = false;
  assert.equal(await gates.regression(WORKER, SPEC, baseline, signal), undefined);
});

Deno.test("Gates report a node that does not answer only if it has answered before", async () => {
  const { state, gates } = cluster();
  const whileOn = await gates.measure([WORKER], SPEC, undefined, signal);
  state.isOff = true;
  const whileOff = await gates.measure([WORKER], SPEC, undefined, signal);
  assert.match(
    `${await gates.regression(WORKER, SPEC, whileOn, signal)}`,
    /\[node\.unreachable\]: no route to host$/,
  );
  assert.equal(await gates.regression(WORKER, SPEC, whileOff, signal), undefined);
});

Deno.test("Gates keep the workloads of the upgrades that are in progress", async () => {
  const { state, gates } = cluster();
  const first = await gates.measure([WORKER], SPEC, undefined, signal);
  state.ready = 1;
  assert.deepEqual(
    (await gates.measure([facts("next")], SPEC, first, signal)).workloads,
    first.workloads,
  );
});

Deno.test("Gates wait for the lock of another run, and then take it", async () => {
  const { state, gates } = cluster();
  state.holder = "process 7";
  assert.equal(
    (await gates.obstacle(SPEC, signal))?.message,
    "the cluster lock is held by process 7",
  );
  state.holder = "";
  assert.equal(await gates.obstacle(SPEC, signal), undefined);
  assert.equal(state.holder, "talos-controller-manager");
  await gates.lock.release();
  assert.equal(state.holder, "");
});

Deno.test("Gates name the namespace to exempt if its workloads cannot all be read", async () => {
  const skipped: SkippedObject[] = [];
  const { gates } = cluster(skipped);
  const baseline = await gates.measure([WORKER], SPEC, undefined, signal);
  skipped.push(create(SkippedObjectSchema, { namespace: "shop", incomplete: true }));
  const hint = /exempt the namespace shop /;
  assert.match(`${await gates.regression(WORKER, SPEC, baseline, signal)}`, hint);
  await assert.rejects(gates.measure([WORKER], SPEC, undefined, signal), hint);
});

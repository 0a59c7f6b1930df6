import assert from "node:assert/strict";
import type { ProbeName } from "$lib/config/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import type { Outcome } from "../probes/table.ts";
import { probeBaseline, probeRegressions, Probing } from "./probing.ts";

function outcome(name: ProbeName, code?: ProblemCode, subject = ""): Outcome {
  return {
    name,
    problems: code ? [{ code, subject, detail: "x" }] : [],
    tookMs: code ? 9_000 : 70,
  };
}

function regressions(before: readonly Outcome[], after: readonly Outcome[]): string[] {
  return probeRegressions(probeBaseline(before), after).map(({ text }) => text);
}

const NO_DNS = outcome("dns", "pods.noDns");

Deno.test("probeRegressions() requires only what has passed before the change", () => {
  assert.deepEqual(regressions([outcome("dns")], [NO_DNS]), ["x (pods.noDns)"]);
  assert.deepEqual(regressions([NO_DNS], [NO_DNS]), []);
  assert.deepEqual(regressions([], [NO_DNS]), []);
});

Deno.test("probeRegressions() judges each registry by itself", () => {
  const down = (registry: string) => outcome("registries", "image.unreachable", registry);
  assert.deepEqual(regressions([down("a.io")], [down("a.io"), down("b.io")]), [
    "x (image.unreachable/b.io)",
  ]);
});

Deno.test("probeRegressions() leaves out what follows from another failure", () => {
  const after = [NO_DNS, outcome("podNetwork", "pods.noNetwork")];
  assert.deepEqual(regressions([outcome("dns"), outcome("podNetwork")], after), [
    "x (pods.noNetwork)",
  ]);
});

Deno.test("probeBaseline() does not take a timeout for a slow machine", () => {
  assert.equal(probeBaseline([NO_DNS, outcome("service")]).slowestMs, 70);
});

Deno.test("Probing asks the API server of its own node to admit a pod, not KubePrism", async () => {
  const node = { status: { conditions: [{ type: "Ready", status: "True" }] } };
  // Only the API server of this node gives pods no token.
  const kube = (url: string) =>
    Promise.resolve({
      find: () => Promise.resolve(node),
      create: () => Promise.resolve({ spec: url.endsWith(":6443") ? {} : { volumes: [] } }),
      [Symbol.dispose]() {},
    });
  const config = { machine: { type: "controlplane" }, cluster: { controlPlane: {} } };
  const probing = new Probing({
    config: { running: { value: { config } } },
    etcd: { access: { kube } },
    services: { status: () => ({ up: true }) },
    containers: { pods: { images: { list: () => Promise.resolve({ images: [] }) } } },
    log() {},
  } as never);
  const baseline = { failing: { admission: [] }, measured: ["admission"], slowestMs: 0 };
  await using probes = probing.begin(baseline);
  const [regression] = await probes.regressions(new AbortController().signal);
  assert.match(regression?.text ?? "", /new pods do not get a service account token/);
});

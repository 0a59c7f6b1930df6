import assert from "node:assert/strict";
import type { PlannedChange } from "$lib/config/mod.ts";
import type { HealthyParts, ProbeBaseline } from "../config/state.ts";
import { covers, joined, limited } from "./baseline.ts";
import { probesFor, probeWarnings } from "./probing.ts";

const plan = (field: string) => [{ path: field.split(".") } as unknown as PlannedChange];
const API_SERVER = plan("cluster.apiServer.extraArgs");
const PROXY = plan("cluster.proxy.extraArgs");

function parts(probes: Partial<ProbeBaseline>): HealthyParts {
  return { services: ["kubelet"], node: "a", probes: { failing: {}, slowestMs: 0, ...probes } };
}

Deno.test("covers() accepts a second attempt, but no change that needs other probes", () => {
  const undone = parts({ measured: probesFor(API_SERVER) });
  assert.ok(covers(limited(undone, probesFor(API_SERVER)), API_SERVER));
  assert.ok(covers(undone, plan("machine.nodeLabels")));
  assert.ok(!covers(undone, plan("machine.kubelet.extraArgs")));
});

Deno.test("covers() needs the add-on that a change replaces", () => {
  const probed = parts({ measured: probesFor(PROXY) });
  assert.ok(!covers(probed, PROXY));
  assert.ok(covers({ ...probed, workloads: ["kube-proxy"] }, PROXY));
});

Deno.test("joined() remembers the API server with which the required probes last passed", () => {
  const earlier = parts({ failing: { scheduling: [] }, apiServer: "old" });
  const server = (failing: ProbeBaseline["failing"]) =>
    joined(parts({ failing, apiServer: "new" }), earlier).probes?.apiServer;
  assert.equal(server({ scheduling: [] }), "new");
  assert.equal(server({ scheduling: [""] }), "old");
  assert.equal(server({}), "old");
});

Deno.test("probeWarnings() reports probes that could not run, if the node has a kubelet", () => {
  assert.deepEqual(probeWarnings({ services: ["kubelet"] }, PROXY), [
    "the trial does not check that pods work: Kubernetes does not report this node as Ready",
  ]);
  const measured = probesFor(PROXY).filter((name) => name !== "dns");
  assert.match(
    probeWarnings(parts({ measured }), PROXY).join(),
    /resolves a cluster DNS name.*: dns$/,
  );
  assert.deepEqual(
    probeWarnings(joined(parts({ measured }), parts({ measured: ["dns"] })), PROXY),
    [],
  );
  assert.deepEqual(probeWarnings({ services: [] }, PROXY), []);
});

Deno.test("probeWarnings() names an add-on whose new pods the trial does not check", () => {
  const measured = parts({ measured: probesFor(PROXY) });
  const unready = { ...measured, uncheckedWorkloads: ["kube-proxy"] };
  const warning = "the trial does not check that new kube-proxy pods start: " +
    "not all of the existing pods are known to be ready and up to date";
  assert.deepEqual(probeWarnings(unready, PROXY), [warning]);
  const afterOtherChange = joined(unready, { ...measured, uncheckedWorkloads: [] });
  assert.deepEqual(probeWarnings(afterOtherChange, PROXY), [warning]);
  const afterFirstAttempt = joined(unready, { ...measured, workloads: ["kube-proxy"] });
  assert.deepEqual(probeWarnings(afterFirstAttempt, PROXY), []);
});

Deno.test("joined() keeps the risk of eviction, unless its change was undone", () => {
  const risky = { ...parts({}), risksEviction: true };
  const harmless = { ...parts({}), risksEviction: false };
  assert.equal(joined(harmless, risky).risksEviction, true);
  assert.equal(joined(risky, harmless).risksEviction, true);
  assert.equal(joined(harmless, limited(risky, [])).risksEviction, false);
});

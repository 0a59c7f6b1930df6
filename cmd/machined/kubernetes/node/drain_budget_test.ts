/** Draining with the credentials of a kubelet and a real API server. */
// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { testsWith } from "$lib/etcd/testing.ts";
import { KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { issueClientLeaf, NO_SANS } from "$lib/pki/mod.ts";
import { RealControlPlane } from "../testing.ts";
import { drain, DrainError } from "./drain.ts";

const NODE = "worker-1";
const namespace = "kube-system";
const BUDGETS = { apiVersion: "policy/v1", plural: "poddisruptionbudgets", namespaced: true };
const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };

testsWith("etcd", "kube-apiserver")(
  "drain() names the budget that refuses, keeps a pod without a controller, and grants the grace period",
  async () => {
    await using plane = await RealControlPlane.start();
    using kube = plane.client();
    const object = (kind: string, name: string) => ({ apiVersion: "v1", kind, metadata: { name } });
    await kube.create(TYPES.nodes, {}, object("Node", NODE));
    await kube.create(ACCOUNTS, { namespace }, object("ServiceAccount", "default"));
    const owner = { apiVersion: "apps/v1", kind: "StatefulSet", name: "database", uid: "1" };
    for (const [name, ownerReferences] of [["database", [owner]], ["bare", []]] as const) {
      const spec = { nodeName: NODE, containers: [{ name: "c", image: "none" }] };
      await kube.create(TYPES.pods, { namespace }, {
        ...object("Pod", name),
        metadata: { name, ownerReferences, labels: { name } },
        spec: { ...spec, terminationGracePeriodSeconds: 3_600 },
      });
      const status = { phase: "Running", conditions: [{ type: "Ready", status: "True" }] };
      await kube.patch(TYPES.pods, { namespace, name, subresource: "status" }, { status });
      await kube.create(BUDGETS, { namespace }, {
        ...object("PodDisruptionBudget", `of-${name}`),
        apiVersion: BUDGETS.apiVersion,
        spec: { minAvailable: 1, selector: { matchLabels: { name } } },
      });
    }
    const allow = async (disruptionsAllowed: number) => {
      const counts = { currentHealthy: 1, desiredHealthy: 1, expectedPods: 1 };
      const status = { ...counts, disruptionsAllowed, observedGeneration: 1 };
      for (const name of ["of-database", "of-bare"]) {
        await kube.patch(BUDGETS, { namespace, name, subresource: "status" }, { status });
      }
    };
    const subject = { commonName: `system:node:${NODE}`, organization: ["system:nodes"] };
    const { ca } = plane.sources.root;
    const leaf = { ca, subject, sans: NO_SANS, now: new Date(), lifetimeMs: 3_600_000 };
    using kubelet = new KubeClient({ ...plane.api, client: await issueClientLeaf(leaf) });
    const over = new AbortController();
    const options = { evicts: true, toleranceMs: 0, log() {}, signal: over.signal };
    const graceOf = async (name: string) =>
      (await kube.find<KubeObject>(TYPES.pods, { namespace, name }))!
        .metadata["deletionGracePeriodSeconds"];

    await allow(0);
    const reasons = ["bare", "database"].map((name) =>
      `cannot evict pod kube-system/${name}: disruption budget of-${name} needs 1 healthy pods ` +
      "and has 1 currently"
    );
    await assert.rejects(drain(kubelet, NODE, options), new DrainError(reasons.join("; ")));

    await allow(1);
    const onAllowed = () => over.abort(new Error("allowed"));
    await assert.rejects(drain(kubelet, NODE, { ...options, onAllowed }), /allowed/);
    assert.deepEqual([await graceOf("database"), await graceOf("bare")], [3_600, undefined]);
  },
);

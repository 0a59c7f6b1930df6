/** Who gets the name of a node, and what a node does about its Node, with a real API server. */
// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { KubeClient, type KubeObject, TYPES } from "$lib/kube/mod.ts";
import { issueClientLeaf, NO_SANS } from "$lib/pki/mod.ts";
import { putControlPlane } from "../../testing.ts";
import { requestOf } from "../testing/approval.ts";
import { systemManifests } from "../manifests/cluster.ts";
import { RealControlPlane } from "../testing.ts";
import { KubeletApprovalController } from "./kubelet_approval.ts";

const NAME = "worker-1";
const POD = { namespace: "kube-system", name: "agent" };

/** The API server learns of new roles and tokens later. */
const WAIT = { limitMs: 120_000, pauseMs: 200 };

/** Creates the roles and the token of kubelets, and a node with a pod that is down for years. */
async function addLostNode(plane: RealControlPlane, kube: KubeClient): Promise<void> {
  const manifests = systemManifests(plane.configs["system-manifests"], plane.sources.root);
  for (const [id, objects] of Object.entries(manifests)) {
    if (!/^0[01]-/.test(id)) continue;
    for (const object of objects as unknown as KubeObject[]) {
      const { apiVersion, kind, metadata: { namespace } } = object;
      const type = { apiVersion, plural: `${kind.toLowerCase()}s`, namespaced: !!namespace };
      await kube.create(type, namespace ? { namespace } : {}, object);
    }
  }
  const lost = { type: "Ready", status: "Unknown", lastTransitionTime: "2020-01-01T00:00:00Z" };
  for (const name of [NAME, "other"]) {
    const node = { metadata: { name }, status: { conditions: [lost] } };
    await kube.create(TYPES.nodes, {}, { apiVersion: "v1", kind: "Node", ...node });
  }
  const accounts = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
  const place = { namespace: POD.namespace };
  const account = { apiVersion: "v1", kind: "ServiceAccount", metadata: { name: "default" } };
  await kube.create(accounts, place, account);
  const spec = { nodeName: NAME, containers: [{ name: "c", image: "none" }] };
  await kube.create(TYPES.pods, place, { apiVersion: "v1", kind: "Pod", metadata: POD, spec });
}

testsWith("etcd", "kube-apiserver")(
  "the token gets a name only after its Node, which only that node may delete, and its pods are gone",
  async () => {
    await using plane = await RealControlPlane.start();
    using kube = plane.client();
    await addLostNode(plane, kube);
    const { ca, bootstrapTokenID, bootstrapTokenSecret } = plane.sources.root;
    const { client: _, ...server } = plane.api;
    const token = () => Promise.resolve(`${bootstrapTokenID}.${bootstrapTokenSecret}`);
    using stranger = new KubeClient({ ...server, token });
    const { spec } = await requestOf(NAME);
    const kind = { apiVersion: "certificates.k8s.io/v1", kind: "CertificateSigningRequest" };
    const request = { ...kind, metadata: { name: "csr" }, spec };
    await eventually(() => stranger.create(TYPES.signingRequests, {}, request), WAIT);

    const lines: string[] = [];
    const logged = (count: number) =>
      eventually(async () => (assert.ok(lines[count]), lines[count]), WAIT);
    const sleep = (ms: number, signal?: AbortSignal) => systemClock.sleep(ms / 20, signal);
    await using world = new ControllerHarness(
      new KubeletApprovalController({
        open: () => plane.client(),
        controlPlanes: { read: () => Promise.resolve([]), save: () => Promise.resolve() },
        clock: systemClock,
        log: (line) => void lines.push(line),
      }),
      { clock: { ...systemClock, sleep } },
    );
    await putControlPlane(world);
    assert.match(await logged(0), /not approved: Node "worker-1" already exists/);

    const subject = { commonName: `system:node:${NAME}`, organization: ["system:nodes"] };
    const leaf = { ca, subject, sans: NO_SANS, now: new Date(), lifetimeMs: 3_600_000 };
    using kubelet = new KubeClient({ ...server, client: await issueClientLeaf(leaf) });
    await assert.rejects(stranger.delete(TYPES.nodes, { name: NAME }), /forbidden/);
    // Without a kubelet that confirms its end, the pod stays.
    await kube.delete(TYPES.pods, POD);
    await eventually(() => kubelet.delete(TYPES.nodes, { name: NAME }), WAIT);
    await assert.rejects(kubelet.delete(TYPES.nodes, { name: "other" }), /not allowed to modify/);
    assert.match(await logged(1), /not approved: pod kube-system\/agent is still bound/);

    using http = new SecureHttp(plane.api);
    await http.text("DELETE", "/api/v1/namespaces/kube-system/pods/agent?gracePeriodSeconds=0");
    assert.equal(await logged(2), "certificate request csr: approved");
  },
);

// @size ci
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { MemoryState } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { deleteKey, readKey, recordRestore, writeKey } from "$lib/etcd/mod.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import {
  hasReason,
  KubeClient,
  KubeError,
  type KubeObject,
  type ResourceType,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  ETCD_SECRETS,
  EtcdSecrets,
  K8S_CERTS,
  KubernetesSecrets,
  ROOT_ETCD,
  ROOT_K8S,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { createCsr, createKey, issueClientLeaf, NO_SANS, verifyCertificate } from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { putControlPlane, testSecrets } from "../../testing.ts";
import { EtcdAccess } from "../../etcd/access.ts";
import { KubeletApprovalController } from "../approval/kubelet_approval.ts";
import { SERVING_SIGNER, type SigningRequest } from "../approval/rules.ts";
import { applyToCluster } from "../manifests/apply.ts";
import { applyOrder, bootstrapToken, systemManifests } from "../manifests/cluster.ts";
import { parseManifest } from "../manifests/parse.ts";
import { verifyApiServer } from "../restore/verify.ts";
import { finishRestore } from "../restore/cleanup.ts";
import { CONTROL_PLANE, RealControlPlane } from "../testing.ts";
import { decideKubeletVerification } from "./controllers.ts";

const testWithControlPlane = testsWith(...CONTROL_PLANE);

const LEASES: ResourceType = {
  apiVersion: "coordination.k8s.io/v1",
  plural: "leases",
  namespaced: true,
};
const ACCOUNTS: ResourceType = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
const KUBE_SYSTEM = { namespace: "kube-system" };

const WITH_NEW_KIND = `
apiVersion: example.org/v1
kind: Widget
metadata: { name: w, namespace: extra }
---
apiVersion: v1
kind: Namespace
metadata: { name: extra }
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: widgets.example.org }
spec:
  group: example.org
  scope: Namespaced
  names: { plural: widgets, singular: widget, kind: Widget }
  versions:
    - name: v1
      served: true
      storage: true
      schema: { openAPIV3Schema: { type: object } }
`;

/** Calls `look` until it returns a value. */
async function until<T>(look: () => Promise<T | undefined>, what: string): Promise<T> {
  const found = async () => await look() ?? assert.fail(`timed out waiting for ${what}`);
  return await eventually(found, { limitMs: 300_000, pauseMs: 300 });
}

testsWith("etcd")(
  "decideKubeletVerification() returns true in clusters that this release has created",
  async () => {
    const secrets = await testSecrets();
    const { etcdCA: ca } = secrets.rootEtcd;
    await using cluster = await TestEtcd.make({ ca, leaf: secrets.etcd.etcdPeer });
    const member = await cluster.start({ name: "a" });
    await cluster.healthy(member);
    using etcd = cluster.client(member);
    assert.equal(await decideKubeletVerification(etcd, {}), true);
    await writeKey(etcd, "/registry/namespaces/default", "written by an API server");
    assert.equal(await decideKubeletVerification(etcd, {}), true);
    await deleteKey(etcd, "talos:v1:verifiedKubelets");
    assert.equal(await decideKubeletVerification(etcd, {}), false);
  },
);

testWithControlPlane(
  "a real control plane accepts the flags, files and manifests",
  async (test) => {
    await using plane = await RealControlPlane.start();
    using kube = plane.client();
    using etcd = plane.etcdClient();
    const signal = new AbortController().signal;
    const target = {
      api: plane.api,
      etcd: {
        endpoints: [plane.member.clientUrl],
        ca: plane.etcd.ca.crt,
        client: plane.etcd.leaf,
      },
      digestKey: "key",
    };
    const { root } = plane.sources;
    const objects = Object.values(systemManifests(plane.configs["system-manifests"], root))
      .flat() as unknown as KubeObject[];

    await test.step("every manifest is applied, and a second time without a change", async () => {
      assert.deepEqual(await applyToCluster(applyOrder(objects), target, signal), []);
      const place = { ...KUBE_SYSTEM, name: "coredns" };
      const first = await kube.find(TYPES.deployments, place);
      assert.ok(first);
      assert.deepEqual(await applyToCluster(applyOrder(objects), target, signal), []);
      const second = await kube.find(TYPES.deployments, place);
      assert.equal(second?.metadata.resourceVersion, first.metadata.resourceVersion);
      const { items } = await kube.list(TYPES.daemonSets, KUBE_SYSTEM);
      assert.deepEqual(items.map(({ metadata }) => metadata.name), ["kube-flannel", "kube-proxy"]);
    });

    await test.step("a field is updated although a client has put its value back", async () => {
      const place = { ...KUBE_SYSTEM, name: "kube-proxy" };
      const setImage = (image: string) =>
        kube.patch(TYPES.daemonSets, place, {
          spec: { template: { spec: { containers: [{ name: "kube-proxy", image }] } } },
        }, { kind: "strategic" });
      const withImage = (proxyImage: string) =>
        Object.values(systemManifests({ ...plane.configs["system-manifests"], proxyImage }, root))
          .flat() as unknown as KubeObject[];
      await setImage("example.org/proxy:1");
      await applyToCluster(withImage("example.org/proxy:1"), target, signal);
      const second = withImage("example.org/proxy:2");
      assert.deepEqual(await applyToCluster(second, target, signal), []);
      assert.match(JSON.stringify(await kube.find(TYPES.daemonSets, place)), /org\/proxy:2/);
      await setImage("example.org/proxy:own");
      const kept = await applyToCluster(withImage("example.org/proxy:3"), target, signal);
      assert.match(kept.join(), /kept .*\.image$/);
    });

    await test.step("changes of a user are kept and reported, and other fields are updated", async () => {
      const place = { ...KUBE_SYSTEM, name: "coredns" };
      await kube.patch(TYPES.deployments, place, { spec: { replicas: 3 } });
      await kube.patch(TYPES.deployments, place, {
        spec: { template: { spec: { containers: [{ name: "coredns", args: ["-quiet"] }] } } },
      }, { kind: "strategic" });
      const config = { ...plane.configs["system-manifests"], coreDNSImage: "example.org/dns:2" };
      const changed = systemManifests(config, root)["11-core-dns"] as unknown as KubeObject[];
      assert.deepEqual(await applyToCluster(changed, target, signal), [
        "Deployment kube-system/coredns: kept other clients' changes to .spec.replicas, " +
        '.spec.template.spec.containers[name="coredns"].args',
      ]);
      const updated = await kube.find(TYPES.deployments, place);
      const { replicas, template } = updated?.spec as {
        replicas: number;
        template: { spec: { containers: [{ image: string; args: string[] }] } };
      };
      const [{ image, args }] = template.spec.containers;
      assert.deepEqual({ replicas, image, args }, {
        replicas: 3,
        image: "example.org/dns:2",
        args: ["-quiet"],
      });
    });

    await test.step("a CustomResourceDefinition is applied before its objects", async () => {
      const extra = applyOrder(parseManifest(WITH_NEW_KIND, "extra.yaml"));
      await until(async () => (await applyToCluster(extra, target, signal), true), "the new kind");
      const widgets = { apiVersion: "example.org/v1", plural: "widgets", namespaced: true };
      assert.ok(await kube.find(widgets, { namespace: "extra", name: "w" }));
    });

    await test.step("secrets are encrypted in etcd", async () => {
      const name = `bootstrap-token-${root.bootstrapTokenID}`;
      const { value } = await readKey(etcd, `/registry/secrets/kube-system/${name}`);
      assert.match(value ?? "", /^k8s:enc:secretbox:v1:key2:/);
    });

    await test.step("finishRestore() deletes the credentials that are not configured now", async () => {
      const token = (id: string) =>
        bootstrapToken({ ...root, bootstrapTokenID: id })[0] as KubeObject;
      await applyToCluster([token("former")], target, signal);
      await kube.create(TYPES.secrets, KUBE_SYSTEM, token("ofuser"));
      const kid = "a".repeat(43);
      await kube.create(TYPES.secrets, KUBE_SYSTEM, {
        metadata: {
          name: "old-key",
          annotations: { "kubernetes.io/service-account.name": "coredns" },
        },
        type: "kubernetes.io/service-account-token",
        stringData: { token: `${btoa(JSON.stringify({ kid }))}.e30.c2ln` },
      });
      await kube.create(TYPES.secrets, KUBE_SYSTEM, {
        metadata: { name: "immutable", annotations: { "kubernetes.io/service-account.name": "a" } },
        type: "kubernetes.io/service-account-token",
        immutable: true,
        stringData: { token: `${btoa(JSON.stringify({ kid }))}.e30.c2ln` },
      });
      const lines: string[] = [];
      const log = (line: string) => void lines.push(line);
      const logsIn = async (id: string) => {
        const login = {
          url: plane.api.url,
          ca: root.acceptedCAs,
          token: `${id}.${root.bootstrapTokenSecret}`,
        };
        await verifyApiServer(kube, login, 2, signal);
      };
      const finish = () => finishRestore({ etcd, kube, log }, { objects, root }, signal);
      assert.deepEqual(await finish(), []);
      assert.ok(await kube.find(TYPES.secrets, { ...KUBE_SYSTEM, name: "bootstrap-token-former" }));

      await recordRestore(etcd, { restoreRevision: 2, replaced: [] });
      const notice = await finish();
      await assert.rejects(logsIn(root.bootstrapTokenID), /manifests have not been applied/);
      await applyToCluster(notice, target, signal);
      await logsIn(root.bootstrapTokenID);
      await logsIn("ofuser");
      await assert.rejects(logsIn("former"), /does not accept cluster.token/);
      const cleared = await kube.find(TYPES.secrets, { ...KUBE_SYSTEM, name: "old-key" });
      assert.equal(cleared?.["data"], undefined);
      assert.match(
        lines.join("\n"),
        /^Secret kube-system\/immutable still contains a token [^\n]+$/,
      );
      const login = { url: plane.api.url, ca: root.acceptedCAs, token: "" };
      await assert.rejects(verifyApiServer(kube, login, 1e15, signal), /from before the restore/);
    });

    await test.step("the controllers start with separate service accounts", async () => {
      plane.runControllers();
      await until(
        () => kube.find(ACCOUNTS, { namespace: "default", name: "default" }),
        "the account that the controller manager makes",
      );
      for (const name of ["kube-controller-manager", "kube-scheduler"]) {
        await until(() => kube.find(LEASES, { ...KUBE_SYSTEM, name }), `the lease of ${name}`);
      }
    });

    await test.step("a worker gets a certificate for its own address, and not for that of the API server", async () => {
      const name = "worker-1";
      await kube.create(TYPES.nodes, {}, { apiVersion: "v1", kind: "Node", metadata: { name } });
      const addresses = ["10.5.0.9", "10.96.0.1"].map((address) => ({
        type: "InternalIP",
        address,
      }));
      await kube.patch(TYPES.nodes, { name, subresource: "status" }, { status: { addresses } });
      const subject = { commonName: `system:node:${name}`, organization: ["system:nodes"] };
      const leaf = { ca: root.ca, subject, sans: NO_SANS, now: new Date(), lifetimeMs: 3_600_000 };
      using kubelet = new KubeClient({ ...plane.api, client: await issueClientLeaf(leaf) });
      const request = async (ip: string) => {
        const key = await createKey("ecdsa-p256");
        const csr = await createCsr({ key, subject, sans: { ips: [ip], dns: [] } });
        const usages = ["digital signature", "server auth"];
        const { metadata } = await kubelet.create(TYPES.signingRequests, {}, {
          apiVersion: "certificates.k8s.io/v1",
          kind: "CertificateSigningRequest",
          metadata: { generateName: "csr-" },
          spec: { signerName: SERVING_SIGNER, usages, request: btoa(csr) },
        });
        return metadata.name;
      };
      const stolen = await request("10.96.0.1");
      const own = await request("10.5.0.9");
      const lines: string[] = [];
      await using world = new ControllerHarness(
        new KubeletApprovalController({
          open: () => plane.client(),
          controlPlanes: { read: () => Promise.resolve([]), save: () => Promise.resolve() },
          clock: systemClock,
          log: (line) => void lines.push(line),
        }),
      );
      await putControlPlane(world);
      const find = (name: string) => kube.find<SigningRequest>(TYPES.signingRequests, { name });
      const crt = await until(
        async () => (await find(own))?.status?.certificate,
        "the certificate that the controller manager signs",
      );
      const { ca: { crt: ca } } = root;
      await verifyCertificate({
        crt: atob(crt),
        ca,
        now: new Date(),
        usage: "serverAuth",
        host: "10.5.0.9",
      });
      assert.deepEqual((await find(stolen))?.status, {});
      assert.match(lines.join("\n"), /not approved: 10.96.0.1 belongs to the API server/);
    });

    await test.step("etcd members are found at the addresses of the API servers", async () => {
      const state = new MemoryState();
      await state.create(RootSecrets, ROOT_ETCD, plane.sources.rootEtcd);
      await state.create(RootSecrets, ROOT_K8S, { ...root, endpoint: plane.api.url });
      await state.create(EtcdSecrets, ETCD_SECRETS, plane.sources.etcd);
      await state.create(KubernetesSecrets, K8S_CERTS, plane.sources.certificates);
      const addresses: string[] = [];
      const access = new EtcdAccess({ state, addresses: () => addresses });
      const others = await until(async () => {
        const found = await access.others(signal);
        return found.length > 0 ? found : undefined;
      }, "the endpoints of the API server");
      assert.deepEqual(others, ["https://10.5.0.2:2379"]);
      addresses.push("10.5.0.2");
      assert.deepEqual(await access.others(signal), []);
    });

    await test.step("a privileged pod is refused outside of kube-system", async () => {
      const pod = {
        apiVersion: "v1",
        kind: "Pod",
        metadata: { name: "bad" },
        spec: {
          containers: [{ name: "c", image: "none", securityContext: { privileged: true } }],
        },
      };
      await assert.rejects(kube.create(TYPES.pods, { namespace: "default" }, pod), (error) => {
        assert.ok(error instanceof KubeError && hasReason(error, "Forbidden"));
        assert.match(error.message, /violates PodSecurity "baseline:latest": privileged/);
        return true;
      });
      await kube.create(TYPES.pods, KUBE_SYSTEM, pod);
    });

    await test.step("a watch returns existing objects, then changes", async () => {
      const over = new AbortController();
      const seen: string[] = [];
      for await (
        const { type, object } of kube.watch(TYPES.pods, { ...KUBE_SYSTEM, signal: over.signal })
      ) {
        if (object.metadata.name !== "bad") continue;
        seen.push(type);
        if (type === "ADDED") await kube.delete(TYPES.pods, { ...KUBE_SYSTEM, name: "bad" });
        if (type === "DELETED") break;
      }
      over.abort();
      assert.equal(seen[0], "ADDED");
      assert.equal(seen.at(-1), "DELETED");
    });

    await test.step("flannel can only change its own node, and not the labels", async () => {
      for (const name of ["worker", "other"]) {
        await kube.create(TYPES.nodes, {}, { apiVersion: "v1", kind: "Node", metadata: { name } });
      }
      await kube.create(TYPES.pods, KUBE_SYSTEM, {
        apiVersion: "v1",
        kind: "Pod",
        metadata: { name: "flannel" },
        spec: {
          nodeName: "worker",
          serviceAccountName: "flannel",
          containers: [{ name: "c", image: "none" }],
        },
      });
      const { status: { token } } = await kube.create<{ status: { token: string } }>(
        ACCOUNTS,
        { ...KUBE_SYSTEM, name: "flannel", subresource: "token" },
        {
          apiVersion: "authentication.k8s.io/v1",
          kind: "TokenRequest",
          spec: { boundObjectRef: { apiVersion: "v1", kind: "Pod", name: "flannel" } },
        },
      );
      const { client: _, ...server } = plane.api;
      using flannel = new KubeClient({ ...server, token: () => Promise.resolve(token) });
      const patch = (name: string, field: "annotations" | "labels") => {
        const metadata = { [field]: { "example.org/test": crypto.randomUUID() } };
        return flannel.patch(TYPES.nodes, { name, subresource: "status" }, { metadata });
      };
      // The API server reads new policies after a moment.
      const refused = (why: RegExp, ...change: Parameters<typeof patch>) =>
        until(async () => {
          const fault = await patch(...change).then(() => "", messageOf);
          return why.test(fault) || undefined;
        }, String(why));
      await refused(/flannel may only change its own node/, "other", "annotations");
      await refused(/flannel may not change the labels of nodes/, "worker", "labels");
      await patch("worker", "annotations");
    });
  },
);

testWithControlPlane(
  "the API server exits within the grace period of its pod while a client watches",
  async () => {
    await using plane = await RealControlPlane.start();
    using http = new SecureHttp(plane.api);
    const watch = http.lines("GET", "/api/v1/namespaces?watch=true");
    await watch.next();
    const ended = Array.fromAsync(watch).catch(() => []);
    const { code, signal } = await plane.stopApiServer(30_000);
    await ended;
    assert.deepEqual({ code, signal }, { code: 0, signal: null });
  },
);

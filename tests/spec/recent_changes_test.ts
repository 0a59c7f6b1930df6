/** Tests with a real API server and controller manager what `why` learns about recent changes. */
// @size ci
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "$lib/clock/testing.ts";
import { type Explanation, isSerious, podFaults, withPodFaults } from "$lib/diagnosis/mod.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { type KubeClient, type KubeObject, type Pod, TYPES } from "$lib/kube/mod.ts";
import { readWorkloads } from "$lib/workloads/mod.ts";
import {
  Workload_History as History,
  WorkloadsRequest_Changes as Changes,
} from "$proto/cluster/cluster_pb.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";

const ENFORCE = "pod-security.kubernetes.io/enforce";
const CONTAINER = { name: "app", image: "app" };
const WAIT = { limitMs: 120_000, pauseMs: 500 };

function object(apiVersion: string, kind: string, path: string, rest = {}, metadata = {}) {
  const [name = "", namespace] = path.split("/").reverse();
  return {
    apiVersion,
    kind,
    metadata: { name, ...namespace && { namespace }, ...metadata },
    ...rest,
  };
}

function deployment(path: string, pod = {}): KubeObject {
  const labels = { app: path.replace("/", "-") };
  const spec = { nodeName: "w1", containers: [CONTAINER], ...pod };
  const template = { metadata: { labels }, spec };
  return object("apps/v1", "Deployment", path, {
    spec: { selector: { matchLabels: labels }, template },
  });
}

function webhook(name: string, namespace: string): KubeObject {
  return object("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", name, {
    webhooks: [{
      name: `${name}.example.com`,
      clientConfig: { url: "https://127.0.0.1:1" },
      namespaceSelector: { matchLabels: { "kubernetes.io/metadata.name": namespace } },
      rules: [{
        operations: ["CREATE"],
        apiGroups: [""],
        apiVersions: ["v1"],
        resources: ["pods"],
      }],
      sideEffects: "None",
      admissionReviewVersions: ["v1"],
    }],
  });
}

function read(kube: KubeClient, changes = Changes.ALWAYS) {
  return readWorkloads(kube, { reasons: true, withExempt: true, changes }, {});
}

/** Returns the cause that `why` gives for a Deployment. */
async function causeOf(kube: KubeClient, path: string): Promise<Explanation> {
  const { workloads, changes, skipped } = await read(kube);
  assert.deepEqual(skipped, []);
  const nodeOf = (name: string) => name;
  const context = {
    nowMs: Date.now(),
    recent: { changes, workloads, nodeOf },
    cluster: [],
    flags: [],
  };
  const faults = podFaults(workloads, nodeOf)
    .filter(({ workload }) => `${workload.namespace}/${workload.name}` === path);
  const [cause] = withPodFaults({ nodes: [], causes: [] }, faults, context).causes;
  assert.ok(cause, `${path} is not listed`);
  return cause;
}

/** Reports the pod of a namespace as ready, as a kubelet would, and returns it. */
async function startPod(kube: KubeClient, namespace: string): Promise<Pod> {
  const [pod] = (await kube.list<Pod>(TYPES.pods, { namespace })).items;
  assert.ok(pod, "the pod does not exist yet");
  const conditions = [{
    type: "Ready",
    status: "True",
    lastTransitionTime: new Date().toISOString(),
  }];
  const place = { namespace, name: pod.metadata.name, subresource: "status" };
  await kube.patch(TYPES.pods, place, { status: { phase: "Running", conditions } });
  return pod;
}

const PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const;

testsWith(...PROGRAMS)("the recent changes in Kubernetes", async (test) => {
  await using plane = await RealControlPlane.start();
  plane.runControllers();
  using kube = plane.client();
  const apply = (manager: string, applied: KubeObject) =>
    kube.apply(applied, { manager, force: true });
  const changedObjects = async () =>
    (await read(kube)).changes.map(({ kind, name, manager }) => `${kind}/${name} ${manager}`)
      .sort();
  await apply("kubelet", object("v1", "Node", "w1"));
  for (const name of ["shop", "other"]) await apply("kubectl", object("v1", "Namespace", name));

  await test.step("a new cluster has none", async () => {
    await eventually(
      async () =>
        assert.ok(
          await kube.find(TYPES.configMaps, { namespace: "shop", name: "kube-root-ca.crt" }),
        ),
      WAIT,
    );
    assert.deepEqual(await changedObjects(), []);
  });

  await test.step("they include what pods use, but no state of a controller", async () => {
    const volumes = [{ name: "config", configMap: { name: "coredns" } }];
    await apply("talos", deployment("kube-system/coredns", { volumes }));
    const data = { data: { a: "b" } };
    await apply("kubectl-edit", object("v1", "ConfigMap", "kube-system/coredns", data));
    await apply("autoscaler", object("v1", "ConfigMap", "kube-system/status", data));
    await apply("kubectl", object("v1", "Secret", "kube-system/key", { stringData: { a: "b" } }));
    await apply("storage", object("v1", "Node", "w1", {}, { annotations: { heartbeat: "1" } }));
    await apply("kubectl-label", object("v1", "Node", "w1", {}, { labels: { zone: "a" } }));
    for (let count = 0; count < 25; count++) {
      const configuration = webhook("rotating", `absent-${count}`);
      await apply("rotator", configuration);
    }
    await apply("storage", object("v1", "Node", "w1", {}, { annotations: { heartbeat: "2" } }));
    const status = { status: { conditions: [{ type: "Disk", status: "True" }] } };
    await kube.patch(TYPES.nodes, { name: "w1", subresource: "status" }, status);
    assert.deepEqual(await changedObjects(), [
      "configmap/coredns kubectl-edit",
      "node/w1 kubectl-label",
    ]);
    assert.deepEqual((await read(kube, Changes.NEVER)).changes, []);
  });

  await test.step("a new workload is listed at once, and is not serious", async () => {
    await apply("kubectl", deployment("shop/app"));
    const cause = await causeOf(kube, "shop/app");
    assert.deepEqual([cause.confirmed, isSerious(cause)], [false, false]);
  });

  await test.step("a webhook that refuses the pod of a working workload is blamed", async () => {
    let name = "";
    await eventually(
      async () => void (name = (await startPod(kube, "shop")).metadata.name),
      WAIT,
    );
    await eventually(() => assert.rejects(causeOf(kube, "shop/app"), /not listed/), WAIT);
    await apply("helm", webhook("guard", "shop"));
    // The times in Kubernetes have whole seconds.
    await sleep(2_000);
    await apply("helm", webhook("unrelated", "other"));
    await kube.delete(TYPES.pods, { namespace: "shop", name });
    await eventually(async () => {
      const { detail, remedy, changes } = await causeOf(kube, "shop/app");
      assert.match(detail, /failed calling webhook/);
      assert.match(remedy, /"kubectl edit validatingwebhookconfiguration\/guard"$/);
      assert.equal(
        changes[0]?.description,
        "validatingwebhookconfiguration/guard was created by “helm”",
      );
    }, WAIT);
    const { workloads } = await read(kube);
    assert.equal(workloads.find(({ name }) => name === "app")?.history, History.UNCHANGED);
  });

  await test.step("a broken policy is named, but not one that only an Event names", async () => {
    const group = "admissionregistration.k8s.io/v1";
    const resourceRules = [
      { apiGroups: [""], apiVersions: ["v1"], resources: ["pods"], operations: ["CREATE"] },
    ];
    const objectSelector = { matchLabels: { app: "other-refused" } };
    const policy = {
      matchConstraints: { resourceRules, objectSelector },
      validations: [{ expression: "object.metadata.labels.team != ''" }],
    };
    const binding = { policyName: "team", validationActions: ["Deny"] };
    await apply("helm", object(group, "ValidatingAdmissionPolicy", "team", { spec: policy }));
    await apply(
      "helm",
      object(group, "ValidatingAdmissionPolicyBinding", "team", { spec: binding }),
    );
    const namespace = "other";
    const pod = {
      metadata: { name: "a", labels: objectSelector.matchLabels },
      spec: { containers: [CONTAINER] },
    };
    const tryPod = () => kube.create(TYPES.pods, { namespace }, pod, { dryRun: true });
    await eventually(() => assert.rejects(tryPod(), /resulted in error/), WAIT);
    await apply("kubectl", deployment("other/refused"));
    // A paused Deployment creates no pod, so only its Events say why one is missing.
    const paused = deployment("other/paused");
    const spec = { ...paused.spec as object, paused: true };
    const { metadata: { uid } } = await kube
      .create<Pod>(TYPES.deployments, { namespace }, { ...paused, spec });
    await kube.create(TYPES.events, { namespace }, {
      metadata: { name: "forged" },
      involvedObject: { kind: "Deployment", namespace, name: "paused", uid },
      type: "Warning",
      message: `pods "a" is forbidden: ValidatingAdmissionPolicy 'guard' x resulted in error`,
    });
    await eventually(async () => {
      const { detail, remedy } = await causeOf(kube, "other/refused");
      assert.match(detail, /ValidatingAdmissionPolicy 'team'/);
      assert.match(remedy, /^check the object or policy named in the error/);
    }, WAIT);
    const forged = await causeOf(kube, "other/paused");
    assert.match(`${forged.headline} ${forged.detail}`, /'guard'/);
    assert.match(forged.remedy, /^this error comes from an Event/);
  });

  await test.step("a workload that has never worked is told to comply with Pod Security", async () => {
    await apply(
      "kubectl",
      object("v1", "Namespace", "strict", {}, { labels: { [ENFORCE]: "restricted" } }),
    );
    await apply("kubectl", deployment("strict/app"));
    await eventually(async () => {
      const { remedy } = await causeOf(kube, "strict/app");
      assert.match(
        remedy,
        /^change the pod to comply .*"kubectl -n strict edit deployment\/app"$/,
      );
    }, WAIT);
  });
});

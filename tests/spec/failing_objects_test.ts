/** Tests with a real control plane what `why` says about failing objects of any kind. */
// @size ci
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { eventually } from "$lib/clock/testing.ts";
import { type Explanation, isSerious } from "$lib/diagnosis/mod.ts";
import { diagnoseWorkloads } from "$lib/diagnosis/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import { readWorkloads } from "$lib/workloads/mod.ts";
import { WorkloadsRequest_Changes as Changes } from "$proto/cluster/cluster_pb.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import { diagnosisLines } from "../../cmd/talosctl/output/diagnosis.ts";
import {
  crashing,
  exit,
  failed,
  podStatus,
  ready,
  secondsAgo,
  succeeded,
  template,
  TestNamespace,
  WAIT,
  waiting,
} from "./failing_objects.ts";

interface Case {
  readonly title: string;
  readonly create: (namespace: TestNamespace) => Promise<unknown>;
  /** Matches the text of the only cause, with `NS` for the namespace. Default: there is none. */
  readonly says?: RegExp;
  /** Default: false. `either` is for a case that depends on how fast the controllers are. */
  readonly isSerious?: true | "either";
}

const DATABASE = { apiVersion: "db.example.com/v1", kind: "Cluster" } as const;
const API_SERVICE = "v1.metrics.example.com";
const RUN = { restartPolicy: "Never" };
const HEADLESS = { clusterIP: "None" };

function database(namespace: TestNamespace) {
  return namespace.apply(DATABASE.apiVersion, DATABASE.kind, "pg");
}

function cronJob(namespace: TestNamespace) {
  const jobTemplate = { spec: { template: template("backup", RUN) } };
  const spec = { schedule: "0 0 29 2 *", successfulJobsHistoryLimit: 0, jobTemplate };
  return namespace.apply("batch/v1", "CronJob", "backup", { spec });
}

async function failCronJob(namespace: TestNamespace) {
  const ownerReferences = [await cronJob(namespace)];
  await namespace.job("backup-1", { backoffLimit: 0 }, { ownerReferences });
  await namespace.report("backup-1", failed("access denied"));
  return ownerReferences;
}

async function forbidPods(namespace: TestNamespace) {
  const labels = { "pod-security.kubernetes.io/enforce": "restricted" };
  await namespace.kube.patch(TYPES.namespaces, { name: namespace.name }, { metadata: { labels } });
  const pod = { ...template("trial"), metadata: { name: "trial" } };
  const create = () =>
    namespace.kube.create(TYPES.pods, { namespace: namespace.name }, pod, { dryRun: true });
  await eventually(() => assert.rejects(create(), /violates PodSecurity/), WAIT);
}

/** Starts the Deployment `web`, and waits until its Service has an endpoint. */
async function serve(namespace: TestNamespace, service = {}) {
  await namespace.workload("web");
  await namespace.service("web", "web", service);
  await namespace.report("web", ready());
  await eventually(async () => {
    const { items } = await namespace.kube.list(TYPES.endpointSlices, {
      namespace: namespace.name,
    });
    assert.ok(items[0]?.["endpoints"]);
  }, WAIT);
  // The times in Kubernetes have whole seconds.
  await sleep(1_100);
}

async function deploy(namespace: TestNamespace, status: object) {
  await namespace.workload("app");
  return await namespace.report("app", status);
}

const FAILURES: readonly Case[] = [
  {
    title: "an operator's database is down, and so are its clients in other namespaces",
    async create(namespace) {
      await namespace.pod("pg-1", {}, { ownerReferences: [await database(namespace)] });
      await namespace.service("pg-rw", "pg-1");
      await namespace.report("pg-1", crashing({ message: "No space left on device" }));
      for (const name of ["wiki", "auth"]) {
        const message = `cannot connect to pg-rw.${namespace.name}.svc:5432`;
        const client = await TestNamespace.create(namespace.kube, `${namespace.name}-${name}`);
        await deploy(client, crashing({ message }));
      }
    },
    says:
      /^Cluster NS\/pg is down: “.*No space left.* Effects: Deployment NS-auth\/app .* Deployment NS-wiki\/app .* To do: see "kubectl -n NS logs pg-1 -c app --previous"$/,
    isSerious: true,
  },
  {
    title: "an operator's StatefulSet names an image that doesn't exist",
    async create(namespace) {
      const metadata = { ownerReferences: [await database(namespace)] };
      await namespace.workload("pg", { kind: "StatefulSet", metadata });
      const status = waiting("ImagePullBackOff", 'Back-off pulling image "pg:x": not found');
      const pod = await namespace.report("pg", { ...status, startTime: secondsAgo(0) });
      await namespace.event(pod, "FailedToRetrieveImagePullSecret", "Unable to retrieve (login)");
    },
    says:
      /^Cluster NS\/pg is failing: “Back-off .* StatefulSet NS\/pg .*\(login\).* edit clusters\.db\.example\.com\/pg"$/,
    isSerious: "either",
  },
  {
    title: "a Secret was deleted",
    create: (one) => deploy(one, waiting("CreateContainerConfigError", 'secret "oidc" not found')),
    says:
      /^Deployment NS\/app is down: “secret "oidc" not found” .* To do: create the missing [^"]*$/,
    isSerious: true,
  },
  {
    title: "a container is killed for its memory",
    create: (namespace) => deploy(namespace, crashing({ reason: "OOMKilled", exitCode: 137 })),
    says: /^Deployment NS\/app is down: “.*OOMKilled\)” .*memory limit is 64Mi”.* To do: see /,
    isSerious: true,
  },
  {
    title: "a crash loop is caught in the moment in which its pod is ready",
    async create(namespace) {
      // The test reads the cluster as if two minutes had passed.
      const run = { startedAt: secondsAgo(-117), finishedAt: secondsAgo(-116) };
      const lastState = exit(3, { ...run, message: "bad flag" });
      const state = { running: { startedAt: secondsAgo(-1_000) } };
      const container = { ready: true, state, lastState, restartCount: 9 };
      const pod = await deploy(namespace, podStatus("Running", container, -1_000));
      await namespace.event(pod, "BackOff", "Back-off", { firstTimestamp: secondsAgo(480) });
    },
    says: /^Deployment NS\/app is down: “container app exits with code 3.* Since: 1\d min ago/,
    isSerious: true,
  },
  {
    title: "a liveness probe kills a container",
    async create(namespace) {
      const pod = await deploy(namespace, crashing({ exitCode: 137 }));
      await namespace.event(pod, "Unhealthy", "Liveness probe failed: statuscode: 500");
      await namespace.event(pod, "Unhealthy", "Readiness probe failed: connection refused");
    },
    says:
      /^Deployment NS\/app is down: “Liveness probe failed: statuscode: 500.* To do: see "kubectl -n NS logs/,
    isSerious: true,
  },
  {
    title: "a pod requests more than any node has",
    async create(namespace) {
      const containers = [{ name: "app", image: "app", resources: { requests: { cpu: "250" } } }];
      await namespace.workload("app", { pod: { nodeName: "", containers } });
    },
    says: /“0\/1 nodes are available: 1 Insufficient cpu” .* To do: .*edit deployment/,
    isSerious: "either",
  },
  {
    title: "the old pod holds the host port that an update needs",
    async create(namespace) {
      const ports = [{ containerPort: 80, hostPort: 8080 }];
      const pod = (image: string) => ({
        nodeName: "",
        containers: [{ name: "app", image, ports }],
      });
      await namespace.workload("app", { pod: pod("app:1") });
      await namespace.report("app", ready());
      await namespace.workload("app", { pod: pod("app:2") });
    },
    says: /cannot roll out its update: “.*free ports.* To do: .*edit deployment\/app"$/,
  },
  {
    title: "an application calls a Service that doesn't exist",
    create: (namespace) =>
      deploy(namespace, crashing({ message: `waiting for pg.${namespace.name}.svc:5432` })),
    says: /^Deployment NS\/app is down: “Service NS\/pg does not exist” .*waiting for pg/,
    isSerious: true,
  },
  {
    title: "a claim names a volume that is reserved for a deleted claim",
    async create(namespace) {
      const { name } = namespace;
      await namespace.kube.create(
        { apiVersion: "v1", plural: "persistentvolumes", namespaced: false },
        {},
        {
          metadata: { name },
          spec: {
            accessModes: ["ReadWriteOnce"],
            capacity: { storage: "1Gi" },
            hostPath: { path: "/var/data" },
            claimRef: { namespace: name, name: "data", uid: crypto.randomUUID() },
          },
        },
      );
      await namespace.claim("data", { volumeName: name });
    },
    says: /^PersistentVolumeClaim NS\/data is not bound: .*already bound to a different claim/,
  },
  {
    title: "a Service's selector was edited",
    async create(namespace) {
      await serve(namespace);
      await namespace.service("web", "other");
    },
    says: /^Service NS\/web has no endpoints: “no running pod .* app=other.* edit service\/web"$/,
  },
  {
    title: "a new Service has a typo in its selector",
    async create(namespace) {
      await deploy(namespace, ready());
      await namespace.service("app", "apq");
    },
    says: /^Service NS\/app has no endpoints: “no running pod matches the selector app=apq/,
  },
  {
    title: "a Service names a port that its pods lack",
    create: (namespace) => serve(namespace, { ports: [{ port: 80, targetPort: "http" }] }),
    says: /^Service NS\/web has no endpoints: “.*targetPort/,
  },
  {
    title: "an application needs a workload that is scaled to zero",
    async create(namespace) {
      await namespace.workload("db", { replicas: 0 });
      await namespace.service("db", "db");
      await deploy(namespace, crashing({ message: "dial db:5432: timeout" }));
    },
    says: /^Service NS\/db has no endpoints: “Deployment NS\/db is scaled to zero.* Effects: Depl/,
    isSerious: true,
  },
  {
    title: "a load balancer has no controller",
    create: (namespace) => serve(namespace, { type: "LoadBalancer" }),
    says: /^Service NS\/web has no external address: “no load balancer controller/,
  },
  {
    title: "a StatefulSet's claim has no storage class",
    async create(namespace) {
      await namespace.claim("data");
      const volumes = [{ name: "data", persistentVolumeClaim: { claimName: "data" } }];
      await namespace.workload("db", { kind: "StatefulSet", pod: { nodeName: "", volumes } });
    },
    says:
      /^PersistentVolumeClaim NS\/data is not bound: “.*no storage class is set” .* Effects: StatefulSet NS\/db .* To do: see "[^"]*Warning"$/,
    isSerious: "either",
  },
  {
    title: "a CronJob's last run has failed",
    create: failCronJob,
    says: /^CronJob NS\/backup has failed: “.*code 1: access denied” .* logs backup-1-\w+ -c app"/,
  },
  {
    title: "a Job has exceeded its deadline",
    create: (namespace) =>
      namespace.job("slow", {
        activeDeadlineSeconds: 1,
        template: template("slow", { ...RUN, nodeName: "" }),
      }),
    says: /^Job NS\/slow has failed: “Job was active longer than specified deadline”/,
  },
  {
    title: "a Job cannot create pods",
    create: (namespace) => forbidPods(namespace).then(() => namespace.job("migrate")),
    says: /^Job NS\/migrate cannot create pods: .*violates PodSecurity/,
  },
  {
    title: "an operator's ReplicaSet cannot create pods",
    async create(namespace) {
      await forbidPods(namespace);
      const metadata = { ownerReferences: [await database(namespace)] };
      await namespace.workload("pool", { kind: "ReplicaSet", metadata });
    },
    says: /^Cluster NS\/pg has recurring warning events: .*violates PodSecurity/,
  },
  {
    title: "a pod without a controller crashes",
    async create(namespace) {
      await namespace.pod("debug");
      await namespace.report("debug", crashing({ message: "bad flag" }));
    },
    says: /^Pod NS\/debug is failing: “.*bad flag”/,
  },
  {
    title: "a finalizer keeps a deleted pod",
    async create(namespace) {
      await namespace.pod("old", {}, { finalizers: ["example.com/cleanup"] });
      await namespace.kube.delete(TYPES.pods, { namespace: namespace.name, name: "old" });
    },
    says: /^Pod NS\/old is stuck terminating: “.*example\.com\/cleanup”/,
  },
  {
    title: "a failing pod claims that a cluster role is its controller",
    async create(namespace) {
      const type = { apiVersion: "rbac.authorization.k8s.io/v1", plural: "clusterroles" };
      const role = await namespace.kube.find({ ...type, namespaced: false }, { name: "admin" });
      const { apiVersion } = type;
      const owner = { apiVersion, kind: "ClusterRole", name: "admin", uid: role?.metadata["uid"] };
      await namespace.pod("forged", {}, { ownerReferences: [owner] });
      const status = waiting("InvalidImageName", "invalid");
      await namespace.report("forged", { ...status, startTime: secondsAgo(0) });
    },
    says: /^ClusterRole NS\/admin is failing: .* To do: see "[^"]*describe pod forged"$/,
  },
  {
    title: "an application logs two errors and uses a Secret",
    async create(namespace) {
      const envFrom = [{ secretRef: { name: "db" } }];
      await namespace.workload("app", {
        pod: { containers: [{ name: "app", image: "app", envFrom }] },
      });
      await namespace.report("app", crashing({ message: "ERROR: wrong password\nERROR: try -v" }));
    },
    says: /Log: “ERROR: wrong password” “ERROR: try -v” .* not checked for changes: secret\/db /,
    isSerious: true,
  },
  {
    title: "a CronJob has been failing since before its last run",
    async create(namespace) {
      const [owner] = await failCronJob(namespace);
      for (const seconds of [900, 600]) {
        await namespace.kube.create(TYPES.events, { namespace: namespace.name }, {
          metadata: { name: `created-${seconds}` },
          involvedObject: { ...owner, namespace: namespace.name },
          reason: "SuccessfulCreate",
          firstTimestamp: secondsAgo(seconds),
        });
      }
    },
    says: /^CronJob NS\/backup has failed: .* Since: (1[7-9]|2\d) min ago/,
  },
  {
    title: "an autoscaler needs an aggregated API whose server is down",
    async create(namespace) {
      await deploy(namespace, crashing({ message: "bad certificate" }));
      await namespace.service("metrics", "app");
      await namespace.kube.create(TYPES.apiServices, {}, {
        metadata: { name: API_SERVICE },
        spec: {
          group: "metrics.example.com",
          version: "v1",
          service: { namespace: namespace.name, name: "metrics" },
          groupPriorityMinimum: 100,
          versionPriority: 100,
        },
      });
      const scaler = await database(namespace);
      await namespace.kube.create(TYPES.events, { namespace: namespace.name }, {
        metadata: { name: "no-metrics" },
        involvedObject: { ...scaler, namespace: namespace.name },
        type: "Warning",
        count: 5,
        message: "unable to fetch metrics (get pods.metrics.example.com)",
      });
    },
    says: /^Deployment NS\/app is down: .* Effects: Cluster NS\/pg has recurring warning events/,
    isSerious: true,
  },
];

const LOOK_ALIKES: readonly Case[] = [
  {
    title: "a Service for standby replicas shares one label with the primary",
    async create(namespace) {
      await deploy(namespace, ready());
      await namespace.service("standby", "", { selector: { app: "app", role: "replica" } });
    },
  },
  {
    title: "a Job has completed",
    create: (namespace) => namespace.job("a").then(() => namespace.report("a", succeeded())),
  },
  {
    title: "a failed attempt is followed by a successful one",
    async create(namespace) {
      const ownerReferences = [await database(namespace)];
      for (const [name, status] of [["a", failed("busy")], ["b", succeeded()]] as const) {
        await namespace.pod(name, RUN, { ownerReferences });
        await namespace.report(name, status);
      }
    },
  },
  {
    title: "a Job succeeds in its second attempt",
    async create(namespace) {
      await namespace.job("a");
      await namespace.report("a", failed("busy"));
      await namespace.report("a", succeeded());
    },
  },
  {
    title: "a CronJob has succeeded after a failed run",
    async create(namespace) {
      const ownerReferences = await failCronJob(namespace);
      await eventually(async () => {
        const job = await namespace.kube.find(TYPES.jobs, {
          namespace: namespace.name,
          name: "backup-1",
        });
        assert.match(JSON.stringify(job?.["status"]), /"type":"Failed"/);
      }, WAIT);
      await sleep(1_100);
      await namespace.job("backup-2", {}, { ownerReferences });
      await namespace.report("backup-2", succeeded());
    },
  },
  { title: "a Job is suspended", create: (namespace) => namespace.job("a", { suspend: true }) },
  {
    title: "a workload with a Service is scaled to zero",
    create: (namespace) => serve(namespace).then(() => namespace.workload("web", { replicas: 0 })),
  },
  {
    title: "Services never had pods",
    async create(namespace) {
      await deploy(namespace, ready());
      await namespace.service("app", "none", HEADLESS);
      await namespace.service("spare", "none");
      await namespace.service("manual", "", { selector: undefined });
    },
  },
  {
    title: "a claim waits for its first consumer",
    create: (namespace) => namespace.claim("data", { storageClassName: "local" }),
  },
  {
    title: "an operator's pod has recovered from its crashes",
    async create(namespace) {
      await namespace.pod("pg-1", {}, { ownerReferences: [await database(namespace)] });
      const state = { running: { startedAt: secondsAgo(0) } };
      const container = { ready: true, state, lastState: exit(1), restartCount: 5 };
      await namespace.report("pg-1", podStatus("Running", container));
    },
  },
];

/** Returns the causes that `why` would give in two minutes, when nothing is new any more. */
async function laterCauses(kube: KubeClient): Promise<readonly Explanation[]> {
  const { now } = Date;
  const request = { reasons: true, allKinds: true, changes: Changes.ON_FAILURE };
  // The reader takes the time before its first call.
  Date.now = () => now() + 120_000;
  const reading = readWorkloads(kube, request, {});
  Date.now = now;
  const { workloads, changes, skipped, checked } = await reading;
  assert.deepEqual(skipped, []);
  assert.ok(checked.includes("restarts"));
  // Each case is diagnosed by itself, because similar messages would be reported together.
  const byCase = Map.groupBy(workloads, ({ namespace }) => namespace.split("-")[0]);
  const unselected = changes.map((change) => ({ ...change, selects: [] }));
  return [...byCase.values()].flatMap((some) => diagnoseWorkloads(some, [], unselected).causes);
}

async function addClusterObjects(kube: KubeClient): Promise<void> {
  const schema = { openAPIV3Schema: { type: "object" } };
  await kube.apply({
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: "clusters.db.example.com" },
    spec: {
      group: "db.example.com",
      scope: "Namespaced",
      names: { kind: DATABASE.kind, plural: "clusters" },
      versions: [{ name: "v1", served: true, storage: true, schema }],
    },
  }, { manager: "talos" });
  await kube.create(TYPES.storageClasses, {}, {
    metadata: { name: "local" },
    provisioner: "example.com/local",
    volumeBindingMode: "WaitForFirstConsumer",
  });
  const status = { allocatable: { cpu: "2", memory: "64Gi", pods: "500" } };
  await kube.create(TYPES.nodes, {}, { metadata: { name: "w1" }, status });
  await kube.patch(TYPES.nodes, { name: "w1" }, { spec: { taints: null } });
}

const PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const;

testsWith(...PROGRAMS)("the failing objects of a cluster", async (test) => {
  await using plane = await RealControlPlane.start();
  // The Node has no kubelet, so this controller would mark all pods as not ready.
  const controllers = "*,-node-lifecycle-controller";
  plane.runControllers({ controllers, "kube-api-qps": "200", "kube-api-burst": "200" });
  using kube = plane.client();
  await addClusterObjects(kube);
  const cases = [...FAILURES, ...LOOK_ALIKES];
  await Promise.all(
    cases.map(async ({ create }, at) =>
      await create(await TestNamespace.create(kube, `case${at}`))
    ),
  );

  // A step reads the cluster again only if the last result doesn't satisfy it.
  let causes: readonly Explanation[] = [];
  for (const [at, { title, says, isSerious: expectsSerious = false }] of cases.entries()) {
    const check = () => {
      const own = causes.filter(({ subject }) => new RegExp(` case${at}[/-]`).test(subject));
      const text = diagnosisLines({ nodes: [], causes: own }).join(" ").replace(/\s+/g, " ")
        .replaceAll(`case${at}`, "NS");
      assert.match(text, says ?? /^$/);
      assert.doesNotMatch(text, /Cause: +unknown/);
      assert.equal(own.length, says ? 1 : 0);
      if (expectsSerious !== "either") assert.equal(own.some(isSerious), expectsSerious);
    };
    await test.step(`why ${says ? "explains it" : "reports nothing"} when ${title}`, () =>
      eventually(async () => {
        try {
          check();
        } catch (error) {
          causes = await laterCauses(kube);
          throw error;
        }
      }, { limitMs: 60_000, pauseMs: 1_000 }));
  }

  await test.step("a failing workload lists the APIService that it should serve", async () => {
    const { workloads } = await readWorkloads(kube, { reasons: true, allKinds: true }, {});
    assert.deepEqual(workloads.flatMap(({ apiServices }) => apiServices), [API_SERVICE]);
  });

  await test.step("why names a Service without ready endpoints for an unready pod", async () => {
    const namespace = await TestNamespace.create(kube, "unready");
    const state = { running: { startedAt: secondsAgo(600) } };
    const unready = podStatus("Running", { ready: false, state });
    await deploy(namespace, unready);
    await namespace.workload("queue");
    await namespace.service("queue", "queue");
    await namespace.report("queue", unready);
    await eventually(async () => {
      const app = (await laterCauses(kube)).find(({ subject }) => subject.endsWith("unready/app"));
      assert.match(app?.detail ?? "", /with no ready endpoints: queue”/);
    }, WAIT);
  });

  await test.step("a rollout's request returns only the three kinds of workloads", async () => {
    const { workloads } = await readWorkloads(kube, { reasons: true, restarts: true }, {});
    const kinds = new Set(workloads.map(({ kind }) => kind));
    assert.deepEqual([...kinds], ["Deployment", "StatefulSet"]);
    const settled = workloads.filter(({ ready, wanted, updating }) => ready >= wanted && !updating);
    assert.ok(settled.every(({ failing }) => failing.length === 0));
  });
});

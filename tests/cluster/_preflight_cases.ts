/** Cases for three control planes: the preflight checks, and replacing a node that has died. */
import assert from "node:assert/strict";
import { IMAGES } from "$lib/config/mod.ts";
import { savedConfig } from "./_cases.ts";
import { workerFirewall } from "./_published.ts";
import type { Operator } from "./_sync.ts";
import { unlist } from "./_three_control_planes.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

const WORKER = "test-worker-1";
const NAMESPACE = "preflight";
const PAUSE = { name: "main", image: IMAGES.pause };

/** Starts the pod `name`, which is among `objects` or belongs to one. Disposing deletes them. */
async function startPod(
  { kubectl }: ContainerCluster,
  name: string,
  ...objects: object[]
): Promise<AsyncDisposable> {
  const labels = { "pod-security.kubernetes.io/enforce": "privileged" };
  const namespace = { apiVersion: "v1", kind: "Namespace", metadata: { name: NAMESPACE, labels } };
  const list = JSON.stringify({ apiVersion: "v1", kind: "List", items: [namespace, ...objects] });
  const send = (verb: string) =>
    eventually(async () => {
      const { code, stderr } = await kubectl.run(["-n", NAMESPACE, verb, "-f", "-"], list);
      assert.equal(code, 0, stderr);
    }, 120_000);
  await send("apply");
  const wait = ["-n", NAMESPACE, "wait", "--for=condition=Ready", `pod/${name}`];
  await eventually(() => kubectl.print(wait), 120_000);
  return { [Symbol.asyncDispose]: () => send("delete") };
}

function podOnWorker(name: string, spec: object): object {
  return { apiVersion: "v1", kind: "Pod", metadata: { name }, spec: { nodeName: WORKER, ...spec } };
}

/** Checks that `plan`, `sync` and `patch` all refuse a patch. Returns the output of `plan`. */
async function assertRefused(
  operator: Operator,
  host: string,
  patch: object,
  refusal: RegExp,
): Promise<string> {
  const { cluster } = operator;
  const before = await savedConfig(cluster, host);
  using _file = operator.write(`node/${host}/refused.yaml`, patch);
  const plan = await operator.expect(1, "plan");
  assert.match(plan, refusal);
  assert.match(await operator.expect(1, "sync", "--yes"), refusal);
  const direct = ["-n", cluster.node(host).ip, "patch", "mc", "-p", JSON.stringify(patch)];
  assert.match(await operator.expect(1, ...direct), refusal);
  assert.equal(await savedConfig(cluster, host), before);
  await operator.expect(2, "plan", "--skip-workload-check");
  return plan;
}

/** Returns the StatefulSet `db`, and a volume for its pod that only `host` has. */
function databaseOn(host: string): object[] {
  const storage = { storage: "1Gi" };
  const matching = { accessModes: ["ReadWriteOnce"], storageClassName: "local" };
  const matchExpressions = [{ key: "kubernetes.io/hostname", operator: "In", values: [host] }];
  const labels = { app: "db" };
  return [{
    apiVersion: "v1",
    kind: "PersistentVolume",
    metadata: { name: "db" },
    spec: {
      ...matching,
      capacity: storage,
      hostPath: { path: "/var/db", type: "DirectoryOrCreate" },
      nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions }] } },
    },
  }, {
    apiVersion: "apps/v1",
    kind: "StatefulSet",
    metadata: { name: "db" },
    spec: {
      selector: { matchLabels: labels },
      template: { metadata: { labels }, spec: { containers: [PAUSE] } },
      volumeClaimTemplates: [{
        metadata: { name: "data" },
        spec: { ...matching, resources: { requests: storage } },
      }],
    },
  }];
}

export async function refuseStrandedVolume(operator: Operator): Promise<void> {
  const host = "test-master-2";
  const scheduling = (allowSchedulingOnControlPlanes: boolean) => (
    { cluster: { allowSchedulingOnControlPlanes } }
  );
  {
    using _file = operator.write(`node/${host}/allowed.yaml`, scheduling(true));
    await operator.sync();
    await using _database = await startPod(operator.cluster, "db-0", ...databaseOn(host));
    const refusal = /no node could run the pods for StatefulSet preflight\/db;/;
    const plan = await assertRefused(operator, host, scheduling(false), refusal);
    assert.match(plan, /applied now: cluster\.allowSchedulingOnControlPlanes$/m);
  }
  await operator.sync();
}

export async function warnAboutDisabledParts(operator: Operator): Promise<void> {
  const controllers = "*,tokencleaner,-persistentvolume-binder";
  using _file = operator.write("control-plane/disabled.yaml", {
    cluster: {
      apiServer: { extraArgs: { "runtime-config": "autoscaling/v2=false" } },
      controllerManager: { extraArgs: { controllers } },
    },
  });
  const plan = await operator.expect(2, "plan");
  assert.match(plan, /warning: \S+controllers: this change turns off persistentvolume-binder;/);
  assert.match(plan, /warning: \S+runtime-config: this change turns off autoscaling\/v2;/);
}

export async function refuseReservation(operator: Operator): Promise<void> {
  const { cluster } = operator;
  const containers = [{ ...PAUSE, resources: { requests: { cpu: "100m" } } }];
  await using _pod = await startPod(cluster, "bare", podOnWorker("bare", { containers }));
  const { status } = await cluster.kubectl.get("node", WORKER);
  const half = { cpu: `${status.capacity.cpu / 2}` };
  const kubelet = { extraConfig: { systemReserved: half, kubeReserved: half } };
  const refusal = /would evict running pods, because they request \d+m of cpu but 0m would be/;
  await assertRefused(operator, WORKER, { machine: { kubelet } }, refusal);
}

export async function refuseClosedIngress(operator: Operator): Promise<void> {
  // Without a configuration file, CoreDNS just listens on the port. Nothing listens on the other.
  const ports = [{ containerPort: 8053 }, { containerPort: 8054 }];
  const readinessProbe = { tcpSocket: { port: 8053 }, periodSeconds: 1 };
  const server = { name: "main", image: IMAGES.coreDns, args: ["-dns.port=8053"] };
  const containers = [{ ...server, ports, readinessProbe }];
  const pod = podOnWorker("ingress", { hostNetwork: true, containers });
  await using _pod = await startPod(operator.cluster, "ingress", pod);
  const refusal = /Pod preflight\/ingress would no longer be reachable at [^]* allow 8053 in a TCP/;
  await assertRefused(operator, WORKER, workerFirewall(), refusal);
}

/** Replaces `test-master-1` with a new node. The cluster keeps the API server flag. */
export async function replaceNodeThatDiesDuringSync(operator: Operator): Promise<void> {
  const { cluster } = operator;
  const dead = "test-master-1";
  const extraArgs = { "default-unreachable-toleration-seconds": "299" };
  operator.write("control-plane/toleration.yaml", { cluster: { apiServer: { extraArgs } } });
  const killDuringSecondStep = async () => {
    await eventually(async () =>
      assert.match(await savedConfig(cluster, "test-master-2"), /unreachable-toleration/)
    );
    await cluster.kill(dead);
  };
  const [stopped] = await Promise.all([
    operator.expect(1, "sync", "--yes"),
    killDuringSecondStep(),
  ]);
  assert.match(stopped, /^test-master-2: the step finished, but the health check after it failed/m);
  assert.match(stopped, /^ {2}Done: .*test-master-2$[^]*test-master-1 has an unrelated problem/m);
  assert.doesNotMatch(stopped, /the step failed|since this change/);

  const { name } = await cluster.add("control-plane");
  await operator.sync(["--new", name, "--remove", dead]);
  unlist(operator, dead);
  await operator.expect(0, "gen", "talosconfig");
  await operator.expect(0, "plan");
}

/** Tests `talosctl takeover` with Kubernetes' real controllers, and simulated kubelets. */
// @size long
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { SecureHttp } from "$lib/http/mod.ts";
import { fieldAt, type Pod, TYPES } from "$lib/kube/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { EtcdState, InspectService } from "$proto/inspect/inspect_pb.ts";
import { lockApi } from "../../cmd/machined/api/cluster.ts";
import { takeoverApi } from "../../cmd/machined/api/takeover.ts";
import { controllerManagerFlags } from "../../cmd/machined/kubernetes/control_plane/pods.ts";
import { RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import {
  responsesPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { Home } from "./spec.ts";
import { TakeoverCluster } from "./takeover_cluster.ts";

const NAMESPACE = "kube-system";
const RUNNING = ["a", "b"];
/** Like an erased machine in a restored snapshot, this node never finishes deleting a pod. */
const LOST = "lost";
const BROKEN_IMAGE = "missing";
const PINNED_NODE = ".spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";

async function addNodes({ kube }: TakeoverCluster): Promise<void> {
  for (const name of [...RUNNING, LOST]) {
    const conditions = [{ type: "Ready", status: name === LOST ? "Unknown" : "True" }];
    await kube.create(TYPES.nodes, {}, { metadata: { name }, status: { conditions } });
  }
}

/** Does the next thing that the scheduler or a kubelet would do with a pod. */
async function advancePod({ kube }: TakeoverCluster, http: SecureHttp, pod: Pod): Promise<void> {
  const { metadata: { name, deletionTimestamp }, spec, status } = pod;
  const place = { namespace: NAMESPACE, name };
  if (!spec?.nodeName) {
    const pinned = JSON.stringify(fieldAt(pod, PINNED_NODE) ?? "");
    const node = [LOST, ...RUNNING].find((one) => pinned.includes(`"${one}"`)) ?? RUNNING[0];
    const binding = { metadata: { name }, target: { name: node } };
    return await kube.create(TYPES.pods, { ...place, subresource: "binding" }, binding);
  }
  if (spec.nodeName === LOST) return;
  if (deletionTimestamp) {
    await http.text("DELETE", `/api/v1/namespaces/${NAMESPACE}/pods/${name}?gracePeriodSeconds=0`);
  } else if (!status?.containerStatuses) {
    const { name: container, image } = spec.containers![0]!;
    const ready = image !== BROKEN_IMAGE;
    const lastTransitionTime = new Date(Date.now() - 60_000).toISOString();
    const state = ready ? { running: {} } : { waiting: { reason: "ErrImagePull", message: "404" } };
    await kube.patch(TYPES.pods, { ...place, subresource: "status" }, {
      status: {
        phase: ready ? "Running" : "Pending",
        conditions: [{ type: "Ready", status: ready ? "True" : "False", lastTransitionTime }],
        containerStatuses: [{ name: container, image, ready, state }],
      },
    });
  }
}

async function pods({ kube }: TakeoverCluster): Promise<readonly Pod[]> {
  return (await kube.list<Pod>(TYPES.pods, { namespace: NAMESPACE }, { isWhole: true })).items;
}

function runKubelets(cluster: TakeoverCluster): AsyncDisposable {
  const stop = new AbortController();
  const stopped = (async () => {
    using http = new SecureHttp(cluster.plane.api, 30_000);
    while (!stop.signal.aborted) {
      for (const pod of await pods(cluster)) await advancePod(cluster, http, pod).catch(() => {});
      await systemClock.sleep(1_000, stop.signal);
    }
  })();
  return { [Symbol.asyncDispose]: () => (stop.abort(), stopped) };
}

/** Returns whether each ready pod has one of Talos' images. */
async function runsTalosImages(cluster: TakeoverCluster): Promise<boolean[]> {
  const ready = (await pods(cluster)).filter(({ status }) => status?.phase === "Running");
  return ready.map(({ spec }) => !!spec?.containers?.[0]?.image?.startsWith("talos/"));
}

testsWith("etcd", "kube-apiserver", "kube-controller-manager")(
  "talosctl takeover undoes a broken add-on, and doesn't wait for a lost node",
  async () => {
    await using home = await Home.make();
    await using plane = await RealControlPlane.start();
    plane.run("kube-controller-manager", {
      ...controllerManagerFlags(plane.configs["kube-controller-manager"]),
      "controllers": "daemonset,deployment,replicaset",
      "leader-elect": "false",
      "secure-port": "0",
    });
    using cluster = new TakeoverCluster(plane);
    await addNodes(cluster);
    await cluster.reset();
    await using _kubelets = runKubelets(cluster);
    const pki = await testPki();
    const state = { machineType: "controlplane", etcd: EtcdState.QUORUM };
    await using node = await TestNode.start(pki, (router) => {
      router.service(ClusterService, {
        ...lockApi({ local: () => Promise.resolve(plane.etcdClient()) }),
        ...takeoverApi(() => Promise.resolve(cluster.open())),
      });
      router.service(InspectService, {
        problems: (_, { requestHeader }) => ({
          messages: responsesPerNode(requestHeader, { state }),
        }),
      });
    });
    await Deno.writeTextFile("talosconfig", testTalosconfig(pki, { endpoints: [node.endpoint] }));
    const takeover = async (code: number, ...flags: string[]) => {
      const words = ["--talosconfig", "talosconfig", "takeover", "--skip-workload-check"];
      const run = await home.run([...words, ...flags]);
      assert.equal(run.code, code, run.stderr);
      return run.stderr;
    };
    const allRun = (isTalos: boolean) => async () =>
      assert.deepEqual(await runsTalosImages(cluster), Array(6).fill(isTalos));
    await eventually(allRun(true), { limitMs: 300_000, pauseMs: 1_000 });
    assert.match(
      await takeover(0, "--dry-run"),
      /would take over kube-flannel, kube-proxy, coredns/,
    );

    const { config } = cluster;
    cluster.config = { ...config, flannelImage: BROKEN_IMAGE };
    assert.match(await takeover(1), /kube-flannel on \w+: .*404[^]*Rolled back: add-ons\nUndone: /);
    await allRun(true)();

    cluster.config = config;
    assert.match(
      await takeover(0),
      /^Done: the add-ons are now managed by the machine configuration/m,
    );
    await allRun(false)();
    assert.match(await takeover(0), /^Done: nothing to do/m);
  },
);

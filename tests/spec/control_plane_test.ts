/**
 * Tests talosctl's Kubernetes commands with a real API server, etcd and controllers. The node and
 * its kubelet are simulated.
 *
 * @module
 */
// @size ci
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { parse } from "yaml";
import { eventually } from "$lib/clock/testing.ts";
import { snapshot } from "$lib/etcd/mod.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import { HealthyCluster, readyNode } from "$lib/health/testing.ts";
import { type KubeClient, TYPES } from "$lib/kube/mod.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { encodeKubeconfig } from "../../cmd/machined/kubernetes/secrets/pki.ts";
import { CONTROL_PLANE, RealControlPlane } from "../../cmd/machined/kubernetes/testing.ts";
import {
  responsesPerNode,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { fakeMachineService, noProblems } from "../../cmd/talosctl/testing/kubernetes.ts";
import { Home } from "./spec.ts";

const ADDRESS = "10.0.0.1";
const KUBE_SYSTEM = { namespace: "kube-system" };
const ACCOUNTS = { apiVersion: "v1", plural: "serviceaccounts", namespaced: true };
const STATIC_PODS = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const;
const SECTIONS = ["apiServer", "controllerManager", "scheduler"] as const;

const CONFIG = `version: v1alpha1
machine: { type: controlplane, token: a }
cluster:
  controlPlane: { endpoint: "https://a:6443" }
`;

async function until(what: string, condition: () => Promise<boolean>): Promise<void> {
  const check = async () => assert.ok(await condition(), `timed out waiting for ${what}`);
  await eventually(check, { limitMs: 300_000, pauseMs: 300 });
}

function podOf(app: string, tier: string, image: string): object {
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: `${app}-cp-1`, labels: { "k8s-app": app, tier } },
    spec: {
      nodeName: "cp-1",
      terminationGracePeriodSeconds: 0,
      tolerations: [{ operator: "Exists" }],
      containers: [{ name: app, image }],
    },
  };
}

/**
 * Reports the only node of the cluster like a kubelet, and sets all pods to running immediately.
 */
class FakeKubelet implements AsyncDisposable {
  kubeletVersion = "v1.35.3";
  readonly #stop = new AbortController();
  readonly #loop: Promise<void>;

  constructor(readonly kube: KubeClient) {
    this.#loop = this.#run();
  }

  async #run(): Promise<void> {
    while (!this.#stop.signal.aborted) {
      await this.#report().catch(() => {});
      await new Promise((resolve) => setTimeout(resolve, 300));
    }
  }

  async #report(): Promise<void> {
    const { status } = readyNode("cp-1", ADDRESS);
    const nodeInfo = { kubeletVersion: this.kubeletVersion };
    const now = new Date().toISOString();
    const conditions = status?.conditions?.map((one) => ({ ...one, lastHeartbeatTime: now }));
    await this.#status(TYPES.nodes, { name: "cp-1" }, { ...status, conditions, nodeInfo });
    for (const { metadata } of (await this.kube.list(TYPES.pods, KUBE_SYSTEM)).items) {
      const ready = { phase: "Running", conditions: [{ type: "Ready", status: "True" }] };
      await this.#status(TYPES.pods, { ...KUBE_SYSTEM, name: metadata.name }, ready);
    }
  }

  async #status(
    type: Parameters<KubeClient["patch"]>[0],
    place: { name: string; namespace?: string },
    status: object,
  ): Promise<void> {
    await this.kube.patch(type, { ...place, subresource: "status" }, { status }, {
      kind: "strategic",
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#loop;
  }
}

testsWith(...CONTROL_PLANE)(
  "talosctl's Kubernetes commands work with a real control plane",
  async (test) => {
    await using plane = await RealControlPlane.start();
    plane.runControllers();
    using kube = plane.client();
    await until("the controllers", async () => {
      const found = await kube.find(ACCOUNTS, { ...KUBE_SYSTEM, name: "default" });
      return found !== undefined;
    });
    const { metadata } = readyNode("cp-1", ADDRESS, "control-plane");
    await kube.create(TYPES.nodes, {}, { apiVersion: "v1", kind: "Node", metadata });
    for (const app of STATIC_PODS) {
      const image = `registry.k8s.io/${app}:v1.35.3`;
      await kube.create(TYPES.pods, KUBE_SYSTEM, podOf(app, "control-plane", image));
    }
    await kube.create(TYPES.pods, KUBE_SYSTEM, podOf("kube-dns", "", "coredns"));
    const labels = { "k8s-app": "kube-proxy" };
    const { spec } = podOf("kube-proxy", "", "registry.k8s.io/kube-proxy:v1.35.3") as {
      spec: object;
    };
    await kube.create(TYPES.daemonSets, KUBE_SYSTEM, {
      apiVersion: "apps/v1",
      kind: "DaemonSet",
      metadata: { name: "kube-proxy" },
      spec: {
        selector: { matchLabels: labels },
        template: { metadata: { labels }, spec: { ...spec, nodeName: undefined } },
      },
    });
    await using kubelet = new FakeKubelet(kube);

    const kubeconfig = encodeKubeconfig({
      cluster: "real",
      server: plane.api.url,
      ca: plane.api.ca ?? "",
      client: plane.api.client ?? { crt: "", key: "" },
    });
    const cluster = new HealthyCluster();
    cluster.members = { controlPlane: [ADDRESS], workers: [] };
    let config = CONFIG;
    const pki = await testPki();
    await using node = await TestNode.start(pki, (router) => {
      router.service(ConfigurationService, {
        check: (_, { requestHeader }) => ({ messages: responsesPerNode(requestHeader, {}) }),
      });
      router.service(InspectService, noProblems);
      router.service(MachineService, {
        ...fakeMachineService(cluster, kubeconfig),
        etcdBackup() {
          throw new ConnectError("cluster.backup is not set", Code.NotFound);
        },
        imagePull: (_, { requestHeader }) => ({ messages: responsesPerNode(requestHeader, {}) }),
        async *etcdSnapshot() {
          using etcd = plane.etcdClient();
          for await (const bytes of snapshot(etcd)) yield { bytes };
        },
        // Simulates the reaction of the node's controllers and its kubelet to a new configuration.
        async applyConfiguration({ data }, { requestHeader }) {
          config = new TextDecoder().decode(data);
          const { machine, cluster: sections } = parse(config);
          for (const [at, app] of STATIC_PODS.entries()) {
            const image = sections[SECTIONS[at] ?? ""]?.image;
            if (!image) continue;
            const place = { ...KUBE_SYSTEM, name: `${app}-cp-1` };
            const patch = { spec: { containers: [{ name: app, image }] } };
            await kube.patch(TYPES.pods, place, patch, { kind: "strategic" });
          }
          const tag = machine.kubelet?.image?.split(":").at(-1);
          if (tag) kubelet.kubeletVersion = tag;
          return { messages: responsesPerNode(requestHeader, {}) };
        },
      });
      router.service(ResourceService, {
        // The node has no changes on trial.
        async *list() {},
        get: (_request, { requestHeader }) => ({
          messages: responsesPerNode(requestHeader, {
            definition: { metadata: { id: "machineconfigs.config.talos.dev" } },
            resource: { spec: { yaml: new TextEncoder().encode(config) } },
          }),
        }),
      });
    });
    await using home = await Home.make();
    const env = { TALOSCONFIG: home.at("c") };
    await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, { endpoints: [node.endpoint] }));

    await test.step("kubeconfig saves the node's kubeconfig as ~/.kube/config", async () => {
      assert.equal((await home.run(["kubeconfig"], env)).code, 0);
      const written = await Deno.readTextFile(home.at(".kube", "config"));
      assert.deepEqual(parse(written), parse(kubeconfig));
    });

    await test.step("health finds the node and reports everything as ready", async () => {
      const run = await home.run(["health", "--server=false", "--wait-timeout", "5m"], env);
      assert.equal(run.code, 0, run.stderr);
      assert.match(
        run.stderr,
        /(^|\n)The cluster is healthy\. Applications are not included; .*\n$/,
      );
    });

    await test.step("health reports a cordoned node", async () => {
      const cordon = (unschedulable: boolean) =>
        kube.patch(TYPES.nodes, { name: "cp-1" }, { spec: { unschedulable } });
      await cordon(true);
      const run = await home.run(["health", "--server=false", "--wait-timeout", "20s"], env);
      assert.equal(run.code, 1);
      assert.match(run.stderr, /to report schedulable: cp-1 cordoned\n.*Cannot confirm health/);
      await cordon(false);
    });

    await test.step("upgrade-k8s replaces every component", async () => {
      const run = await home.run(["upgrade-k8s", "--to", "1.35.4"], env);
      assert.equal(run.code, 0, run.stderr + run.stdout);
      const proxy = await kube.find<{ spec: { template: { spec: { containers: unknown } } } }>(
        TYPES.daemonSets,
        { ...KUBE_SYSTEM, name: "kube-proxy" },
      );
      assert.match(JSON.stringify(proxy?.spec.template.spec.containers), /kube-proxy:v1\.35\.4/);
      const pods = JSON.stringify((await kube.list(TYPES.pods, KUBE_SYSTEM)).items);
      assert.doesNotMatch(pods, /"image":"[^"]*v1\.35\.3/);
      assert.match(run.stdout, /successfully updated\n$/);
    });

    await test.step("KubeClient reads metrics and the types of an API", async () => {
      await kube.list(TYPES.endpoints);
      const series = await kube.metric("apiserver_requested_deprecated_apis");
      assert.ok(series.some((one) => one.resource === "endpoints" && one.removed_release === ""));
      assert.ok((await kube.types("apps/v1")).some(({ plural }) => plural === "daemonsets"));
      assert.deepEqual(await kube.types("scheduling.k8s.io/v1alpha2"), []);
    });

    await test.step("etcd snapshot saves the data of etcd with its checksum", async () => {
      const run = await home.run(["etcd", "snapshot", "db"], env);
      assert.match(run.stdout, /^etcd snapshot saved to "db" \(\d+ bytes\)\n$/, run.stderr);
      assert.equal((await Deno.stat(home.at("db"))).size % 512, 32);
    });
  },
);

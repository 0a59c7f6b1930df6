import assert from "node:assert/strict";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { type DependencyEdge, until } from "$lib/cosi/mod.ts";
import {
  ETCD_SECRETS,
  EtcdSecrets,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  MACHINE_TYPE,
  MachineType,
  NODE_TIME,
  Service,
  TimeStatus,
} from "$lib/resources/mod.ts";
import { EventRing, inProcess, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { ConfigStore } from "./config/store.ts";
import { resourceControllers } from "./controllers.ts";
import { type NodeRuntime, nodeRuntime } from "./runtime.ts";
import { fakeKubernetesDeps, testConfig } from "./testing.ts";
import { CONTROLLER_LOG } from "./init/console.ts";

interface Node extends AsyncDisposable {
  readonly runtime: NodeRuntime;
  readonly services: ServiceManager;
  readonly config: ConfigStore;
  readonly logs: LogStore;
}

/** A node with fake, healthy networkd and timed services. */
async function node(): Promise<Node> {
  const over = new AbortController();
  const events = new EventRing();
  const services = new ServiceManager({ events });
  const run = inProcess(aborted);
  const health = { initialDelayMs: 0, check: () => Promise.resolve() };
  services.load({ id: "networkd", run, health }, { id: "timed", run, health });
  const config = new ConfigStore();
  const logs = new LogStore();
  const directory = await Deno.makeTempDir();
  const clock = systemClock;
  const runtime = nodeRuntime({ config, logs, clock, network: () => ReadableStream.from([]) });
  const controllers = resourceControllers({
    events,
    services,
    config,
    clock,
    hostNames: () => ({ hostname: "node-a", addresses: ["10.5.0.2"] }),
    isClockRight: () => true,
    network: runtime.network,
    kubernetes: fakeKubernetesDeps(directory),
  });
  for (const controller of controllers) runtime.controllers.register(controller);
  await runtime.start(over.signal);
  return {
    runtime,
    services,
    config,
    logs,
    async [Symbol.asyncDispose]() {
      over.abort();
      await services.stop();
      await Deno.remove(directory, { recursive: true });
    },
  };
}

Deno.test("resourceControllers() issues certificates when there is a configuration and the services are healthy", async () => {
  await using it = await node();
  const { state } = it.runtime;
  const timeout = AbortSignal.timeout(120_000);
  await until(state, MachineType, MACHINE_TYPE, timeout, (type) => type === "unknown");
  const { text } = await testConfig("controlplane");
  it.config.accept(text, () => {});
  await until(state, MachineType, MACHINE_TYPE, timeout, (type) => type === "controlplane");
  await until(state, KubernetesControlPlaneConfig, "kube-apiserver", timeout);
  assert.equal(await state.resource(EtcdSecrets, ETCD_SECRETS), undefined);
  it.services.start();
  await until(state, Service, "timed", timeout, (spec) => spec?.healthy === true);
  await until(state, TimeStatus, NODE_TIME, timeout, (spec) => spec?.synced === true);
  await until(state, EtcdSecrets, ETCD_SECRETS, timeout);
  await until(state, KubernetesSecrets, K8S_CERTS, timeout);
  // The same configuration twice, and a restart of timed: no new certificate is issued.
  it.config.accept(text, () => {});
  await it.services.restart("timed");
  await until(state, TimeStatus, NODE_TIME, timeout, (spec) => spec?.synced === true);
  await new Promise((resolve) => setTimeout(resolve, 100));
  for (const [kind, id] of [[EtcdSecrets, ETCD_SECRETS], [KubernetesSecrets, K8S_CERTS]] as const) {
    assert.equal((await state.resource<unknown>(kind, id))?.metadata.version, 1);
  }
  assert.equal(new TextDecoder().decode(it.logs.tail(CONTROLLER_LOG)), "");
});

Deno.test("resourceControllers() has only one controller for each resource type", async () => {
  await using it = await node();
  const managed = it.runtime.controllers.edges().filter(({ type }) => type === "manages")
    .filter(({ kind }) => !kind.type.startsWith("Problems."))
    .map(({ controller, kind }: DependencyEdge) => `${controller} ${kind.namespace}/${kind.type}`);
  assert.deepEqual(managed, [
    "v1alpha1.ServiceController runtime/Services.v1alpha1.talos.dev",
    "v1alpha1.TimeStatusController runtime/TimeStatuses.v1alpha1.talos.dev",
    ...["Link", "Address", "Route", "Resolver", "Hostname"].map((name) =>
      `network.${name}StatusController network/${name}Statuses.net.talos.dev`
    ),
    "network.NodeAddressController network/NodeAddresses.net.talos.dev",
    "config.MachineTypeController config/MachineTypes.config.talos.dev",
    ...["PendingConfigs", "ConfigChanges"].map((name) =>
      `config.ChangeStatusController config/${name}.config.talos.dev`
    ),
    "config.K8sControlPlaneController config/KubernetesControlPlaneConfigs.config.talos.dev",
    "secrets.RootController secrets/RootSecrets.secrets.talos.dev",
    "secrets.EtcdController secrets/EtcdSecrets.secrets.talos.dev",
    "secrets.KubernetesController secrets/KubernetesSecrets.secrets.talos.dev",
    "v1alpha1.BootstrapStatusController runtime/BootstrapStatuses.v1alpha1.talos.dev",
    "k8s.RenderSecretsStaticPodController controlplane/SecretStatuses.kubernetes.talos.dev",
    "k8s.ControlPlaneStaticPodController controlplane/StaticPods.kubernetes.talos.dev",
    "k8s.KubeletStaticPodController controlplane/StaticPodStatuses.kubernetes.talos.dev",
    "k8s.EndpointController controlplane/Endpoints.kubernetes.talos.dev",
    "secrets.CaStatusController secrets/CaStatuses.secrets.talos.dev",
    "k8s.ManifestController controlplane/Manifests.kubernetes.talos.dev",
    "k8s.ExtraManifestController extras/Manifests.kubernetes.talos.dev",
    "k8s.ManifestApplyController controlplane/ManifestStatuses.kubernetes.talos.dev",
  ]);
});

Deno.test("resourceControllers() logs an error for a missing secret, and continues when it is added", async () => {
  await using it = await node();
  const { text } = await testConfig("controlplane");
  const timeout = AbortSignal.timeout(120_000);
  it.services.start();
  it.config.accept(text.replace(/^ {4}aggregatorCA:[^]*?(?=^ {4}\S)/m, ""), () => {});
  await until(it.runtime.state, MachineType, MACHINE_TYPE, timeout, (t) => t === "controlplane");
  await until(it.runtime.state, EtcdSecrets, ETCD_SECRETS, timeout);
  const log = new TextDecoder().decode(it.logs.tail(CONTROLLER_LOG));
  assert.match(log, /secrets\.RootController: failed, retrying in \S+s: missing cluster\.aggre/);
  it.config.accept(text, () => {});
  await until(it.runtime.state, KubernetesSecrets, K8S_CERTS, timeout);
});

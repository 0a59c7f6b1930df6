import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import {
  ACTIVE_CONFIG,
  MACHINE_TYPE,
  MachineType,
  PLATFORM_METADATA,
  PlatformMetadata,
  ROOT_ETCD,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { testConfig, withCluster } from "../../testing.ts";
import { RootController, rootEtcd, rootKubernetes } from "./root_secrets.ts";

Deno.test("RootController creates the secrets on a control plane, and removes them on a worker", async () => {
  await using world = new ControllerHarness(new RootController());
  const control = await testConfig();
  await world.put(MachineConfigResource, ACTIVE_CONFIG, control);
  await world.settled();
  assert.equal(await world.find(RootSecrets, ROOT_ETCD), undefined, "the type is not known yet");
  await world.put(MachineType, MACHINE_TYPE, "controlplane");
  const etcd = await world.until(RootSecrets, ROOT_ETCD);
  assert.deepEqual(etcd, { etcdCA: control.config.cluster.etcd?.ca });
  await world.until(RootSecrets, ROOT_K8S);
  await world.put(MachineType, MACHINE_TYPE, "join");
  await world.until(RootSecrets, ROOT_ETCD, (spec) => spec === undefined);
  await world.until(RootSecrets, ROOT_K8S, (spec) => spec === undefined);
});

Deno.test("rootKubernetes() returns the configured secrets and the service addresses", async () => {
  const { config } = await testConfig("controlplane", { additionalSans: ["api.example.org"] });
  const spec: RootKubernetesSpec = rootKubernetes(config);
  assert.equal(spec.name, "test");
  assert.equal(spec.endpoint, "https://10.5.0.1:6443");
  assert.deepEqual(spec.apiServerIPs, ["10.96.0.1"]);
  assert.equal(spec.dnsDomain, "cluster.local");
  assert.ok(spec.certSANs.includes("api.example.org"));
  assert.equal(`${spec.bootstrapTokenID}.${spec.bootstrapTokenSecret}`, config.cluster.token);
});

Deno.test("rootKubernetes() and rootEtcd() report missing fields", async () => {
  const known = await testConfig();
  const none = { crt: "", key: "" };
  const cases = [
    [{ etcd: { ca: none } }, "missing cluster.etcdCA secret"],
    [{ aggregatorCA: none }, "missing cluster.aggregatorCA secret"],
    [{ ca: none }, "missing cluster.CA secret"],
    [{ serviceAccount: { key: "" } }, "missing cluster.serviceAccount secret"],
  ] as const;
  for (const [cluster, message] of cases) {
    const { config } = withCluster(known, cluster);
    const read = () => [rootEtcd(config), rootKubernetes(config)];
    assert.throws(read, { message });
  }
});

Deno.test("RootController adds the public addresses in a cloud to the names of the API server", async () => {
  await using world = new ControllerHarness(new RootController());
  await world.put(MachineConfigResource, ACTIVE_CONFIG, await testConfig());
  await world.put(MachineType, MACHINE_TYPE, "controlplane");
  await world.until(RootSecrets, ROOT_K8S);
  const metadata = { platform: "aws", hostname: "", externalNames: ["192.0.2.54"], providerId: "" };
  await world.put(PlatformMetadata, PLATFORM_METADATA, metadata);
  await world.until(RootSecrets, ROOT_K8S, (spec) => JSON.stringify(spec).includes("192.0.2.54"));
});

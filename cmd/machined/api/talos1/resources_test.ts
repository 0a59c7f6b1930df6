import assert from "node:assert/strict";
import { Code, createClient, createRouterTransport } from "@connectrpc/connect";
import { parse } from "yaml";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  KubernetesControlPlaneConfig,
  MachineConfig,
  NodeAddress,
  PendingConfig,
  StaticPodStatus,
} from "$lib/resources/mod.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { controlPlaneConfigs } from "../../kubernetes/control_plane/config.ts";
import { testConfig } from "../../testing.ts";
import { ComputedKinds } from "../computed.ts";
import { resourceService } from "../resources.ts";
import { stateService } from "../state.ts";
import { assertRpcError } from "../testing.ts";
import { definitionSource } from "./resources.ts";
import { addHardware, testResources } from "./testing.ts";

const READER = { headers: { "talos-role": "os:reader" } };
const linux = { ignore: Deno.build.os !== "linux" };
const { text, config } = await testConfig();

async function setUp(root = "/nonexistent") {
  const state = new MemoryState();
  const resources = testResources({ state, root });
  const { catalog } = resources.node;
  await catalog.publish(state);
  await put(state, MachineConfig, "v1alpha1", { text, config });
  const computed = new ComputedKinds(state, [definitionSource(catalog)]);
  const transport = createRouterTransport(({ service }) => {
    service(State, stateService(resources));
    service(ResourceService, resourceService({ state, catalog, computed }, resources));
  });
  const list = async (type: string, options = {}) =>
    Object.fromEntries(
      await Array.fromAsync(
        createClient(State, transport).list({ type }, options),
        ({ resource }) => [resource!.metadata!.id, parse(resource!.spec!.yamlSpec)],
      ),
    );
  return { state, resources, list, old: createClient(ResourceService, transport) };
}

Deno.test("Talos1Resources shows the hardware in /sys and /proc", linux, async () => {
  await using directory = await tempDir();
  const { state, list } = await setUp(directory.path);
  await addHardware({ root: directory.path, state });
  const dimm = { sizeMiB: 65_536, manufacturer: "Acme" };
  const expected: Record<string, Record<string, object>> = {
    systeminformation: { systeminformation: { productName: "Box", serialnumber: undefined } },
    cpus: { "CPU-0": { productName: "Fast", maxSpeedMhz: 2048, coreCount: 4, threadCount: 8 } },
    ram: { "DIMM-0": dimm, "DIMM-0-1": dimm },
    devices: { "0000:00:03.0": { class_id: "0x01", subclass_id: "0x08", driver: "nvme" } },
    securitystate: { securitystate: { secureBoot: true, bootedWithUKI: true } },
    modules: { llc: { dependencies: ["bridge", "stp"], state: "Live", address: undefined } },
    blockdevices: { vda1: { major: 254, parent: "vda", devicePath: "/sys/devices/vda/vda1" } },
    discoveredvolumes: { vda1: { name: "luks", size: 2 << 20, offset: 1 << 20 } },
    volumestatus: { EPHEMERAL: { type: "partition", filesystem: "xfs" } },
    mounts: { EPHEMERAL: { target: "/var", encrypted: true } },
  };
  for (const [type, specs] of Object.entries(expected)) {
    const found = await list(type, READER);
    assert.deepEqual(Object.keys(found), Object.keys(specs));
    for (const [id, spec] of Object.entries(specs)) {
      for (const [key, value] of Object.entries(spec)) assert.deepEqual(found[id][key], value, key);
    }
  }
});

Deno.test("Talos1Resources answers with an empty list only for a feature that is missing", async () => {
  const { list } = await setUp();
  assert.deepEqual(await list("kubespanpeerstatuses"), {});
  await assertRpcError(
    list("NfTablesChains.net.talos.dev"),
    Code.PermissionDenied,
    /no such resource type/,
  );
  await assertRpcError(list("cpus"), Code.FailedPrecondition, /SMBIOS/);
});

Deno.test(
  "Talos1Resources gives readers the subnets and the CNI, and no flags",
  linux,
  async () => {
    const { state, list, resources } = await setUp();
    for (const [id, spec] of Object.entries(controlPlaneConfigs(config))) {
      await put(state, KubernetesControlPlaneConfig, id, spec);
    }
    const manager = (await list("controllermanagerconfig", READER))["kube-controller-manager"];
    assert.deepEqual([manager.podCIDRs, manager.serviceCIDRs], [["10.244.0.0/16"], [
      "10.96.0.0/12",
    ]]);
    assert.equal((await list("bootstrapmanifestsconfig", READER)).manifests.cniName, "flannel");
    assert.deepEqual(Object.keys((await list("kubeletspec", READER)).kubelet), [
      "image",
      "expectedNodename",
    ]);
    assert.equal((await list("kubeletspec")).kubelet.config.port, 10_250);
    const audited = ["kubeletspec", "cmdline", "mc"];
    assert.deepEqual(
      [...audited, "links", "x"].filter((one) => resources.hasSecrets(one)),
      audited,
    );
  },
);

Deno.test("Talos1Resources shows the addresses and the place in a cloud", linux, async () => {
  const { state, list, resources } = await setUp();
  assert.deepEqual(await list("platformmetadata"), { platformmetadata: { platform: "metal" } });
  const externalNames = ["192.0.2.9", "node.example"];
  resources.node.daemonInputs.facts.set({ network: {}, externalNames, instance: { zone: "a" } });
  await put(state, NodeAddress, "current", { addresses: ["10.5.0.2/24", "10.244.0.1/24"] });
  assert.equal((await list("platformmetadata")).platformmetadata.zone, "a");
  assert.equal((await list("addresses"))["external/192.0.2.9/32"].flags, "permanent");
  const all = await list("nodeaddresses");
  assert.deepEqual(all["routed-no-k8s"].addresses, ["10.5.0.2/24"]);
  assert.deepEqual(all["current-no-k8s"].addresses, ["10.5.0.2/24", "192.0.2.9/32"]);
});

Deno.test("Talos1Resources shows the file for the next boot as persistent", async () => {
  const { state, list } = await setUp();
  assert.deepEqual(await list("mc"), { persistent: parse(text), v1alpha1: parse(text) });
  await put(state, PendingConfig, "on-reboot", { text: "staged" });
  assert.deepEqual(await list("mc"), { persistent: "staged", v1alpha1: parse(text) });
});

Deno.test("resourceService() keeps its own types, and adds those of Talos 1.x", async () => {
  const { state, old, resources } = await setUp();
  const get = async (type: string, id: string) =>
    (await old.get({ type, id }, READER)).messages[0]!.resource!.metadata!;
  await put(state, StaticPodStatus, "a", {});
  assert.equal((await get("podstatus", "a")).namespace, "controlplane");
  assert.equal((await get("systeminformation", "systeminformation")).namespace, "hardware");
  const all = (await Array.fromAsync(old.list({ type: "rd" }))).slice(1);
  assert.ok(all.some(({ resource }) => resource?.metadata?.id === "securitystates.talos.dev"));
  assert.ok(all.every(({ resource }) => resource?.metadata?.version === "1"));
  await assertRpcError(get("cmdline", "cmdline"), Code.PermissionDenied, /os:admin/);
  await assertRpcError(get("nothing", "a"), Code.NotFound, /not registered/);
  assert.deepEqual(resources.catalog.ambiguous(), ["sps"]);
});

Deno.test("Talos1Resources hides the UUID while it is the key of a volume", linux, async () => {
  await using directory = await tempDir();
  const { state, list } = await setUp(directory.path);
  await addHardware({ root: directory.path, state });
  const uuid = async () => (await list("systeminformation", READER)).systeminformation.uuid;
  assert.ok(await uuid());
  const systemDiskEncryption = { state: { provider: "luks2", keys: [{ nodeID: {}, slot: 0 }] } };
  const machine = { ...config.machine, systemDiskEncryption };
  await put(state, MachineConfig, "v1alpha1", { text, config: { ...config, machine } });
  assert.equal(await uuid(), undefined);
});

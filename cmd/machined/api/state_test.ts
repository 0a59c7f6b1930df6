import assert from "node:assert/strict";
import { Code, createClient, createRouterTransport } from "@connectrpc/connect";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import { KubernetesControlPlaneConfig, Nodename } from "$lib/resources/mod.ts";
import { EventType, State } from "$proto/cosi/state_pb.ts";
import { ComputedKinds, type Source } from "./computed.ts";
import { stateService } from "./state.ts";
import { testResources } from "./talos1/testing.ts";
import { assertRpcError } from "./testing.ts";

const READER = { headers: { "talos-role": "os:reader" } };

function setUp(...sources: Source[]) {
  const state = new MemoryState();
  const resources = testResources({ state, computed: new ComputedKinds(state, sources) });
  const handlers = stateService(resources);
  const { catalog } = resources;
  const transport = createRouterTransport(({ service }) => void service(State, handlers));
  return { state, catalog, client: createClient(State, transport) };
}

Deno.test("stateService() refuses every sensitive kind to readers, by any name", async () => {
  const { catalog, client } = setUp();
  const types = catalog.definitions.filter(({ sensitive }) => sensitive).map(({ type }) => type);
  for (const type of [...types, "mc"]) {
    for (
      const call of [
        () => client.get({ type, id: "v1alpha1" }, READER),
        () => Array.fromAsync(client.list({ type }, READER)),
        () => Array.fromAsync(client.watch({ type }, READER)),
      ]
    ) await assertRpcError(call(), Code.PermissionDenied, /requires os:admin/);
  }
});

Deno.test("stateService() shows readers a component with its version, and without secrets", async () => {
  const { state, client } = setUp();
  const spec = { image: "a", extraArgs: { token: "secret" }, extraVolumes: [] };
  await put(state, KubernetesControlPlaneConfig, "kube-scheduler", spec);
  await put(state, KubernetesControlPlaneConfig, "kube-scheduler", { ...spec, image: "b" });
  await put(state, KubernetesControlPlaneConfig, "extra-manifests", { extraManifests: [] });
  const request = { namespace: "controlplane", type: "SchedulerConfigs.kubernetes.talos.dev" };
  const [one, ...others] = await Array.fromAsync(client.list(request, READER));
  const { metadata, spec: shown } = one!.resource!;
  const yaml = "enabled: true\nimage: b\nextraVolumes: []\n";
  assert.deepEqual([metadata?.version, shown?.yamlSpec, others], ["2", yaml, []]);
  assert.equal(shown!.protoSpec.toHex(), "0801120162");
  await assertRpcError(client.get({ ...request, id: "extra-manifests" }), Code.NotFound, /exist/);
});

Deno.test("stateService() refuses queries instead of ignoring them", async () => {
  const request = { type: "svc", options: { idQuery: Uint8Array.of(10, 1, 97) } };
  const listing = Array.fromAsync(setUp().client.list(request));
  await assertRpcError(listing, Code.Unimplemented, /queries/);
});

Deno.test("stateService() reports the changes of a computed kind during a watch", async () => {
  const names = ["a", "b"];
  const specs = () => ({ [names[0]!]: { nodename: "" } });
  const { client } = setUp({ kind: Nodename, periodMs: 5, specs });
  const seen: string[] = [];
  const over = new AbortController();
  const request = { type: Nodename.type, options: { bootstrapContents: true } };
  for await (const { event: [one] } of client.watch(request, { signal: over.signal })) {
    seen.push(one ? `${EventType[one.eventType]} ${one.resource?.metadata?.id ?? ""}` : "");
    if (one?.eventType === EventType.BOOTSTRAPPED) names.shift();
    if (one?.eventType === EventType.DESTROYED) break;
  }
  over.abort();
  assert.deepEqual(seen, ["", "CREATED a", "BOOTSTRAPPED ", "CREATED b", "DESTROYED a"]);
});

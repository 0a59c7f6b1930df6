import assert from "node:assert/strict";
import { Code, ConnectError, createClient, createRouterTransport } from "@connectrpc/connect";
import { aborted } from "$lib/clock/mod.ts";
import { HealthyCluster } from "$lib/health/testing.ts";
import { LOCAL_ORIGIN, originHeaders } from "$lib/access/mod.ts";
import type { KubeClient, ResourceType } from "$lib/kube/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import {
  MachineService,
  SequenceEvent_Action,
  SequenceEventSchema,
} from "$proto/machine/machine_pb.ts";
import { create, toBinary } from "@bufbuild/protobuf";
import type { Machine } from "../machine.ts";
import { clusterDeps, clusterService, machineReader } from "./cluster.ts";
import { assertRpcError, serve } from "./testing.ts";

/** Returns the lines that HealthCheck prints about this cluster. */
async function check(
  cluster: HealthyCluster,
  nodes: string[] = [],
  waitMs = 60_000,
  forceEndpoint = "https://k:6443",
  headers: Record<string, string> = {},
) {
  const asked: (string | undefined)[] = [];
  const kube = {
    list: async ({ plural }: ResourceType, { labelSelector = "" } = {}) => ({
      items: plural === "nodes"
        ? await cluster.kube.nodes()
        : await cluster.kube.pods(labelSelector),
    }),
    [Symbol.dispose]() {},
  } as unknown as KubeClient;
  const handlers = clusterService({
    kube(endpoint) {
      asked.push(endpoint);
      return Promise.resolve(kube);
    },
    machines: () => ({ ...cluster.machine, [Symbol.dispose]() {} }),
    addons: cluster.addons,
  });
  const client = createClient(
    ClusterService,
    createRouterTransport(({ service }) => void service(ClusterService, handlers)),
  );
  const lines: string[] = [];
  const request = {
    waitTimeout: { seconds: BigInt(Math.floor(waitMs / 1000)), nanos: (waitMs % 1000) * 1e6 },
    clusterInfo: { controlPlaneNodes: nodes, forceEndpoint },
  };
  const outcome = (async () => {
    for await (const { message } of client.healthCheck(request, { headers })) lines.push(message);
  })();
  const error = await outcome.then(() => undefined, (error) => error);
  return { lines, error, asked };
}

Deno.test("clusterService() finds the nodes in Kubernetes and reports each check", async () => {
  const { lines, error, asked } = await check(new HealthyCluster());
  assert.equal(error, undefined);
  assert.equal(lines[0], "waiting for control plane nodes to register: ...");
  assert.ok(lines.includes("waiting for etcd to be healthy: OK"));
  assert.equal(lines.at(-1), "waiting for all k8s nodes to report schedulable: OK");
  assert.deepEqual(asked, ["https://k:6443"]);
});

Deno.test("clusterService() lets only administrators choose the Kubernetes endpoint", async () => {
  const reader = originHeaders({ roles: ["os:reader"], address: "10.0.0.9", fingerprint: "" });
  const { error, asked } = await check(new HealthyCluster(), [], 60_000, "https://k:1", reader);
  assert.ok(error instanceof ConnectError && error.code === Code.PermissionDenied);
  assert.deepEqual(asked, []);
  const allowed = await check(new HealthyCluster(), [], 60_000, "", reader);
  assert.equal(allowed.error, undefined);
});

Deno.test("clusterService() fails with the reason when a given node does not become healthy in time", async () => {
  const cluster = new HealthyCluster();
  cluster.services = [{ id: "etcd", state: "Preparing", healthy: undefined, message: "" }];
  const { error, lines } = await check(cluster, ["10.0.0.1"], 1_000);
  assert.ok(error instanceof ConnectError && error.code === Code.Unavailable);
  assert.match(error.rawMessage, /while waiting for etcd to be healthy: .*"etcd" is Preparing/);
  assert.equal(lines[0], "waiting for etcd to be healthy: ...");
});

Deno.test("clusterService() refuses a Kubernetes endpoint that is not an https URL", async () => {
  for (const endpoint of ["file:///system/state/config.yaml#", "http://10.0.0.1", "data:,"]) {
    const { error, asked } = await check(new HealthyCluster(), [], 1_000, endpoint);
    assert.ok(error instanceof ConnectError && error.code === Code.InvalidArgument);
    assert.deepEqual(asked, []);
  }
});

/** The machine service of a node, which records how it was called. */
function transportOf(calls: string[], name: string, error = "") {
  return createRouterTransport(({ service }) => {
    service(MachineService, {
      version(_request, { requestHeader }) {
        calls.push(`${name} ${requestHeader.get("nodes")} ${requestHeader.get("talos-role")}`);
        return { messages: [error ? { metadata: { error } } : {}] };
      },
      serviceList: () => ({ messages: [{ services: [{ id: "etcd", state: "Running" }] }] }),
      async *events(_request, { signal }) {
        const value = toBinary(
          SequenceEventSchema,
          create(SequenceEventSchema, {
            sequence: "boot",
            action: SequenceEvent_Action.STOP,
          }),
        );
        yield { data: { typeUrl: "talos/runtime/machine.SequenceEvent", value } };
        await aborted(signal);
      },
    });
  });
}

Deno.test("machineReader() calls other nodes through apid, with the roles of its client", async () => {
  const calls: string[] = [];
  const paths = {
    local: transportOf(calls, "local"),
    apid: transportOf(calls, "apid"),
    isLocal: (node: string) => node === "10.0.0.1",
    origin: { roles: ["os:reader" as const], address: "10.0.0.9", fingerprint: "" },
  };
  const reader = machineReader(paths, new AbortController().signal);
  await reader.ready("10.0.0.1");
  await reader.ready("10.0.0.2");
  assert.deepEqual(calls, ["local null null", "apid 10.0.0.2 os:reader"]);
  const [etcd] = await reader.services("10.0.0.2");
  assert.deepEqual([etcd?.id, etcd?.state, etcd?.healthy], ["etcd", "Running", undefined]);
  assert.equal(await reader.booted("10.0.0.1"), true);
});

Deno.test("machineReader() throws when apid reports that a node failed", async () => {
  const paths = {
    local: transportOf([], "local"),
    apid: transportOf([], "apid", "connection refused"),
    isLocal: () => false,
  };
  const reader = machineReader(paths, new AbortController().signal);
  await assert.rejects(reader.ready("10.0.0.2"), /connection refused/);
});

Deno.test("clusterDeps() refuses large responses of other nodes", async () => {
  const services = Array.from({ length: 300_000 }, () => ({}));
  await using apid = await serve({ serviceList: () => ({ messages: [{ services }] }) });
  const host = () => ({ hostname: "node-1", addresses: [] });
  const sockets = { machined: "/nosuch", apid: apid.socket };
  const { machines } = clusterDeps({} as Machine, host, sockets);
  using machine = machines(new AbortController().signal, LOCAL_ORIGIN);
  await assertRpcError(machine.services("10.0.0.2"), Code.ResourceExhausted, /limit/);
});

import { Code } from "@connectrpc/connect";
import assert from "node:assert/strict";
import { LogStore } from "$lib/service/mod.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import type { ContainerEntry, ContainersDeps } from "../containers/inventory.ts";
import { containersApi } from "./containers.ts";
import { logsApi } from "./logs.ts";
import { assertRpcError, clientOf, collect } from "./testing.ts";

const POD = "kube-system/coredns-1";

function setUp(logPath?: string) {
  const ended: string[] = [];
  const entry = (namespace: string, id: string, pid: number): ContainerEntry => ({
    namespace,
    id,
    podId: id.replace(/:.*/, ""),
    name: id.replace(/.*[/:]/, ""),
    image: "image",
    pid,
    status: pid === 0 ? "STOPPED" : "RUNNING",
    terminate: () => Promise.resolve(void ended.push(id)),
    ...(logPath === undefined ? {} : { logPath: () => Promise.resolve(logPath) }),
  });
  const deps: ContainersDeps = {
    inventory: {
      system: () => Promise.resolve([entry("system", "etcd", 10), entry("system", "old", 0)]),
      "k8s.io": () =>
        Promise.resolve([entry("k8s.io", POD, 20), entry("k8s.io", `${POD}:coredns`, 21)]),
    },
    usage: (pid) => Promise.resolve(pid === 20 ? undefined : { memoryBytes: 5n, cpuNs: 7n }),
  };
  const handlers = {
    ...containersApi(deps),
    ...logsApi({ ...deps, logs: new LogStore(), isService: () => false }),
  };
  return { ended, client: clientOf(handlers) };
}

const PODS = { namespace: "k8s.io", driver: ContainerDriver.CRI };
const SYSTEM = { namespace: "system", driver: ContainerDriver.CONTAINERD };

Deno.test("containersApi() lists the containers of a namespace", async () => {
  const { client } = setUp();
  const [own] = (await client.containers(SYSTEM)).messages;
  assert.deepEqual(own?.containers.map(({ id, pid }) => [id, pid]), [["etcd", 10], ["old", 0]]);
  const [pods] = (await client.containers(PODS)).messages;
  assert.deepEqual(
    pods?.containers.map(({ id, podId, name }) => [id, podId, name]),
    [[POD, POD, "coredns-1"], [`${POD}:coredns`, POD, "coredns"]],
  );
});

Deno.test("containersApi() refuses an unknown namespace and lists the known ones", async () => {
  const { client } = setUp();
  const other = { namespace: "moby", driver: ContainerDriver.CONTAINERD };
  await assertRpcError(
    client.containers(other),
    Code.InvalidArgument,
    /"moby" does not exist; available: system, k8s\.io/,
  );
  const mixed = { ...SYSTEM, driver: ContainerDriver.CRI };
  await assertRpcError(client.stats(mixed), Code.InvalidArgument, /Cannot use the CRI driver/);
});

Deno.test("containersApi() reports the usage of running containers and omits stopped ones", async () => {
  const { client } = setUp();
  const [own] = (await client.stats(SYSTEM)).messages;
  assert.deepEqual(own?.stats.map(({ id, memoryUsage, cpuUsage }) => [id, memoryUsage, cpuUsage]), [
    ["etcd", 5n, 7n],
  ]);
  const [pods] = (await client.stats(PODS)).messages;
  assert.deepEqual(pods?.stats.map(({ id }) => id), [`${POD}:coredns`]);
});

Deno.test("containersApi() kills only the given container", async () => {
  const { client, ended } = setUp();
  await client.restart({ ...PODS, id: `${POD}:coredns` });
  assert.deepEqual(ended, [`${POD}:coredns`]);
  await assertRpcError(
    client.restart({ ...SYSTEM, id: "nobody" }),
    Code.NotFound,
    /container "nobody" was not found/,
  );
});

Deno.test("logsApi() streams the log file of a pod's container", async () => {
  const path = await Deno.makeTempFile();
  await Deno.writeTextFile(
    path,
    "2026-01-01T00:00:00Z stdout F one\n2026-01-01T00:00:01Z stdout F two\n",
  );
  const { client } = setUp(path);
  const request = { ...PODS, id: `${POD}:coredns`, tailLines: 1 };
  assert.equal((await collect(client.logs(request))).text, "2026-01-01T00:00:01Z stdout F two\n");
  await Deno.remove(path);
});

Deno.test("logsApi() returns NotFound for a container without a log", async () => {
  const { client } = setUp();
  await assertRpcError(
    collect(client.logs({ ...PODS, id: POD, tailLines: -1 })),
    Code.NotFound,
    /has no log/,
  );
});

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:https";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import type { EtcdClient } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { createCa, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { ETCD_SECRETS, EtcdSecrets, ROOT_ETCD, ROOT_K8S, RootSecrets } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { LogStore } from "$lib/service/mod.ts";
import { putControlPlane, testSecrets } from "../testing.ts";
import { countPreceding, EtcdAccess, findOthers } from "./access.ts";
import { ETCD_CLIENT_PORT } from "./data.ts";
import { etcdService, type EtcdServiceDeps } from "./service.ts";

const testWithEtcd = testsWith("etcd");

testWithEtcd(
  "EtcdAccess.findRunning() finds only other members of a cluster with a majority",
  async () => {
    const address = `127.${1 + Math.floor(Math.random() * 254)}.${
      Math.floor(Math.random() * 256)
    }.1`;
    const now = new Date();
    const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now });
    const names = sans(["127.0.0.1", address]);
    const leaf = await issueServerLeaf({ ca, sans: names, now, lifetimeMs: 3_600_000 });
    await using cluster = await TestEtcd.make({ ca, leaf });
    const member = await cluster.start({ name: "a", address, clientPort: ETCD_CLIENT_PORT });
    await cluster.healthy(member);
    await using world = new ControllerHarness([]);
    await putControlPlane(world);
    await world.put(RootSecrets, ROOT_ETCD, { etcdCA: ca });
    await world.put(EtcdSecrets, ETCD_SECRETS, { etcdPeer: leaf });
    const find = (own: readonly string[], timeoutMs: number) =>
      new EtcdAccess({ state: world.state, addresses: () => own })
        .findRunning(["localhost", address], AbortSignal.timeout(timeoutMs));
    assert.equal(await find([], 30_000), member.clientUrl);
    assert.equal(await find([address], 30_000), undefined);
    const other = await cluster.join("b", [member]);
    await other.stop();
    assert.equal(await find([], 2_000), undefined);
  },
);

Deno.test("EtcdAccess.findRunning() finds a member without a majority, or at a virtual IP, only on request", async () => {
  const now = new Date();
  const ca = await createCa({ kind: "ecdsa-p256", subject: { organization: ["etcd"] }, now });
  const leaf = await issueServerLeaf({
    ca,
    sans: sans(["127.73.0.1"]),
    now,
    lifetimeMs: 3_600_000,
  });
  const server = createServer({ cert: leaf.crt, key: leaf.key }, ({ url }, response) => {
    response.statusCode = url?.endsWith("/maintenance/status") ? 200 : 503;
    response.end('{"header": {"member_id": "1"}, "code": 14, "message": "etcdserver: no leader"}');
  });
  await once(server.listen(ETCD_CLIENT_PORT, "127.73.0.1"), "listening");
  const holder = createServer({ cert: leaf.crt, key: leaf.key });
  await once(holder.listen(ETCD_CLIENT_PORT, "127.73.0.2"), "listening");
  try {
    await using world = new ControllerHarness([]);
    await putControlPlane(world);
    await world.put(RootSecrets, ROOT_ETCD, { etcdCA: ca });
    await world.put(EtcdSecrets, ETCD_SECRETS, { etcdPeer: leaf });
    const access = new EtcdAccess({ state: world.state, addresses: () => [] });
    const find = (needsMajority: boolean, host = "127.73.0.1") =>
      access.findRunning([host], AbortSignal.timeout(60_000), { needsMajority });
    assert.equal(await find(true), undefined);
    assert.equal(await find(false), "https://127.73.0.1:2379");
    assert.equal(await find(false, "127.73.0.2"), "https://127.73.0.2:2379");
    assert.equal(await find(false, "127.73.0.3"), undefined);
  } finally {
    holder.close();
    server.closeAllConnections();
    server.close();
  }
});

Deno.test("EtcdAccess.endpointAnswers() counts an API server that fails, or has another CA", async () => {
  const { root } = await testSecrets();
  const now = new Date();
  await using world = new ControllerHarness([]);
  await putControlPlane(world);
  const access = new EtcdAccess({ state: world.state, addresses: () => [] });
  const answers = () => access.endpointAnswers(new AbortController().signal);
  for (const ca of [root.ca, await createCa({ kind: "ecdsa-p256", subject: {}, now })]) {
    const leaf = await issueServerLeaf({ ca, sans: sans(["127.0.0.1"]), now, lifetimeMs: 600_000 });
    const server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, cert: leaf.crt, key: tlsKey(leaf.key), onListen() {} },
      () => new Response("[-]etcd failed", { status: 500 }),
    );
    const endpoint = `https://127.0.0.1:${server.addr.port}`;
    await world.put(RootSecrets, ROOT_K8S, { ...root, endpoint });
    assert.equal(await answers().finally(() => server.shutdown()), true);
    assert.equal(await answers(), false);
  }
});

Deno.test("findOthers() finds a known member if the endpoint is this machine, whose API server waits for etcd", async () => {
  const url = "https://10.5.0.3:2379";
  const access = {
    others: () => Promise.reject(new UnreachableError("Cannot reach https://10.5.0.2:6443")),
    findRunning: async (hosts: readonly string[]) => hosts.includes("10.5.0.3") ? url : undefined,
  };
  const { signal } = new AbortController();
  assert.deepEqual(await findOthers(access, ["10.5.0.2", "10.5.0.3"], signal), [url]);
  await assert.rejects(findOthers(access, ["10.5.0.2"], signal), /Cannot reach/);
  assert.deepEqual(await findOthers({ ...access, others: async () => [url] }, [], signal), [url]);
});

Deno.test("countPreceding() counts the control planes that precede this machine in the list of hosts", async () => {
  const hosts = ["127.0.0.1", "10.5.0.9", "10.5.0.2", "10.5.0.3", "10.5.0.2"];
  // 10.5.0.9 is a load balancer: it forwards the machine API to a control plane, and does not
  // count.
  const dial = async ({ host, port }: { host: string; port: number }) =>
    assert.ok(host !== "10.5.0.9" || port === APID_PORT);
  const count = (own: string) => countPreceding(hosts, [own], dial);
  assert.deepEqual(
    await Promise.all(["10.5.0.2", "10.5.0.3", "10.5.0.4"].map(count)),
    [0, 1, 2],
  );
});

Deno.test("etcdService() finds the cluster at a host of the configuration if this machine is the endpoint", async () => {
  const calls: string[] = [];
  const clientAt = (place: string) => ({
    async call(method: string) {
      calls.push(`${place} ${method}`);
      return { header: { member_id: "1", revision: "1" }, isLearner: true, members: [] };
    },
    [Symbol.dispose]() {},
  } as unknown as EtcdClient);
  const access = {
    local: async () => clientAt("local"),
    at: async ([url]: readonly string[]) => clientAt(url!),
    others: () => Promise.reject(new UnreachableError("Cannot reach https://10.5.0.2:6443")),
    findRunning: async ([host]: readonly string[]) => host && `https://${host}:2379`,
  };
  const machine = {
    config: { running: {} },
    containers: {},
    logs: new LogStore(),
    etcd: {
      access,
      data: { path: "/missing", leavingMember: async () => undefined },
      controlPlaneNames: { candidates: async () => ["10.5.0.3"], read: async () => [] },
    },
  } as unknown as EtcdServiceDeps["machine"];
  const hostNames = () => ({ hostname: "a", addresses: [] });
  await etcdService({ machine, hostNames }).health?.check(new AbortController().signal);
  assert.ok(calls.includes("https://10.5.0.3:2379 cluster/member/promote"), calls.join());
});

// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import * as net from "node:net";
import * as tls from "node:tls";
import { Code } from "@connectrpc/connect";
import { METHOD_ROLES } from "$lib/access/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { selfSignedServer } from "$lib/pki/mod.ts";
import { frameOf, type GrpcServer, type Identity, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient, TestPki } from "$lib/grpc/testing.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { StorageService } from "$proto/storage/storage_pb.ts";
import { type Apid, startApid, startMaintenance } from "./server.ts";
import { ApiListener } from "./main.ts";
import { backendsAt } from "./testing.ts";

const EMPTY = frameOf(new Uint8Array(0));

async function selfSigned(): Promise<Identity> {
  const { crt, key } = await selfSignedServer({
    subject: { commonName: "maintenance" },
    now: new Date(),
    lifetimeMs: 3_600_000,
  });
  return { ca: crt, cert: crt, key };
}

/** Starts the services behind apid. `apply` handles ApplyConfiguration. */
function startBackend(socket: string, apply = () => Promise.resolve()): Promise<GrpcServer> {
  return serveUnix(socket, (router) => {
    router.service(MachineService, {
      applyConfiguration: () => apply().then(() => ({ messages: [{}] })),
      generateConfiguration: () => ({}),
      version: () => ({ messages: [{ version: { tag: "leaked" } }] }),
    });
    router.service(InspectService, { problems: () => ({}) });
    router.service(NetworkService, { interfaces: () => ({}) });
    router.service(StorageService, { disks: () => ({}) });
  });
}

/** Starts the API of maintenance mode with services behind it. */
async function maintenanceApi(
  folder: string,
): Promise<AsyncDisposable & { readonly port: number }> {
  const socket = `${folder}/backend.sock`;
  const backend = await startBackend(socket);
  const api = await startMaintenance({
    host: "127.0.0.1",
    port: 0,
    backends: backendsAt(socket),
    identity: await selfSigned(),
    log: () => {},
  });
  return {
    port: api.port,
    async [Symbol.asyncDispose]() {
      await api.close();
      await backend.close();
    },
  };
}

Deno.test("startMaintenance() passes on only the methods of maintenance mode", async () => {
  await using folder = await tempDir();
  await using api = await maintenanceApi(folder.path);
  await using raw = await RawClient.connect({ host: "127.0.0.1", port: api.port, identity: {} });
  const open: string[] = [];
  for (const path of Object.keys(METHOD_ROLES)) {
    const { status, messages } = await raw.call(path, EMPTY, { nodes: "127.0.0.9" });
    if (!status?.message.includes("this node is in maintenance mode")) {
      open.push(path);
      continue;
    }
    assert.equal(status?.code, Code.Unimplemented, path);
    assert.deepEqual(messages, []);
  }
  const apply = "/machine.MachineService/ApplyConfiguration";
  const oversized = await raw.call(apply, frameOf(new Uint8Array(5 << 20)));
  assert.equal(oversized.status?.code, Code.ResourceExhausted);
  assert.deepEqual(open, [
    ...["Get", "List", "Watch"].map((name) => `/cosi.resource.State/${name}`),
    "/inspect.InspectService/Problems",
    "/machine.MachineService/ApplyConfiguration",
    "/machine.MachineService/GenerateConfiguration",
    "/machine.MachineService/Version",
    "/network.NetworkService/Interfaces",
    ...["Get", "List", "Watch"].map((name) => `/resource.ResourceService/${name}`),
    "/storage.StorageService/Disks",
  ]);
});

for (const addresses of [1, 20]) {
  Deno.test(`startMaintenance() serves a client while 20 calls from ${addresses} address(es) never finish`, async () => {
    await using folder = await tempDir();
    await using api = await maintenanceApi(folder.path);
    const apply = "/machine.MachineService/ApplyConfiguration";
    const sockets = Array.from({ length: 20 }, (_, index) => {
      const localAddress = `127.0.1.${1 + index % addresses}`;
      const tcp = net.connect({ host: "127.0.0.1", port: api.port, localAddress });
      const socket = tls.connect({ socket: tcp, rejectUnauthorized: false, ALPNProtocols: ["h2"] });
      socket.on("error", () => {});
      return socket;
    });
    for (const socket of sockets) {
      const session = http2.connect("http://localhost", { createConnection: () => socket });
      session.on("error", () => {});
      const headers = { ":method": "POST", ":path": apply, "content-type": "application/grpc" };
      const stream = session.request(headers);
      stream.on("error", () => {});
      stream.write(Uint8Array.of(0, 0, 0, 0, 99));
    }
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    {
      const to = { host: "127.0.0.1", port: api.port, identity: {} };
      await using raw = await RawClient.connect(to);
      assert.equal((await raw.call(apply, EMPTY)).status?.code, 0);
    }
    for (const socket of sockets) socket.destroy();
  });
}

Deno.test("ApiListener switches from maintenance mode to the node's API after the response was sent", async () => {
  await using folder = await tempDir();
  const backendSocket = `${folder.path}/backend.sock`;
  const applied = Promise.withResolvers<void>();
  const received = Promise.withResolvers<void>();
  const backend = await startBackend(backendSocket, () => {
    received.resolve();
    return applied.promise;
  });
  const common = { host: "127.0.0.1", port: 0, backends: backendsAt(backendSocket), log: () => {} };
  const listener = new ApiListener({
    maintenance: (identity) => startMaintenance({ ...common, identity }),
    node: (identity): Promise<Apid> =>
      startApid({
        ...common,
        identity,
        socket: `${folder.path}/apid.sock`,
        nodePort: () => 0,
      }),
  });
  assert.equal(
    await listener.set({ mode: "maintenance", identity: await selfSigned() }),
    "opened",
  );
  const port = listener.port ?? 0;
  await using raw = await RawClient.connect({ host: "127.0.0.1", port, identity: {} });
  const answer = raw.call("/machine.MachineService/ApplyConfiguration", EMPTY);
  const pki = await TestPki.create();
  await received.promise;
  const switched = listener.set({ mode: "node", identity: await pki.server() });
  setTimeout(() => applied.resolve(), 200);
  assert.equal((await answer).status?.code, 0);
  assert.equal(await switched, "opened");
  const now = { host: "127.0.0.1", port: listener.port ?? 0 };
  await assert.rejects(dialWithoutCertificate(now), /alert|closed|reset/i);
  await using known = await RawClient.connect({ ...now, identity: await pki.client() });
  assert.equal((await known.call("/machine.MachineService/Version", EMPTY)).status?.code, 0);
  assert.equal(await listener.set({ mode: "closed" }), "closed");
  assert.equal(listener.port, undefined);
  assert.equal(await accepts(now), false);
  await backend.close();
});

/**
 * Connects without a certificate. In TLS 1.3 the rejection follows the handshake, so wait for it.
 */
function dialWithoutCertificate(to: { host: string; port: number }): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = tls.connect({ ...to, rejectUnauthorized: false, ALPNProtocols: ["h2"] });
    socket.on("error", reject);
    socket.on("close", () => reject(new Error("closed")));
    socket.on("data", () => resolve());
  });
}

async function accepts({ host, port }: { host: string; port: number }): Promise<boolean> {
  try {
    (await Deno.connect({ hostname: host, port })).close();
    return true;
  } catch {
    return false;
  }
}

Deno.test("startMaintenance() refuses a call whose header node names another machine", async () => {
  await using folder = await tempDir();
  await using api = await maintenanceApi(folder.path);
  await using raw = await RawClient.connect({ host: "127.0.0.1", port: api.port, identity: {} });
  const codeOf = async (node: string) => {
    const headers = { node, ":authority": "public.example:50001" };
    return (await raw.call("/machine.MachineService/ApplyConfiguration", EMPTY, headers)).status
      ?.code;
  };
  for (const node of ["", "public.example", "public.example:50001", "127.0.0.1"]) {
    assert.equal(await codeOf(node), 0, node);
  }
  for (const node of ["127.0.0.9", "public.example:50002", "a b"]) {
    assert.equal(await codeOf(node), Code.InvalidArgument, node);
  }
});

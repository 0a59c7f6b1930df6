// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as net from "node:net";
import { createSecureServer, type ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { CONTROL_PLANE_ORGANIZATIONS } from "$lib/grpc/mod.ts";
import { hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { clientOf, DEAD_NODE, TestNode, type TestPki, testPki } from "../testing/cluster.ts";
import { machine } from "../testing/machine.ts";
import { maintenanceClient } from "./client.ts";
import { RpcError } from "./errors.ts";

const { method } = MachineService;

function serving(
  pki: TestPki,
  service: Partial<ServiceImpl<typeof MachineService>>,
): Promise<TestNode> {
  return TestNode.start(pki, (router) => void router.service(MachineService, service));
}

/** A node that answers Hostname with `name`. */
function named(pki: TestPki, name: string): Promise<TestNode> {
  return serving(pki, { hostname: () => ({ messages: [{ hostname: name }] }) });
}

Deno.test("Client.unary() uses the endpoint as node name if no nodes are selected", async () => {
  const pki = await testPki();
  await using node = await serving(pki, machine);
  using client = clientOf(pki, [node.endpoint]);
  const [answer, ...rest] = await client.unary(method.memory, {});
  assert.deepEqual(rest, []);
  assert.equal(answer?.node, "127.0.0.1");
  assert.equal(answer?.named, false);
  assert.equal(answer?.message.meminfo?.memtotal, 7938n * 1024n);
});

Deno.test("Client.unary() returns the responses of the other nodes if one is down", async () => {
  const pki = await testPki();
  await using node = await serving(pki, machine);
  using client = clientOf(pki, [node.endpoint], { nodes: ["a", DEAD_NODE, "b"] });
  const answers = await client.unary(method.memory, {});
  assert.deepEqual(answers.map((answer) => answer.node), ["a", "b"]);
  assert.deepEqual(client.failures.map((failure) => failure.node), [DEAD_NODE]);
});

Deno.test("Client sends a separate metadata entry for each node", async () => {
  const pki = await testPki();
  const leaf = await issueServerLeaf({
    ca: pki.ca,
    subject: { organization: CONTROL_PLANE_ORGANIZATIONS },
    sans: sans(["127.0.0.1"]),
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
  let raw: readonly string[] = [];
  // A plain HTTP/2 server, because only the raw headers show that a header was repeated.
  const server = createSecureServer({ cert: leaf.crt, key: tlsKey(leaf.key) });
  server.on("sessionError", () => {});
  server.on("stream", (stream: ServerHttp2Stream, ...rest: unknown[]) => {
    raw = rest[2] as string[];
    const trailers = { "grpc-status": "0" };
    stream.respond({ ":status": 200, "content-type": "application/grpc", ...trailers }, {
      endStream: true,
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  using client = clientOf(pki, [`127.0.0.1:${port}`], { nodes: ["a", "b"] });
  await client.unary(method.version, {}).catch(() => {});
  const nodes = raw.flatMap((name, index) => name === "nodes" ? [raw[index + 1]] : []);
  assert.deepEqual(nodes, ["a", "b"]);
  client[Symbol.dispose]();
  await new Promise<void>((resolve) => server.close(() => resolve()));
});

Deno.test("Client without nodes calls the first endpoint that accepts a connection", async () => {
  const pki = await testPki();
  await using first = await named(pki, "first");
  await using second = await named(pki, "second");
  const dead = await closedPort();
  using client = clientOf(pki, [dead, first.endpoint, second.endpoint]);
  for (let call = 0; call < 4; call++) {
    const [answer] = await client.unary(method.hostname, {});
    assert.equal(answer?.message.hostname, "first");
  }
});

Deno.test("Client with nodes distributes calls over the endpoints, and uses the others when one stops", async () => {
  const pki = await testPki();
  await using first = await named(pki, "first");
  const second = await named(pki, "second");
  using client = clientOf(pki, [first.endpoint, second.endpoint], { nodes: ["x"] });
  const ask = async (): Promise<string | undefined> =>
    (await client.unary(method.hostname, {}))[0]?.message.hostname;
  const four = [await ask(), await ask(), await ask(), await ask()];
  assert.deepEqual(four.toSorted(), ["first", "first", "second", "second"]);
  await second[Symbol.asyncDispose]();
  // The next call may fail, because it can still use the closed session.
  await ask().catch(() => {});
  for (let call = 0; call < 4; call++) assert.equal(await ask(), "first");
});

Deno.test("Client with nodes does not wait for an endpoint that does not respond", async () => {
  const pki = await testPki();
  await using second = await named(pki, "second");
  using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const accepted = silent.accept();
  using client = clientOf(pki, [`127.0.0.1:${silent.addr.port}`, second.endpoint], {
    nodes: ["x"],
    dialMs: 600_000,
  });
  // One of two calls begins with the first endpoint.
  for (let call = 0; call < 2; call++) {
    assert.equal((await client.unary(method.hostname, {}))[0]?.message.hostname, "second");
  }
  (await accepted).close();
  await client.balancer.connection();
});

Deno.test("Client dials an endpoint that is down only once for several calls", async () => {
  const pki = await testPki();
  await using second = await named(pki, "second");
  let dials = 0;
  const down = net.createServer((socket) => {
    dials++;
    socket.on("error", () => {});
    socket.destroy();
  }).listen(0, "127.0.0.1");
  await new Promise((resolve) => down.once("listening", resolve));
  const { port } = down.address() as AddressInfo;
  using client = clientOf(pki, [`127.0.0.1:${port}`, second.endpoint]);
  for (let call = 0; call < 3; call++) await client.unary(method.hostname, {});
  assert.equal(dials, 1);
  await new Promise((resolve) => down.close(resolve));
});

Deno.test("Client lists the error of every endpoint if none is reachable", async () => {
  const pki = await testPki();
  const first = await closedPort();
  const second = await closedPort();
  using client = clientOf(pki, [first, second]);
  await assert.rejects(client.unary(method.version, {}), {
    name: "DialError",
    message: "Cannot connect to any of 2 endpoints:\n" +
      `\t* Cannot reach ${first}: connection refused\n` +
      `\t* Cannot reach ${second}: connection refused`,
  });
});

Deno.test("Client times out if an endpoint accepts the connection but does not respond", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const endpoint = `127.0.0.1:${(listener.addr as Deno.NetAddr).port}`;
  using client = clientOf(await testPki(), [endpoint], { dialMs: 200 });
  await assert.rejects(client.unary(method.version, {}), {
    message: `Cannot reach ${endpoint}: no response within 200ms`,
  });
});

Deno.test("Client throws the gRPC status that a node returns", async () => {
  const pki = await testPki();
  await using node = await serving(pki, {
    version: () => {
      throw new ConnectError(
        "Cannot read version: 100% of it is gone – ö",
        Code.FailedPrecondition,
      );
    },
  });
  using client = clientOf(pki, [node.endpoint]);
  await assert.rejects(client.unary(method.version, {}), {
    name: "RpcError",
    message: "Cannot read version: 100% of it is gone – ö",
  });
  await assert.rejects(client.unary(method.memory, {}), { status: "Unimplemented" });
});

Deno.test("Client ends a call at its deadline", async () => {
  const pki = await testPki();
  await using node = await serving(pki, { version: () => new Promise(() => {}) });
  using client = clientOf(pki, [node.endpoint]);
  await assert.rejects(client.unary(method.version, {}, { timeoutMs: 150 }), (error: unknown) => {
    assert.ok(error instanceof RpcError);
    assert.equal(error.status, "DeadlineExceeded");
    assert.ok(error.message.includes(`from ${node.endpoint}`), error.message);
    return true;
  });
});

Deno.test("Client.stream() yields messages as they arrive, and ends when the caller aborts", async () => {
  const pki = await testPki();
  await using node = await serving(pki, {
    async *dmesg(_request, { signal }) {
      for (let line = 0; !signal.aborted; line++) {
        yield { bytes: new TextEncoder().encode(`line ${line}\n`) };
        await new Promise((resolve) => setTimeout(resolve, 5));
      }
    },
  });
  const abort = new AbortController();
  using client = clientOf(pki, [node.endpoint], { signal: abort.signal });
  let lines = 0;
  await assert.rejects(async () => {
    for await (const _ of client.stream(method.dmesg, { follow: true }, { follow: true })) {
      if (++lines === 5) abort.abort(new Error("interrupted"));
    }
  }, { status: "Canceled" });
  assert.equal(lines, 5);
});

Deno.test("Client.stream() transfers 12 MB without changes", async () => {
  const pki = await testPki();
  const chunks = Array.from({ length: 200 }, () => crypto.getRandomValues(new Uint8Array(60_000)));
  await using node = await serving(pki, {
    async *read() {
      for (const bytes of chunks) yield { bytes };
    },
  });
  using client = clientOf(pki, [node.endpoint]);
  const answers = await Array.fromAsync(client.stream(method.read, { path: "/x" }));
  const received = Buffer.concat(answers.map(({ message }) => message.bytes));
  assert.equal(received.length, 12_000_000);
  assert.ok(received.equals(Buffer.concat(chunks)), "the received bytes differ");
});

Deno.test("Client.stream() names the nodes that sent nothing before the deadline", async () => {
  const pki = await testPki();
  await using node = await serving(pki, {
    async *dmesg() {
      yield { metadata: { hostname: "a" }, bytes: new Uint8Array(1) };
      throw new ConnectError("too late", Code.DeadlineExceeded);
    },
  });
  using client = clientOf(pki, [node.endpoint], { nodes: ["a", "b"] });
  const answers = await Array.fromAsync(client.stream(method.dmesg, {}));
  assert.deepEqual(answers.map((answer) => answer.node), ["a"]);
  assert.deepEqual(client.failures, [{
    node: "b",
    reason: "too late",
    status: "DeadlineExceeded",
  }]);
});

Deno.test("Client reports why it does not trust the certificate of a node", async () => {
  const pki = await testPki();
  const other = await testPki();
  await using node = await serving(pki, machine);
  using withOtherCa = clientOf({ ca: other.ca, client: pki.client }, [node.endpoint]);
  await assert.rejects(withOtherCa.unary(method.version, {}), {
    message:
      `Cannot trust ${node.endpoint}: its certificate is not signed by this context's CA, or is ` +
      `not valid on this computer's current date (${new Date().toISOString().slice(0, 10)})`,
  });
  const localhost = node.endpoint.replace("127.0.0.1", "localhost");
  using misnamed = clientOf(pki, [localhost]);
  await assert.rejects(misnamed.unary(method.version, {}), {
    message: `Cannot trust ${localhost}: its certificate is not valid for "localhost"`,
  });
});

Deno.test("Client reports why a node rejects its certificate", async () => {
  const now = new Date();
  const pki = await testPki(new Date(now.getTime() - hoursMs(48)));
  const other = await testPki();
  await using node = await serving(pki, machine);
  for (
    const [client, want] of [
      [other.client, /: this context's client certificate is not signed by the cluster's CA$/],
      [
        pki.client,
        /: this context's client certificate expired at .*"talosctl gen talosconfig" if /,
      ],
      [
        { crt: "", key: "" },
        /: the node requires a client certificate, and this context has none$/,
      ],
    ] as const
  ) {
    using refused = clientOf({ ca: pki.ca, client }, [node.endpoint]);
    await assert.rejects(refused.unary(method.version, {}), (error: unknown) => {
      assert.ok(error instanceof RpcError);
      assert.match(error.message, /^Cannot authenticate to 127\.0\.0\.1:\d+: /);
      assert.match(error.message, want);
      return true;
    });
  }
});

Deno.test("Client reports that a node no longer accepts its certificate", async () => {
  const pki = await testPki();
  const next = await testPki();
  await using node = await serving(pki, machine);
  using client = clientOf(pki, [node.endpoint]);
  await client.unary(method.version, {});
  const names = sans(["127.0.0.1"]);
  const lifetimeMs = hoursMs(1);
  const leaf = await issueServerLeaf({ ca: pki.ca, sans: names, now: new Date(), lifetimeMs });
  node.server.renew({ ca: next.ca.crt, cert: leaf.crt, key: tlsKey(leaf.key) });
  // The next call opens a new connection.
  (await client.balancer.connection()).channel.retire();
  await assert.rejects(client.unary(method.version, {}), { status: "Unauthenticated" });
});

/** `host:port` where nothing listens. */
async function closedPort(): Promise<string> {
  const server = net.createServer().listen(0, "127.0.0.1");
  await new Promise((resolve) => server.once("listening", resolve));
  const { port } = server.address() as net.AddressInfo;
  await new Promise((resolve) => server.close(resolve));
  return `127.0.0.1:${port}`;
}

const INVALID: Record<string, (pki: TestPki) => { ca?: string; crt?: string; key?: string }> = {
  '"ca" field is not a valid certificate': ({ client }) => ({ ca: client.key }),
  '"crt" field is not a valid certificate': ({ client }) => ({ crt: client.key, key: client.crt }),
  '"key" field is not a valid private key': ({ client }) => ({ key: client.crt }),
  '"key" field does not match its "crt" field': ({ ca }) => ({ key: ca.key }),
};
for (const [fault, change] of Object.entries(INVALID)) {
  Deno.test(`Client reports that the context's ${fault}`, async () => {
    const pki = await testPki();
    await using node = await named(pki, "a");
    const { ca = pki.ca.crt, ...client } = change(pki);
    const context = { ca: { ...pki.ca, crt: ca }, client: { ...pki.client, ...client } };
    using broken = clientOf(context, [node.endpoint]);
    const message = `Cannot use this context: its ${fault}; merge a new talosconfig`;
    await assert.rejects(broken.unary(method.hostname, {}), { message });
  });
}

Deno.test("maintenanceClient() reports that a node is not in maintenance mode", async () => {
  const pki = await testPki();
  await using node = await named(pki, "a");
  const { signal } = new AbortController();
  using client = maintenanceClient([node.endpoint], [], { dialMs: 60_000, signal });
  const reason = "the node is not in maintenance mode; omit --insecure";
  const message = `Cannot authenticate to ${node.endpoint}: ${reason}`;
  await assert.rejects(client.unary(method.hostname, {}), { message });
});

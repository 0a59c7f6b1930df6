// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { createHash, X509Certificate } from "node:crypto";
import * as net from "node:net";
import {
  type CallOptions,
  type Client,
  Code,
  ConnectError,
  createClient,
} from "@connectrpc/connect";
import { create } from "@bufbuild/protobuf";
import { pauseProcess } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { MachineService, VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { serveStreams } from "./server.ts";
import { CallRegistry, DEADLINES } from "./request.ts";
import { dispatch, ServedMethods } from "./service.ts";
import { MESSAGE_LIMIT_BYTES } from "./frames.ts";
import { TestPki } from "./testing.ts";
import { type TlsOptions, tlsTransport, unixTransport } from "./call.ts";
import { dialTls } from "./channel.ts";

const pki = await TestPki.create();
const server = await pki.server();
const client = await pki.client();

function pinOf(cert: string): string {
  const spki = new X509Certificate(cert).publicKey.export({ type: "spki", format: "der" });
  return createHash("sha256").update(spki).digest("base64");
}

async function overTls(
  options: (port: number) => TlsOptions,
  test: (
    tag: (options?: CallOptions) => Promise<string | undefined>,
    machine: Client<typeof MachineService>,
    port: number,
  ) => Promise<void>,
): Promise<void> {
  const registry = new CallRegistry();
  const running = await serveStreams({
    listen: { host: "127.0.0.1", port: 0 },
    tls: { identity: server, clientFault: () => undefined },
    onStream: dispatch({
      methods: new ServedMethods((router) =>
        router.service(MachineService, {
          version() {
            const reply = create(VersionResponseSchema, { messages: [{ version: { tag: "v1" } }] });
            reply.$unknown = [{ no: 100, wireType: 0, data: Uint8Array.of(1) }];
            return reply;
          },
          async etcdRecover(requests) {
            for await (const _ of requests);
            return {};
          },
        })
      ),
      registry,
      deadlines: DEADLINES,
      messageBytes: MESSAGE_LIMIT_BYTES,
      onError: () => {},
    }),
  });
  try {
    const transport = tlsTransport(options(running.port));
    const machine = createClient(MachineService, transport);
    const tag = async (call?: CallOptions) =>
      (await machine.version({}, call)).messages[0]?.version?.tag;
    await test(tag, machine, running.port);
    transport.close();
  } finally {
    registry.close();
    await running.close();
  }
}

Deno.test("tlsTransport() calls a server whose certificate is signed by its CA", async () => {
  await overTls(
    (port) => ({ host: "127.0.0.1", port, ...client, timeoutMs: 60_000 }),
    async (tag) => assert.equal(await tag(), "v1"),
  );
});

Deno.test("tlsTransport() drops unknown fields of a response", async () => {
  await overTls(
    (port) => ({ host: "127.0.0.1", port, ...client, timeoutMs: 60_000 }),
    async (_, machine) => assert.equal((await machine.version({})).$unknown, undefined),
  );
});

Deno.test("tlsTransport() sends each message of an upload without waiting for a delayed TCP ACK", async () => {
  await overTls(
    (port) => ({ host: "127.0.0.1", port, ...client, timeoutMs: 60_000 }),
    async (_, machine) => {
      const medianOfUpload = async (): Promise<number> => {
        const pausesMs: number[] = [];
        await machine.etcdRecover((async function* () {
          for (let message = 0; message < 25; message++) {
            const began = performance.now();
            yield { bytes: new Uint8Array(70_001) };
            pausesMs.push(performance.now() - began);
          }
        })());
        return pausesMs.toSorted((a, b) => a - b)[12] ?? Infinity;
      };
      // Linux delays acknowledgements by 40 ms. A busy host may delay a whole upload.
      let median = Infinity;
      for (let i = 0; median >= 35 && i < 10; i++) median = await medianOfUpload();
      assert.ok(median < 35, `a message takes ${median} ms`);
    },
  );
});

Deno.test("tlsTransport() uses no deadline for a call with timeoutMs 0, as Connect documents", async () => {
  await overTls(
    (port) => ({ host: "127.0.0.1", port, ...client, timeoutMs: 60_000 }),
    async (tag) => assert.equal(await tag({ timeoutMs: 0 }), "v1"),
  );
});

Deno.test("tlsTransport() accepts only the pinned key if there is one", async () => {
  const { cert, key } = client;
  const options = (pin: string) => (port: number): TlsOptions => {
    return { host: "127.0.0.1", port, cert, key, pin, timeoutMs: 60_000 };
  };
  await overTls(options(pinOf(server.cert)), async (tag) => assert.equal(await tag(), "v1"));
  await overTls(options(pinOf(client.cert)), async (tag) => {
    await assert.rejects(
      tag(),
      (error) => error instanceof ConnectError && /fingerprint/.test(error.message),
    );
  });
});

Deno.test("tlsTransport() rejects a server whose certificate is signed by another CA", async () => {
  const other = await TestPki.create();
  await overTls(
    (port) => ({ host: "127.0.0.1", port, ...client, ca: other.ca.crt, timeoutMs: 60_000 }),
    async (tag) => {
      await assert.rejects(tag(), (error) => error instanceof ConnectError);
    },
  );
});

Deno.test("dialTls() leaves no uncaught error when a server refuses the client", async () => {
  const options = (port: number) => ({ host: "127.0.0.1", port, ...client });
  await overTls(options, async (_tag, _machine, port) => {
    const dial = dialTls({ host: "127.0.0.1", port, identity: () => ({ ca: pki.ca.crt }) });
    // The refusal arrives together with the end of the handshake only in some attempts.
    for (let i = 0; i < 40; i++) {
      const socket = await dial(60_000);
      await new Promise((resolve) => socket.on("close", resolve).resume());
    }
  });
});

Deno.test("dialTls() connects when this process pauses for longer than the timeout", async () => {
  const options = (port: number) => ({ host: "127.0.0.1", port, ...client });
  await overTls(options, async (_tag, _machine, port) => {
    const connecting = dialTls({ host: "127.0.0.1", port, identity: () => client })(1_000);
    pauseProcess(1_100);
    (await connecting).destroy();
  });
});

Deno.test("dialTls() times out when the server never starts the handshake", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const { port } = listener.addr;
  await assert.rejects(dialTls({ host: "127.0.0.1", port, identity: () => client })(200), {
    message: `could not connect to 127.0.0.1:${port} within 200ms`,
  });
});

Deno.test("unixTransport() ends a call without a response at its default deadline", async () => {
  const silent = net.createServer((socket) => void socket.on("error", () => {}).resume());
  await using folder = await tempDir();
  const path = `${folder.path}/silent.sock`;
  await new Promise<void>((resolve) => silent.listen(path, resolve));
  const transport = unixTransport(path, { timeoutMs: 100 });
  const machine = createClient(MachineService, transport);
  const began = performance.now();
  await assert.rejects(
    machine.version({}),
    (error) => error instanceof ConnectError && error.code === Code.DeadlineExceeded,
  );
  assert.ok(performance.now() - began < 60_000);
  transport.close();
  await new Promise<void>((resolve) => silent.close(() => resolve()));
});

Deno.test("unixTransport() reports Unavailable if no process listens", async () => {
  const machine = createClient(
    MachineService,
    unixTransport("/no/such.sock", { timeoutMs: 2_000 }),
  );
  await assert.rejects(
    machine.version({}),
    (error) => error instanceof ConnectError && error.code === Code.Unavailable,
  );
});

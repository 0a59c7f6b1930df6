// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import * as http2 from "node:http2";
import { Code } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf, type GrpcServer, serveUnix } from "$lib/grpc/mod.ts";
import { answerOf, http2Backend, RawClient, until } from "$lib/grpc/testing.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { backendOf } from "$lib/access/mod.ts";
import { startRouter } from "./router.ts";

const EMPTY = frameOf(new Uint8Array(0));
const VERSION = "/machine.MachineService/Version";

interface Fixture {
  readonly folder: string;
  readonly raw: RawClient;
  readonly router: GrpcServer;
}

async function withRouter(
  test: (fixture: Fixture) => Promise<void>,
  options: { messageBytes?: number } = {},
): Promise<void> {
  await using temporary = await tempDir();
  const folder = temporary.path;
  const backends = {
    machined: `${folder}/machined.sock`,
    networkd: `${folder}/networkd.sock`,
    timed: `${folder}/timed.sock`,
  };
  const router = await startRouter({ socket: `${folder}/routerd.sock`, backends, ...options });
  try {
    await using raw = await RawClient.connect(`${folder}/routerd.sock`);
    await test({ folder, raw, router });
  } finally {
    await router.close();
  }
}

for (
  const [service, backend] of [
    ["machine.MachineService", "machined"],
    ["resource.ResourceService", "machined"],
    ["inspect.InspectService", "machined"],
    ["cluster.ClusterService", "machined"],
    ["configuration.ConfigurationService", "machined"],
    ["network.NetworkService", "networkd"],
    ["time.TimeService", "timed"],
    ["securityapi.SecurityService", undefined],
    ["storage.StorageService", "machined"],
    ["health.Health", undefined],
    ["constructor", undefined],
  ] as const
) {
  Deno.test(`backendOf() returns ${backend} for ${service}`, () => {
    assert.equal(backendOf(service), backend);
  });
}

Deno.test("startRouter() forwards each service to its component", async () => {
  await withRouter(async ({ folder, raw }) => {
    const machined = await serveUnix(
      `${folder}/machined.sock`,
      (router) => router.service(MachineService, { version: () => ({}) }),
    );
    const timed = await serveUnix(
      `${folder}/timed.sock`,
      (router) => router.service(TimeService, { time: () => ({}) }),
    );
    assert.equal((await raw.call(VERSION, EMPTY)).status?.code, 0);
    assert.equal((await raw.call("/time.TimeService/Time", EMPTY)).status?.code, 0);
    await machined.close();
    await timed.close();
  });
});

Deno.test("startRouter() returns Unimplemented for a service without a route", async () => {
  await withRouter(async ({ raw }) => {
    const { headers, status } = await raw.call("/health.Health/Check", EMPTY);
    assert.equal(headers[":status"], 200);
    assert.deepEqual(status, {
      code: Code.Unimplemented,
      message: "this node does not serve the gRPC service health.Health",
    });
  });
});

Deno.test("startRouter() returns Unavailable with the component's name until it is running", async () => {
  await withRouter(async ({ folder, raw }) => {
    const { status } = await raw.call("/network.NetworkService/Routes", EMPTY);
    assert.equal(status?.code, Code.Unavailable);
    assert.match(status.message, /Cannot reach networkd: /);
    const networkd = await http2Backend(`${folder}/networkd.sock`, (stream) => {
      stream.respond({ ":status": 200, "content-type": "application/grpc", "grpc-status": 0 }, {
        endStream: true,
      });
    });
    assert.equal((await raw.call("/network.NetworkService/Routes", EMPTY)).status?.code, 0);
    await networkd.close();
    const gone = await raw.call("/network.NetworkService/Routes", EMPTY);
    assert.equal(gone.status?.code, Code.Unavailable);
  });
});

Deno.test("startRouter() forwards headers, messages and trailers unchanged in both directions", async () => {
  await withRouter(async ({ folder, raw }) => {
    let seen: http2.IncomingHttpHeaders = {};
    const machined = await http2Backend(`${folder}/machined.sock`, (stream, headers) => {
      seen = headers;
      stream.respond(
        { ":status": 200, "content-type": "application/grpc+proto", "x-head": "1" },
        { waitForTrailers: true },
      );
      stream.on("wantTrailers", () => {
        stream.sendTrailers({
          "grpc-status": "9",
          "grpc-message": "not%20now %E2%98%83",
          "grpc-status-details-bin": "CAkSAm5v",
          "x-tail": "2",
        });
      });
      stream.pipe(stream);
    });
    const body = new Uint8Array(300_005).map((_, at) => at % 251);
    body.set([0, 0, 4, 147, 224]);
    const answer = await raw.call(VERSION, body, { "x-mine": "a, b", "key-bin": "AAE" });
    assert.equal(seen["x-mine"], "a, b");
    assert.equal(seen["key-bin"], "AAE");
    assert.equal(answer.headers["x-head"], "1");
    assert.equal(answer.headers["content-type"], "application/grpc+proto");
    assert.deepEqual(answer.status, { code: 9, message: "not now ☃" });
    assert.equal(answer.trailers["grpc-status-details-bin"], "CAkSAm5v");
    assert.equal(answer.trailers["x-tail"], "2");
    assert.equal(answer.messages.length, 1);
    assert.deepEqual(answer.messages[0], body.subarray(5));
    await machined.close();
  });
});

Deno.test("startRouter() adds the default deadline to a unary call, but not to a stream", async () => {
  await withRouter(async ({ folder, raw }) => {
    const seen: unknown[] = [];
    const machined = await http2Backend(`${folder}/machined.sock`, (stream, headers) => {
      seen.push(headers["grpc-timeout"]);
      stream.respond({ ":status": 200, "content-type": "application/grpc", "grpc-status": 0 }, {
        endStream: true,
      });
    });
    await raw.call(VERSION, EMPTY);
    await raw.call(VERSION, EMPTY, { "grpc-timeout": "7S" });
    await raw.call("/machine.MachineService/Dmesg", EMPTY);
    assert.deepEqual(seen, ["300000m", "7000m", undefined]);
    await machined.close();
  });
});

Deno.test("startRouter() ends a call at its deadline and cancels it at the component", async () => {
  await withRouter(async ({ folder, raw }) => {
    let rstCode = 0;
    const machined = await http2Backend(`${folder}/machined.sock`, (stream) => {
      stream.once("close", () => rstCode = stream.rstCode ?? 0);
      stream.resume();
    });
    const { status } = await raw.call(VERSION, EMPTY, { "grpc-timeout": "2S" });
    assert.equal(status?.code, Code.DeadlineExceeded);
    await until("cancelled", () => rstCode === http2.constants.NGHTTP2_CANCEL);
    await machined.close();
  });
});

Deno.test("startRouter() rejects an invalid deadline", async () => {
  await withRouter(async ({ raw }) => {
    const { status } = await raw.call(VERSION, EMPTY, { "grpc-timeout": "soon" });
    assert.equal(status?.code, Code.Internal);
    assert.match(status.message, /Cannot parse grpc-timeout: "soon"/);
  });
});

Deno.test("startRouter() cancels the call at the component when the client cancels", async () => {
  await withRouter(async ({ folder, raw }) => {
    let rstCode = 0;
    const machined = await http2Backend(`${folder}/machined.sock`, (stream) => {
      stream.once("close", () => rstCode = stream.rstCode ?? 0);
      stream.respond({ ":status": 200, "content-type": "application/grpc" });
      stream.write(EMPTY);
    });
    const stream = raw.open("/machine.MachineService/Dmesg");
    stream.end(EMPTY);
    await new Promise((resolve) => stream.once("data", resolve));
    stream.close(http2.constants.NGHTTP2_CANCEL);
    await until("cancelled", () => rstCode === http2.constants.NGHTTP2_CANCEL);
    await machined.close();
  });
});

for (
  const [what, answer, code] of [
    ["resets the stream", (s: http2.ServerHttp2Stream) => s.close(2), Code.Internal],
    ["refuses the stream", (s: http2.ServerHttp2Stream) => s.close(7), Code.Unavailable],
    ["cancels the stream", (s: http2.ServerHttp2Stream) => s.close(8), Code.Canceled],
    [
      "responds with HTTP 404",
      (s: http2.ServerHttp2Stream) => s.respond({ ":status": 404 }, { endStream: true }),
      Code.Unimplemented,
    ],
    [
      "ends without status",
      (s: http2.ServerHttp2Stream) => {
        s.respond({ ":status": 200, "content-type": "application/grpc" });
        s.end();
      },
      Code.Internal,
    ],
    [
      "drops the connection",
      (s: http2.ServerHttp2Stream) => s.session?.destroy(),
      Code.Unavailable,
    ],
  ] as const
) {
  Deno.test(`startRouter() returns ${Code[code]} when the component ${what}`, async () => {
    await withRouter(async ({ folder, raw }) => {
      const machined = await http2Backend(`${folder}/machined.sock`, (stream) => {
        stream.resume();
        answer(stream);
      });
      const { headers, status } = await raw.call(VERSION, EMPTY);
      assert.equal(headers[":status"], 200);
      assert.equal(status?.code, code, status?.message);
      await machined.close();
    });
  });
}

for (
  const [what, body, code] of [
    ["a message over the limit", frameOf(new Uint8Array(1_001)), Code.ResourceExhausted],
    ["a length prefix of 1 GiB", Uint8Array.of(0, 64, 0, 0, 0, 1), Code.ResourceExhausted],
    ["an unknown flag", Uint8Array.of(9, 0, 0, 0, 0), Code.Internal],
    ["half a message", Uint8Array.of(0, 0, 0, 0, 9, 1), Code.InvalidArgument],
  ] as const
) {
  Deno.test(`startRouter() returns ${Code[code]} to ${what}, and keeps running`, async () => {
    await withRouter(async ({ folder, raw }) => {
      const machined = await serveUnix(
        `${folder}/machined.sock`,
        (router) => router.service(MachineService, { version: () => ({}) }),
      );
      assert.equal((await raw.call(VERSION, body)).status?.code, code);
      assert.equal((await raw.call(VERSION, EMPTY)).status?.code, 0);
      await machined.close();
    }, { messageBytes: 1_000 });
  });
}

Deno.test("startRouter() applies back-pressure while the client does not read, and loses no data", async () => {
  await withRouter(async ({ folder, raw }) => {
    let sent = 0;
    const total = 2_000;
    const machined = await serveUnix(
      `${folder}/machined.sock`,
      (router) =>
        router.service(MachineService, {
          async *dmesg() {
            const view = new DataView(new ArrayBuffer(4_000));
            for (; sent < total; sent++) {
              view.setUint32(0, sent);
              yield { bytes: new Uint8Array(view.buffer.slice(0)) };
            }
          },
        }),
    );
    const stream = raw.open("/machine.MachineService/Dmesg");
    stream.end(EMPTY);
    await new Promise((resolve) => stream.once("response", resolve));
    stream.pause();
    await new Promise((resolve) => setTimeout(resolve, 500));
    assert.ok(sent < total / 4, `${sent} of ${total} sent without a reader`);
    // Other calls on the same connections are not blocked.
    const other = await raw.call("/machine.MachineService/Hostname", EMPTY);
    assert.equal(other.status?.code, Code.Unimplemented);
    const answer = answerOf(stream);
    stream.resume();
    const { messages, status } = await answer;
    assert.equal(status?.code, 0);
    assert.deepEqual(
      messages.map((m) => new DataView(m.buffer, m.byteOffset).getUint32(m.length - 4_000)),
      messages.map((_, at) => at),
    );
    assert.equal(messages.length, total);
    await machined.close();
  });
});

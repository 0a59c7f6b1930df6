import assert from "node:assert/strict";
import { createConnection } from "node:net";
import { fileURLToPath } from "node:url";
import { Code, ConnectError, createClient, type Transport } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { hasProgram } from "$ffi/testing.ts";
import { eventually } from "$lib/clock/testing.ts";
import { healthLineSocket, readHealthLine, type TimedSettings } from "$lib/daemon/mod.ts";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { Health, ReadyCheck_ReadyStatus } from "$proto/health/health_pb.ts";
import { TimeService } from "$proto/time/time_pb.ts";
import { Responder } from "./testing.ts";

const root = fileURLToPath(new URL("../../", import.meta.url));

/** Runs timed as a process that cannot change the clock of this machine. */
async function withTimed(
  port: number,
  settings: TimedSettings,
  run: (transport: Transport, socket: string) => Promise<void>,
): Promise<string> {
  const dir = await Deno.makeTempDir();
  const socket = `${dir}/timed.sock`;
  const timed = ["run", "-A", `${root}cmd/node/main.ts`, "timed"];
  const args = ["--bounding-set=-sys_time", "--", Deno.execPath(), ...timed];
  const child = new Deno.Command("setpriv", {
    // Avoids queries to the default server on the internet.
    args: [
      ...args,
      "--start-server=127.0.0.9",
      `--socket=${socket}`,
      `--ntp-port=${port}`,
      `--rtc=${dir}/no-clock`,
    ],
    stdin: "piped",
    stdout: "null",
    stderr: "piped",
  }).spawn();
  const stderr = new Response(child.stderr).text();
  const stdin = child.stdin.getWriter();
  const { transport, end } = connect(socket);
  try {
    await stdin.write(new TextEncoder().encode(`${JSON.stringify(settings)}\n`));
    await eventually(() => Deno.statSync(socket).isSocket === true, WAIT);
    await run(transport, socket);
  } finally {
    end();
    await stdin.close();
    const kill = setTimeout(() => child.kill("SIGKILL"), 60_000);
    const { success } = await child.status;
    clearTimeout(kill);
    await Deno.remove(dir, { recursive: true });
    assert.ok(success, await stderr);
  }
  return await stderr;
}

const WAIT = { limitMs: 120_000, pauseMs: 50 };
const BASE_URL = "http://timed";
const SETTINGS: TimedSettings = {
  servers: ["127.0.0.1"],
  disabled: false,
  configured: true,
  notBeforeMs: 0,
  casValidFromMs: 0,
};

/** Returns a transport over one HTTP/2 session, and a function that closes it. */
function connect(socket: string): { transport: Transport; end: () => void } {
  const sessionManager = new Http2SessionManager(BASE_URL, {}, {
    createConnection: () => createConnection(socket),
  });
  const transport = createGrpcTransport({
    baseUrl: BASE_URL,
    sessionManager,
    defaultTimeoutMs: 60_000,
  });
  return { transport, end: () => sessionManager.abort() };
}

async function isReady(transport: Transport): Promise<boolean> {
  const { messages } = await createClient(Health, transport).ready({});
  return messages[0]?.status === ReadyCheck_ReadyStatus.READY;
}

const missing = Deno.uid() !== 0 ? "needs root" : hasProgram("setpriv") ? "" : "needs setpriv";

Deno.test({
  name: `timed responds on its socket even if it may not set the clock ${missing}`.trim(),
  ignore: missing !== "",
  async fn() {
    await using responder = await Responder.start({ aheadMs: 3_600_000 });
    const stderr = await withTimed(responder.port, SETTINGS, async (transport) => {
      await eventually(() => isReady(transport), WAIT);
      const client = createClient(TimeService, transport);
      for (
        const answer of [await client.time({}), await client.timeCheck({ server: "127.0.0.1" })]
      ) {
        const [time] = answer.messages;
        assert.ok(time?.localtime && time.remotetime);
        assert.equal(time.server, "127.0.0.1");
        const ahead = timestampMs(time.remotetime) - timestampMs(time.localtime);
        assert.ok(Math.abs(ahead - 3_600_000) < 5_000, `${ahead} ms`);
        assert.ok(Math.abs(timestampMs(time.localtime) - Date.now()) < 60_000);
      }
      await assert.rejects(
        client.timeCheck({ server: "" }),
        (error) => error instanceof ConnectError && error.code === Code.InvalidArgument,
      );
      await assert.rejects(
        client.timeCheck({ server: "127.0.0.9" }),
        (error) => error instanceof ConnectError && error.code === Code.Unavailable,
      );
    });
    assert.match(stderr, /EPERM/);
    assert.doesNotMatch(stderr, /NotCapable/);
  },
});

Deno.test({
  name: `timed is ready when disabled, and sends no queries ${missing}`.trim(),
  ignore: missing !== "",
  async fn() {
    await using responder = await Responder.start();
    await withTimed(
      responder.port,
      { ...SETTINGS, disabled: true },
      async (transport) => {
        await eventually(() => isReady(transport), WAIT);
        assert.equal(responder.requests, 0);
      },
    );
  },
});

Deno.test({
  name: `timed is ready without a response, and queries a server that starts later ${missing}`
    .trim(),
  ignore: missing !== "",
  async fn() {
    const gone = await Responder.start();
    const { port } = gone;
    await gone[Symbol.asyncDispose]();
    const stderr = await withTimed(port, SETTINGS, async (transport) => {
      await eventually(() => isReady(transport), WAIT);
      const client = createClient(TimeService, transport);
      await assert.rejects(
        client.time({}),
        (error) => error instanceof ConnectError && error.code === Code.Unavailable,
      );
      await using responder = await Responder.start({ port });
      await eventually(() => responder.requests > 0, WAIT);
      await eventually(
        async () => (await client.time({})).messages[0]?.server === "127.0.0.1",
        WAIT,
      );
    });
    assert.match(
      stderr,
      /"127\.0\.0\.1": the request timed out; check machine\.time\.servers .* by DHCP\n[^]*Cannot adjtimex: EPERM/,
      "logs the missing response, then tries to set the clock",
    );
  },
});

for (
  const [code, when, responder, settings] of [
    ["time.notSet", "it cannot set a wrong clock", { aheadMs: 3_600_000 }, {}],
    ["time.refused", "the server is too early", { aheadMs: -3_600_000 }, {
      notBeforeMs: Date.now() - 1_000,
    }],
    ["time.noAnswer", "the server is silent", {}, { servers: ["127.0.0.8"] }],
  ] as const
) {
  Deno.test({
    name: `timed sends ${code} with its health when ${when} ${missing}`.trim(),
    ignore: missing !== "",
    async fn() {
      await using server = await Responder.start(responder);
      await withTimed(server.port, { ...SETTINGS, ...settings }, async (transport, socket) => {
        await eventually(() => isReady(transport), WAIT);
        const health = await readHealthLine(healthLineSocket(socket), AbortSignal.timeout(60_000));
        assert.deepEqual(health.problems.map((problem) => problem.code), [code]);
      });
    },
  });
}

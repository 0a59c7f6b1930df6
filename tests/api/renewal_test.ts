/** Tests the renewal of the API certificate in real time while a stream stays open. */
// @size ci, long
import assert from "node:assert/strict";
import * as tls from "node:tls";
import { fromBinary } from "@bufbuild/protobuf";
import { systemClock } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf, FrameSplitter, type Identity } from "$lib/grpc/mod.ts";
import { RawClient, TestPki, until } from "$lib/grpc/testing.ts";
import { EventSchema } from "$proto/machine/machine_pb.ts";
import { portOf, spawnApid, spawnMachineService } from "../../cmd/apid/testing/programs.ts";
import { ApiIdentity } from "../../cmd/machined/identity/certificate.ts";

const LONG = Deno.env.get("TEST_SIZE") === "long";
/** In size `long`, certificates are valid for two minutes, and the test takes half an hour. */
const LIFETIME_MS = LONG ? 120_000 : 40_000;
const SOAK_MS = LONG ? 1_800_000 : 50_000;
/** The node checks for renewal every 5 s. The rest is for a busy host. */
const SLACK_MS = 15_000;
const EVENTS = "/machine.MachineService/Events";
const VERSION = "/machine.MachineService/Version";
const EMPTY = frameOf(new Uint8Array(0));

/** Returns the certificate that the server presents to a client with this identity. */
function serverCertificate(
  port: number,
  identity: Identity,
): Promise<{ fingerprint: string; to: number }> {
  return new Promise((resolve, reject) => {
    const socket = tls.connect({ host: "127.0.0.1", port, ALPNProtocols: ["h2"], ...identity });
    socket.once("error", reject);
    socket.once("secureConnect", () => {
      const { fingerprint256, valid_to } = socket.getPeerCertificate();
      socket.destroy();
      resolve({ fingerprint: fingerprint256, to: Date.parse(valid_to) });
    });
  });
}

Deno.test(`a stream and calls continue for ${SOAK_MS / 1_000} s while a certificate with a lifetime of ${LIFETIME_MS / 1_000} s is renewed`, async () => {
  await using folder = await tempDir();
  const pki = await TestPki.create();
  await using _machine = await spawnMachineService(folder.path);
  const keeper = new ApiIdentity({
    inputs: () => ({
      ca: pki.ca.crt,
      signer: { kind: "self", key: pki.ca.key },
      names: ["127.0.0.1"],
    }),
    clock: systemClock,
    lifetimeMs: LIFETIME_MS,
    saved: {
      read: () => Promise.reject(new Deno.errors.NotFound()),
      save: () => Promise.resolve(),
    },
    askTrustd: () => Promise.reject(new Error("nobody is asked")),
    log: () => {},
  });
  const stop = new AbortController();
  const keeping = keeper.keep(stop.signal);
  const updates = keeper.current.watch(stop.signal);
  const { value: first } = await updates.next();
  assert.ok(first && "identity" in first);
  await using apid = await spawnApid(folder.path, first.identity);
  const forwarding = (async () => {
    for await (const update of updates) await apid.line(update);
  })();

  const port = portOf(apid);
  const identity = await pki.client();
  await using raw = await RawClient.connect({ host: "127.0.0.1", port, identity });
  const stream = raw.open(EVENTS);
  const splitter = new FrameSplitter(1 << 20);
  let next = 0;
  const faults: string[] = [];
  stream.on("data", (chunk: Uint8Array) => {
    const frames = splitter.push(chunk);
    if (!Array.isArray(frames)) return void faults.push("a frame is broken");
    for (const { message } of frames) {
      const { id } = fromBinary(EventSchema, message);
      if (id !== String(next)) faults.push(`${id} came in place of ${next}`);
      next = Number(id) + 1;
    }
  });
  stream.on("close", () => faults.push("the stream is over"));
  stream.end(EMPTY);

  const seen = new Map<string, number>();
  let calls = 0;
  const endMs = performance.now() + SOAK_MS;
  while (performance.now() < endMs) {
    const { fingerprint, to } = await serverCertificate(port, identity);
    if (!seen.has(fingerprint)) seen.set(fingerprint, Date.now());
    const age = Date.now() - (to - LIFETIME_MS);
    assert.ok(age < LIFETIME_MS / 2 + SLACK_MS, `shown for ${age} ms`);
    await using other = await RawClient.connect({ host: "127.0.0.1", port, identity });
    assert.equal((await other.call(VERSION, EMPTY)).status?.code, 0);
    calls++;
    const before = next;
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    assert.deepEqual(faults, []);
    await until("streaming", () => next > before);
  }
  stream.removeAllListeners("close");
  stream.close(8);
  stop.abort();
  await Promise.all([keeping, forwarding]);
  const renewals = seen.size - 1;
  const text = `${renewals} renewals, ${next} messages of one stream, ${calls} calls`;
  Deno.stderr.writeSync(new TextEncoder().encode(`${text}\n`));
  assert.ok(renewals >= Math.floor(SOAK_MS / (LIFETIME_MS / 2 + SLACK_MS)), text);
});

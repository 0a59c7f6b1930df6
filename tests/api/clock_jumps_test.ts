/**
 * Tests the node's programs while the system clock jumps. libfaketime changes the clock of each
 * process.
 */
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { fromBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { hoursMs } from "$lib/pki/mod.ts";
import { frameOf, FrameSplitter } from "$lib/grpc/mod.ts";
import { RawClient, TestPki, until } from "$lib/grpc/testing.ts";
import { EventSchema } from "$proto/machine/machine_pb.ts";
import {
  portOf,
  Program,
  spawnApid,
  spawnMachineService,
} from "../../cmd/apid/testing/programs.ts";

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
const FAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";
const EVENTS = "/machine.MachineService/Events";
const VERSION = "/machine.MachineService/Version";
const EMPTY = frameOf(new Uint8Array(0));
/** Ten years in the past is before the image was built. */
const JUMPS = ["+1h", "-1h", "+10y", "-10y"] as const;
/** Jumps after which no current certificate is valid. */
const FAR_JUMPS: readonly string[] = ["+10y", "-10y"];
/** Log line of apid for a client certificate that is not valid. */
const REFUSAL = /^refused 127\.0\.0\.1:\d+: client certificate: expired, not valid yet/m;

/** A fake clock for processes. */
class Clock {
  readonly env: Record<string, string>;

  constructor(readonly path: string) {
    this.env = {
      LD_PRELOAD: FAKETIME,
      FAKETIME_TIMESTAMP_FILE: path,
      FAKETIME_NO_CACHE: "1",
      // As in a real kernel, the monotonic clock does not jump.
      FAKETIME_DONT_FAKE_MONOTONIC: "1",
    };
    this.jump("+0");
  }

  jump(offset: string): void {
    // Replace the file atomically, so that processes never read a part of it.
    Deno.writeTextFileSync(`${this.path}.new`, `${offset}\n`);
    Deno.renameSync(`${this.path}.new`, this.path);
  }
}

function clockTest(name: string, fn: (clock: Clock, folder: string) => Promise<void>): void {
  const missing = isFile(FAKETIME) ? "" : " (skipped: needs libfaketime)";
  Deno.test({
    name: `${name}${missing}`,
    ignore: missing !== "",
    fn: async () => {
      await using folder = await tempDir();
      await fn(new Clock(`${folder.path}/clock`), folder.path);
    },
  });
}

function isFile(path: string): boolean {
  try {
    return Deno.statSync(path).isFile;
  } catch {
    return false;
  }
}

clockTest(
  "apid keeps running while the clock jumps by an hour and by ten years, and logs rejected clients",
  async (clock, folder) => {
    const pki = await TestPki.create();
    await using _machine = await spawnMachineService(folder, clock.env);
    await using apid = await spawnApid(folder, await pki.server(), { env: clock.env });
    const identity = await pki.client(-hoursMs(2), hoursMs(24));
    const to = { host: "127.0.0.1", port: portOf(apid), identity };
    const acceptsNewClient = async (): Promise<boolean> => {
      try {
        await using other = await RawClient.connect(to);
        return (await other.call(VERSION, EMPTY)).status?.code === 0;
      } catch {
        return false;
      }
    };
    await using raw = await RawClient.connect(to);
    const stream = raw.open(EVENTS);
    const splitter = new FrameSplitter(1 << 20);
    const ids: string[] = [];
    stream.on("data", (chunk: Uint8Array) => {
      const frames = splitter.push(chunk);
      assert.ok(Array.isArray(frames));
      ids.push(...frames.map(({ message }) => fromBinary(EventSchema, message).id));
    });
    stream.end(EMPTY);
    await until("streaming", () => ids.length > 0);

    for (const jump of JUMPS) {
      const logged = apid.log.length;
      const begunMs = performance.now();
      const deadline = raw.call(EVENTS, EMPTY, { "grpc-timeout": "2S" });
      await new Promise((resolve) => setTimeout(resolve, 500));
      clock.jump(jump);
      const before = ids.length;
      await until(`streaming after ${jump}`, () => ids.length > before + 20);
      const { status } = await deadline;
      const tookMs = performance.now() - begunMs;
      assert.equal(status?.code, Code.DeadlineExceeded, jump);
      assert.ok(tookMs > 1_900 && tookMs < 60_000, `${jump}: a deadline of 2 s after ${tookMs} ms`);
      assert.equal(await acceptsNewClient(), !FAR_JUMPS.includes(jump), jump);
      if (FAR_JUMPS.includes(jump)) {
        await until(`rejection logged after ${jump}`, () => REFUSAL.test(apid.log.slice(logged)));
      }
      assert.equal(
        (await raw.call(VERSION, EMPTY)).status?.code,
        0,
        "an open connection keeps working",
      );
      clock.jump("+0");
      assert.equal(await acceptsNewClient(), true, `after ${jump}`);
    }
    assert.deepEqual(ids, ids.map((_, at) => String(at)), "no message is missing");
    stream.close(8);
    assert.equal(await apid.stop(), 0);
  },
);

/**
 * Script that renews an API certificate like machined. It logs errors, and whether each new
 * certificate is valid.
 */
const KEEPER = `
import { ApiIdentity } from "${ROOT}cmd/machined/identity/certificate.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { inspectCertificate } from "$lib/pki/mod.ts";
const [crt, key] = Deno.args;
const log = (line) => console.error(line);
const ca = { crt: Deno.readTextFileSync(crt), key: Deno.readTextFileSync(key) };
const keeper = new ApiIdentity({
  inputs: () => ({ ca: ca.crt, signer: { kind: "self", key: ca.key }, names: ["127.0.0.1"] }),
  clock: systemClock, lifetimeMs: 3_600_000, log,
  askTrustd: () => Promise.reject(new Error("nobody is asked")),
});
const signal = new AbortController().signal;
void keeper.keep(signal);
for await (const { identity } of keeper.current.watch(signal)) {
  const { notBefore, notAfter } = inspectCertificate(identity.cert);
  const now = Date.now();
  log("holds now: " + (notBefore.getTime() <= now && now < notAfter.getTime()));
}
`;

clockTest(
  "ApiIdentity waits while the clock is before the build time, and renews after each clock step",
  async (clock, folder) => {
    const pki = await TestPki.create();
    await Deno.writeTextFile(`${folder}/ca.crt`, pki.ca.crt);
    await Deno.writeTextFile(`${folder}/ca.key`, pki.ca.key, { mode: 0o600 });
    await Deno.writeTextFile(`${folder}/keeper.ts`, KEEPER);
    clock.jump("-10y");
    await using keeper = new Program(
      [
        Deno.execPath(),
        // Running from source resolves packages, which are newer than the fake clock.
        ...["run", "-A", "--quiet", "--no-lock", "--minimum-dependency-age=0"],
        ...["--config", `${ROOT}deno.json`],
        ...[`${folder}/keeper.ts`, `${folder}/ca.crt`, `${folder}/ca.key`],
      ],
      clock.env,
    );
    const issued = () => keeper.log.split("holds now: true").length - 1;
    await until(
      "reason logged",
      () => /no API certificate yet.*CA is valid only from/.test(keeper.log),
      120_000,
    );
    assert.equal(issued(), 0);
    clock.jump("+0");
    await until("issued", () => issued() === 1, 120_000);
    // After the step back, the certificate is not valid yet. After the step forward, it has
    // expired.
    clock.jump("-1h");
    await until("issued an hour back", () => issued() === 2, 120_000);
    clock.jump("+1h");
    await until("issued an hour ahead", () => issued() === 3, 120_000);
    assert.doesNotMatch(keeper.log, /holds now: false/);
  },
);

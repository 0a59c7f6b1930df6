/** Tests that clients without a token cannot exhaust the memory of trustd. */
import assert from "node:assert/strict";
import * as tls from "node:tls";
import type { TrustdSettings } from "$lib/daemon/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { TestPki, until } from "$lib/grpc/testing.ts";
import { hoursMs } from "$lib/pki/mod.ts";
import { Program, roleLine } from "../../cmd/apid/testing/programs.ts";
import { memoryOf } from "../bench/_process.ts";

/** Allowed growth. trustd uses less than 40 MiB when idle, and its cgroup allows 128 MiB. */
const LIMIT_KB = 88 * 1024;
const CONNECTIONS = 12;
const STREAMS = 8;
/** Number of chunks (48 kB) per connection: 167 MB in total. */
const CHUNKS = 290;

function frame(type: number, flags: number, id: number, payload: Uint8Array): number[] {
  const { length } = payload;
  return [length >>> 16, length >>> 8 & 0xff, length & 0xff, type, flags, 0, 0, 0, id, ...payload];
}

/**
 * Returns 48 kB with one byte of body. The rest are frames of an unknown type, which the server
 * ignores.
 */
function chunkOf(id: number): Uint8Array {
  const filler = frame(99, 0, 0, new Uint8Array(16_000));
  return Uint8Array.of(...frame(0, 0, id, Uint8Array.of(0)), ...filler, ...filler, ...filler);
}

Deno.test("trustd stays below its memory limit while clients without a token send data", async () => {
  await using folder = await tempDir();
  const pki = await TestPki.create();
  const { cert: crt, key } = await pki.server();
  const settings: TrustdSettings = {
    ca: pki.ca,
    acceptedCas: pki.ca.crt,
    certificate: { crt, key },
    token: "abcdef.0123456789abcdef",
    reserved: { names: [], domains: [], networks: [] },
    files: {},
    lifetimeMs: hoursMs(1),
  };
  const args = ["--host", "127.0.0.1", "--port", "0", "--exchange", folder.path];
  await using trustd = new Program(roleLine("trustd", args));
  await trustd.line(settings);
  const listening = /listening on 127\.0\.0\.1:(\d+)/;
  await until("listening", () => listening.test(trustd.log), 60_000);
  const port = Number(listening.exec(trustd.log)?.[1]);

  const chunks = Array.from({ length: STREAMS }, (_, i) => chunkOf(2 * i + 1));
  // Unauthorized requests (GET / over https) that never end.
  const requests = chunks.flatMap((_, i) => {
    return frame(1, 4, 2 * i + 1, Uint8Array.of(0x82, 0x87, 0x84));
  });
  const memoryKb = async (): Promise<number> =>
    memoryOf(await Deno.readTextFile(`/proc/${trustd.pid}/smaps_rollup`)).anonymousKb;
  const idleKb = await memoryKb();
  let highestKb = 0;
  const attack = async (): Promise<void> => {
    const socket = tls.connect({
      host: "127.0.0.1",
      port,
      rejectUnauthorized: false,
      ALPNProtocols: ["h2"],
    });
    socket.on("error", () => {});
    socket.resume();
    const greeting = new TextEncoder().encode("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    socket.write(Uint8Array.of(...greeting, ...frame(4, 0, 0, new Uint8Array(0)), ...requests));
    for (let sent = 0; sent < CHUNKS && !socket.destroyed; sent++) {
      const chunk = chunks[sent % STREAMS] as Uint8Array;
      await new Promise<void>((resolve) => {
        socket.once("close", resolve);
        socket.write(chunk, () => {
          socket.off("close", resolve);
          resolve();
        });
      });
    }
    highestKb = Math.max(highestKb, await memoryKb());
    socket.destroy();
  };
  await Promise.all(Array.from({ length: CONNECTIONS }, attack));
  assert.ok(highestKb - idleKb < LIMIT_KB, `${idleKb} KB when idle, then ${highestKb} KB`);
});

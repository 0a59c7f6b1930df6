import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { on } from "node:events";
import { freePort } from "$lib/ports/mod.ts";
import { serveTftp } from "./tftp.ts";
import { bind, send } from "./udp.ts";

const HOST = "127.0.0.1";

Deno.test("serveTftp() agrees on options, and repeats a lost block", async () => {
  let port = freePort();
  await using _ = await serveTftp(HOST, new Map([["a", Buffer.from("0123456789")]]), port);
  await using client = await bind(HOST, 0);
  const messages = on(client, "message", { signal: AbortSignal.timeout(30_000) });
  let last = "";
  async function exchange(packets: string[], repeats = false) {
    for (const text of packets) await send(client, Buffer.from(text), port, HOST);
    for (;;) {
      const [bytes, peer] = (await messages.next()).value!;
      port = peer.port;
      if (repeats || `${bytes}` !== last) return last = `${bytes}`;
    }
  }
  const read = ["\0\x01a", "octet", "BLKSIZE", "8", "windowsize", "4", "tsize", "0", ""].join("\0");
  assert.equal(await exchange(["", "\0", "\0\x09", read]), "\0\x06blksize\x008\0tsize\x0010\0");
  assert.equal(await exchange(["\0\x04\0\0"]), "\0\x03\0\x0101234567");
  assert.equal(await exchange(["\0\x04", "\0\x04\0\0"], true), "\0\x03\0\x0101234567");
  assert.equal(await exchange(["\0\x04\0\x01"]), "\0\x03\0\x0289");
});

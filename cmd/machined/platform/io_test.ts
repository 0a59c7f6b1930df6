import assert from "node:assert/strict";
import { Fd } from "$ffi/fd.ts";
import { check, libc } from "$ffi/libc.ts";
import { FdPoller } from "$ffi/poller.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { VOLUME_HEAD_BYTES } from "$lib/disk/mod.ts";
import { decodeRpcPacket, encodeRpcPacket } from "$lib/platform/mod.ts";
import { bytesOf, guestRpcReply } from "$lib/platform/testing.ts";
import type { Volumes } from "../config/sources.ts";
import { callGuestRpc, platformIo } from "./io.ts";

const NEVER = new AbortController().signal;

function ioOf(poller: FdPoller, { disk = "sr0", acceptsDisk = false } = {}) {
  const head = new Uint8Array(VOLUME_HEAD_BYTES);
  head.set(bytesOf("\x01CD001"), 32_768);
  head.set(bytesOf("CIDATA".padEnd(32)), 32_808);
  const volumes: Volumes = {
    list: async () => [{ path: `/dev/${disk}`, disk }],
    head: async () => head,
    async open(_device, _type, file) {
      if (file === "meta-data") return new Blob(["a"]).stream();
      throw new Deno.errors.NotFound(file);
    },
  };
  const modules = { async load() {}, async loadDrivers() {} };
  const cmdline = KernelCmdline.parse("ds=nocloud;s=http://h/");
  return platformIo({ fetch, volumes, modules, cmdline, poller }, {
    signal: NEVER,
    acceptsDisk: () => acceptsDisk,
  });
}

Deno.test("platformIo() tells 404 from errors, which do not show the whole URL", async () => {
  await using poller = new FdPoller();
  const server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    ({ url }) => new Response("a", { status: Number(url.slice(-3)) }),
  );
  const get = (status: number) =>
    ioOf(poller).http(`http://127.0.0.1:${server.addr.port}/secret/${status}`);
  assert.deepEqual([await get(200), await get(404)], [bytesOf("a"), undefined]);
  await assert.rejects(get(429), /read 429 from 127\.0\.0\.1:\d+: the server returned HTTP 429$/);
  await server.shutdown();
  await assert.rejects(get(200), ({ message }: Error) => /^(?!.*secret).*refused/i.test(message));
});

Deno.test("platformIo() reads a volume on a disk only if the attempt accepts it", async () => {
  await using poller = new FdPoller();
  const read = (options: object) => ioOf(poller, options).volume("cidata", ["meta-data", "other"]);
  const files = { "meta-data": bytesOf("a") };
  assert.deepEqual(await read({}), files);
  assert.deepEqual(await read({ disk: "vdb", acceptsDisk: true }), files);
  assert.equal(await read({ disk: "vdb" }), undefined);
  assert.equal((await ioOf(poller).bootWords()).at(-1), "ds=nocloud;s=http://h/");
});

const c = libc({
  // int socketpair(int domain, int type, int protocol, int sv[2])
  socketpair: { parameters: ["i32", "i32", "i32", "buffer"], result: "i32" },
});

Deno.test("callGuestRpc() reads a reply that arrives in parts, and a refusal", async () => {
  await using poller = new FdPoller();
  const numbers = new Int32Array(2);
  check("socketpair", c.symbols.socketpair(1, 1, 0, numbers));
  using guest = Fd.adopt(numbers[0]!, "guest");
  using host = Fd.adopt(numbers[1]!, "host");
  guest.setNonblocking();
  const guestinfo = { userdata: "a".repeat(100_000) };
  for (const [key, value] of [["userdata", guestinfo.userdata], ["other", undefined]]) {
    const result = callGuestRpc(guest, `info-get guestinfo.${key}`, poller, NEVER);
    await poller.readable(host);
    const buffer = new Uint8Array(100);
    const command = decodeRpcPacket(buffer.subarray(0, host.read(buffer)))!;
    host.writeAll(encodeRpcPacket(guestRpcReply(guestinfo, command)));
    assert.equal(await result, value);
  }
});

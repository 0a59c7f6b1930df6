/** The methods of os:operator together do not give the user data of a machine. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { create } from "@bufbuild/protobuf";
import type { HandlerContext } from "@connectrpc/connect";
import { FdPoller } from "$ffi/poller.ts";
import { rootTest } from "$ffi/testing.ts";
import { type AccessRole, originHeaders } from "$lib/access/mod.ts";
import type { FilterInstruction } from "$lib/codec/mod.ts";
import { PacketCaptureRequestSchema } from "$proto/machine/machine_pb.ts";
import { captureApi } from "../../cmd/machined/api/capture.ts";
import { parseTarget, refuseProbe } from "../../cmd/machined/api/probe.ts";

const SERVER = "127.0.0.79";
const USER_DATA = "key of the cluster ".repeat(20);

/** Returns a filter that accepts the packets from `SERVER` for which `test` is true. */
function fromServer(...test: number[][]): FilterInstruction[] {
  const rows = [[0x20, 0, 0, 26], [0x15, 0, test.length + 1, 0x7f00004f], ...test];
  return [...rows, [6, 0, 0, 9_999], [6, 0, 0, 0]]
    .map(([op = 0, jt = 0, jf = 0, k = 0]) => ({ op, jt, jf, k }));
}

/** Returns the packets of a request for the user data, as a client with this role gets them. */
async function capture(role: AccessRole, bpfFilter: FilterInstruction[]): Promise<Buffer> {
  await using poller = new FdPoller();
  await using server = Deno.serve(
    { hostname: SERVER, port: 0, onListen() {} },
    () => new Response(USER_DATA),
  );
  const over = new AbortController();
  const requestHeader = new Headers(
    originHeaders({ roles: [role], address: "a", fingerprint: "b" }) as Record<string, string>,
  );
  const { packetCapture } = captureApi({
    poller,
    links: () => ({ lo: { index: 1, type: "loopback" } }),
  });
  const request = create(PacketCaptureRequestSchema, { interface: "lo", bpfFilter });
  const parts: Uint8Array[] = [];
  try {
    const context = { requestHeader, signal: over.signal } as HandlerContext;
    for await (const { bytes } of packetCapture(request, context)) {
      if (parts.push(bytes!) > 1) continue;
      // The first part is the header of the file. The request stands for a redirected pull.
      using client = Deno.createHttpClient({ proxy: { ...server.addr, transport: "tcp" } });
      await (await fetch(`http://${SERVER}:${server.addr.port}/user_data`, { client })).text();
      setTimeout(() => over.abort(), 200);
    }
  } catch (error) {
    if (!over.signal.aborted) throw error;
  }
  return Buffer.concat(parts.slice(1));
}

rootTest(
  "packetCapture() gives an operator the headers of a connection, and no content",
  async () => {
    assert.ok((await capture("os:admin", fromServer())).includes(USER_DATA));
    const packets = await capture("os:operator", fromServer());
    assert.ok(packets.includes(Buffer.of(127, 0, 0, 79)));
    assert.ok(!packets.includes("key of") && !packets.includes("HTTP"));
  },
);

rootTest("packetCapture() does not let the filter of an operator test the content", async () => {
  // The response begins with "HTTP", after 14 bytes of Ethernet, 20 of IP and 32 of TCP.
  const guess = fromServer([0x20, 0, 0, 66], [0x15, 0, 1, 0x48545450]);
  assert.ok((await capture("os:admin", guess)).length > 0);
  assert.equal((await capture("os:operator", guess)).length, 0);
});

Deno.test("refuseProbe() leaves each URL to administrators", () => {
  for (const url of ["http://169.254.169.254/openstack/latest/user_data", "https://any.test/"]) {
    assert.throws(() => refuseProbe(parseTarget(url), ["os:operator"]), /URL requires os:admin/);
    refuseProbe(parseTarget(url), ["os:admin"]);
  }
  refuseProbe(parseTarget("169.254.169.254:80"), ["os:operator"]);
});

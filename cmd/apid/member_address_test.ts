import assert from "node:assert/strict";
import { serveStreams } from "$lib/grpc/mod.ts";
import { TestPki } from "$lib/grpc/testing.ts";
import { memberAddress } from "./member_address.ts";
import { Peers } from "./proxy.ts";

const members = ["w1.invalid", "localhost", "10.0.0.5"].map((name) => (
  { name, address: "127.0.0.2" }
));

Deno.test("memberAddress() lets no Node replace a name that resolves, or an address", async () => {
  assert.equal(await memberAddress("W1.invalid", members), "127.0.0.2");
  for (const host of ["localhost", "10.0.0.5", "other.invalid"]) {
    assert.equal(await memberAddress(host, members), undefined);
  }
});

Deno.test("Peers connects to the address of a member, which must prove its name", async () => {
  const identity = await (await TestPki.create()).server();
  const listen = { host: "127.0.0.2", port: 0 };
  const node = await serveStreams({ listen, tls: { identity }, onStream() {} });
  const peers = new Peers({ identity: () => ({ ...identity, members }) });
  const channel = peers.channelTo({ name: "w1", host: "w1.invalid", port: node.port });
  await assert.rejects(channel.connect(), /cert.*w1\.invalid|w1\.invalid.*cert/is);
  peers.close();
  await node.close();
});

import assert from "node:assert/strict";
import { pauseProcess } from "$lib/clock/testing.ts";
import { TestNode, testPki } from "../testing/cluster.ts";
import { dial, dialFailure, endpointName, parseEndpoint } from "./endpoints.ts";

for (
  const [text, host, port, name] of [
    ["10.0.0.1", "10.0.0.1", 50000, "10.0.0.1:50000"],
    ["cluster.example:443", "cluster.example", 443, "cluster.example:443"],
    ["::1", "::1", 50000, "[::1]:50000"],
    ["[fd00::1]:6000", "fd00::1", 6000, "[fd00::1]:6000"],
    ["[fd00::1]", "fd00::1", 50000, "[fd00::1]:50000"],
    ["https://10.0.0.1:50000/", "10.0.0.1", 50000, "10.0.0.1:50000"],
  ] as const
) {
  Deno.test(`parseEndpoint() parses ${text}`, () => {
    const endpoint = parseEndpoint(text);
    assert.deepEqual(endpoint, { host, port });
    assert.equal(endpointName(endpoint), name);
  });
}
for (
  const text of [
    ...["", ":50000", "host:0", "host:70000", "host:x"],
    ...["http://10.0.0.1", "http://10.0.0.1:50000", "https://10.0.0.1/path", "10.0.0.1/24"],
  ]
) {
  Deno.test(`parseEndpoint() rejects "${text}"`, () => {
    assert.throws(() => parseEndpoint(text), /^TypeError: Invalid endpoint/);
  });
}

Deno.test("dial() connects to an IPv6 address with a zone", async () => {
  const pki = await testPki();
  await using node = await TestNode.start(pki, () => {}, "::");
  const { port } = node.server;
  // Link-local addresses need the zone. Not every machine has one.
  const local = Deno.networkInterfaces().find(({ address }) => address.startsWith("fe80:"));
  const host = local ? `${local.address}%${local.name}` : "::1%1";
  const socket = await dial({ host, port }, { accept: () => true }, 10_000);
  assert.equal(socket.alpnProtocol, "h2");
  socket.destroy();
  await assert.rejects(dial({ host: "::1%1", port: 1 }, {}, 10_000), {
    name: "DialError",
    message: "Cannot reach [::1%1]:1: connection refused",
  });
});

for (const host of ["127.0.0.1", "::1%1"]) {
  Deno.test(`dial() connects to ${host} when this process pauses past the timeout`, async () => {
    await using node = await TestNode.start(await testPki(), () => {}, "::");
    const connecting = dial({ host, port: node.server.port }, { accept: () => true }, 1_000);
    pauseProcess(1_100);
    (await connecting).destroy();
  });
}

Deno.test("dialFailure() suggests port 50000 for an untrusted endpoint on port 6443", () => {
  const failure = (port: number) =>
    dialFailure({ host: "10.0.0.1", port }, new Error("self signed: UnknownIssuer"));
  assert.match(failure(6443), /not signed by this context's CA; .* is on port 50000$/);
  assert.match(
    failure(50000),
    /not signed by this context's CA, or is not valid on this computer's current date \(\S+\)$/,
  );
});

for (
  const [service, answer, reason] of [
    ["closes the connection", "", /: connection reset; if the machine is still booting/],
    [
      "uses HTTP",
      "HTTP/1.1 400 Bad Request\r\n\r\n",
      /: the server does not use TLS; .* port 50000$/,
    ],
  ] as const
) {
  Deno.test(`dial() explains the failure if the service ${service}`, async () => {
    using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    const served = (async () => {
      using connection = await listener.accept();
      await connection.read(new Uint8Array(4096));
      await connection.write(new TextEncoder().encode(answer));
    })();
    const endpoint = { host: "127.0.0.1", port: listener.addr.port };
    await assert.rejects(dial(endpoint, {}, 10_000), { name: "DialError", message: reason });
    await served;
  });
}

Deno.test("dial() leaves no uncaught error when a node refuses the client", async () => {
  const pki = await testPki();
  await using node = await TestNode.start(pki, () => {});
  const endpoint = { host: "127.0.0.1", port: node.server.port };
  // The refusal arrives together with the end of the handshake only in some attempts.
  for (let i = 0; i < 40; i++) {
    const socket = await dial(endpoint, { ca: pki.ca.crt }, 60_000);
    await new Promise((resolve) => socket.on("close", resolve).resume());
  }
});

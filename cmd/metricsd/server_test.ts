import assert from "node:assert/strict";
import net from "node:net";
import { LIMITS, MetricsServer } from "./server.ts";

function serve(limits: Partial<typeof LIMITS>) {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const server = new MetricsServer(listener, { ...LIMITS, connectionMs: 600_000, ...limits });
  server.publish("up 1\n");
  /** Connects. `answer` resolves with what the server has sent when it closes the connection. */
  const connect = async (localAddress = "127.0.0.1") => {
    const socket = net.connect({ host: "127.0.0.1", port: listener.addr.port, localAddress });
    let text = "";
    socket.on("data", (chunk) => text += chunk).on("error", () => {});
    const answer = new Promise<string>((resolve) => socket.on("close", () => resolve(text)));
    await new Promise((resolve) => socket.once("connect", resolve));
    return { answer, ask: (request: string) => (socket.write(request), answer) };
  };
  return { server, connect, [Symbol.dispose]: () => server.close() };
}

const GET = "GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n";

Deno.test("MetricsServer serves the newest text at /metrics, and nothing else", async () => {
  using world = serve({});
  const ask = async (request: string) => await (await world.connect()).ask(request);
  assert.match(await ask(GET), /^HTTP\/1.1 200 OK\r\n[^]*Length: 5\r\n[^]*\r\n\r\nup 1\n$/);
  world.server.publish("up 0\n");
  assert.match(await ask(GET), /up 0\n$/);
  assert.match(await ask(GET.replace("GET", "HEAD")), /200 OK[^]*\r\n\r\n$/);
  assert.match(await ask(GET.replace("/metrics", "/etc/passwd")), /^HTTP\/1.1 404 /);
  assert.match(await ask(GET.replace("GET", "POST")), /^HTTP\/1.1 404 /);
  assert.equal(await ask(GET.replace("node", "x".repeat(20_000))), "");
});

Deno.test("MetricsServer closes a connection whose request does not end", async () => {
  using world = serve({ connectionMs: 50 });
  assert.equal(await (await world.connect()).ask("GET /metrics HTTP/1.1\r\n"), "");
});

Deno.test("MetricsServer limits connections at the cost of the client with the most", {
  // Other systems have only one loopback address.
  ignore: Deno.build.os !== "linux",
}, async () => {
  using world = serve({ connections: 4 });
  const prometheus = await world.connect();
  const flood = [];
  while (flood.length < 20) flood.push(await world.connect("127.0.0.2"));
  await Promise.all(flood.slice(0, 17).map(({ answer }) => answer));
  assert.match(await prometheus.ask(GET), /up 1\n$/);
});

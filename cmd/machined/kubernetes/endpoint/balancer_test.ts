import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { eventually, pauseProcess } from "$lib/clock/testing.ts";
import { createCa, hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import { Balancer } from "./balancer.ts";

const now = new Date();
const newCa = () => createCa({ kind: "ecdsa-p256", subject: { commonName: "test" }, now });
const CA = await newCa();

/** A server that answers /readyz with `status`, and other requests with its name and their body. */
async function server(name: string, status = 200, ca: PemPair = CA) {
  const leaf = await issueServerLeaf({
    ca,
    sans: sans(["127.0.0.1"]),
    now,
    lifetimeMs: hoursMs(1),
  });
  const stop = new AbortController();
  const tls = { cert: leaf.crt, key: tlsKey(leaf.key) };
  const served = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {}, signal: stop.signal, ...tls },
    async (request) =>
      request.url.endsWith("/readyz")
        ? new Response(null, { status })
        : new Response(name + await request.text()),
  );
  return {
    address: `127.0.0.1:${served.addr.port}`,
    [Symbol.asyncDispose]: () => (stop.abort(), served.finished),
  };
}

/** The kernel accepts connections for it, but nothing answers. */
function silentServer() {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  return { address: `127.0.0.1:${listener.addr.port}`, [Symbol.dispose]: () => listener.close() };
}

function balancerOf(preferred: string, ...others: string[]): Balancer {
  const balancer = new Balancer({ connectMs: 2_000, stallMs: 20, checkMs: 1_500 });
  balancer.setServers([preferred, ...others], preferred);
  balancer.listen(0);
  return balancer;
}

async function call({ port }: Balancer, body = ""): Promise<string> {
  using client = Deno.createHttpClient({ caCerts: [CA.crt] });
  return await (await fetch(`https://127.0.0.1:${port}`, { client, method: "POST", body })).text();
}

Deno.test("Balancer forwards large messages to the preferred server", async () => {
  await using a = await server("a");
  await using b = await server("b");
  using balancer = balancerOf(a.address, b.address);
  const body = crypto.randomUUID().repeat(100_000);
  assert.ok(await call(balancer, body) === `a${body}`);
});

Deno.test("Balancer tries the next server if one refuses the connection", async () => {
  await using b = await server("b");
  using balancer = balancerOf("127.0.0.1:1", b.address);
  assert.equal(await call(balancer), "b");
});

Deno.test("Balancer sends a TLS alert only until it has reached a server", async () => {
  using balancer = balancerOf("127.0.0.1:1");
  const failure = () => call(balancer).catch(Deno.inspect);
  assert.match(await failure(), /fatal alert/);
  {
    await using a = await server("a");
    balancer.setServers([a.address], a.address);
    assert.equal(await call(balancer), "a");
  }
  assert.doesNotMatch(await failure(), /fatal alert/);
});

Deno.test("Balancer avoids servers that are not ready or belong to another cluster", async () => {
  await using unready = await server("unready", 500);
  await using foreign = await server("foreign", 200, await newCa());
  await using withLogin = await server("ready", 401);
  using balancer = balancerOf(unready.address, foreign.address, withLogin.address);
  await balancer.check(CA.crt);
  assert.deepEqual(balancer.servers.map(({ health }) => health), ["unready", "silent", "ready"]);
  assert.equal(await call(balancer), "ready");
});

Deno.test("Balancer finds a server ready when this process pauses during the check", async () => {
  await using a = await server("a");
  using balancer = balancerOf(a.address);
  const checked = balancer.check(CA.crt);
  pauseProcess(1_600);
  await checked;
  assert.deepEqual(balancer.servers.map(({ health }) => health), ["ready"]);
});

Deno.test("Balancer disconnects a silent server only if another is ready", async () => {
  using silent = silentServer();
  await using b = await server("b");
  using balancer = balancerOf(silent.address);
  let doubts = 0;
  let isClosed = false;
  balancer.onDoubt = () => void doubts++;
  using client = await Deno.connect({ hostname: "127.0.0.1", port: balancer.port! });
  const closed = client.read(new Uint8Array(1)).catch(() => {}).then(() => isClosed = true);
  await eventually(() => doubts === 1);
  await client.write(new Uint8Array(1));
  await eventually(() => doubts === 2);
  await balancer.check(CA.crt);
  balancer.setServers([silent.address, b.address]);
  const checked = balancer.check(CA.crt);
  await new Promise((resolve) => setTimeout(resolve, 50));
  assert.equal(isClosed, false);
  await Promise.all([checked, closed]);
  assert.equal(await call(balancer), "b");
});

Deno.test("Balancer uses the fallback only if no other server is ready", async () => {
  await using endpoint = await server("endpoint");
  await using direct = await server("direct");
  await using unready = await server("unready", 500);
  using balancer = balancerOf(unready.address);
  // The order of other servers is random.
  for (let round = 0; round < 20; round++) {
    balancer.setServers([]);
    balancer.setServers([endpoint.address, direct.address], undefined, endpoint.address);
    assert.equal(await call(balancer), "direct");
  }
  balancer.setServers([endpoint.address, unready.address], undefined, endpoint.address);
  await balancer.check(CA.crt);
  assert.equal(await call(balancer), "endpoint");
});

Deno.test("Balancer keeps its port if the next one is in use", () => {
  using other = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  using balancer = balancerOf("127.0.0.1:1");
  const port = balancer.port!;
  assert.throws(() => balancer.listen(other.addr.port), Deno.errors.AddrInUse);
  assert.equal(balancer.port, port);
  balancer.listen(undefined);
  assert.equal(balancer.port, undefined);
});

Deno.test("Balancer closes the connection of a check that gets no answer", async () => {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  using balancer = new Balancer({ connectMs: 100, stallMs: 100, checkMs: 200 });
  balancer.setServers([`127.0.0.1:${listener.addr.port}`]);
  const checked = balancer.check(CA.crt);
  using accepted = await listener.accept();
  await checked;
  await accepted.readable.pipeTo(new WritableStream(), { signal: AbortSignal.timeout(20_000) });
});

const otherAddress = Deno.networkInterfaces()
  .find(({ family, address }) => family === "IPv4" && !address.startsWith("127."))?.address;

Deno.test("Balancer closes a connection from another address than loopback", {
  ignore: otherAddress === undefined || Deno.build.os !== "linux",
}, async () => {
  using silent = silentServer();
  using balancer = balancerOf(silent.address);
  const client = connect({ host: "127.0.0.1", port: balancer.port!, localAddress: otherAddress! });
  await once(client.resume(), "end", { signal: AbortSignal.timeout(10_000) })
    .finally(() => client.destroy());
});

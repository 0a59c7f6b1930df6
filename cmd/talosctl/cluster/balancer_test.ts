import assert from "node:assert/strict";
import * as https from "node:https";
import * as net from "node:net";
import { hoursMs, sans, selfSignedServer, tlsKey } from "$lib/pki/mod.ts";
import { balance, type BalancedTarget, type BalancerOptions, readyProbe } from "./balancer.ts";

/** Starts a server that sends its name to each client and keeps the connection open. */
async function namedServer(name: string) {
  const open = new Set<net.Socket>();
  const server = net.createServer((socket) => {
    open.add(socket);
    socket.on("error", () => {});
    socket.write(name);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const target: BalancedTarget = {
    host: "127.0.0.1",
    port: (server.address() as net.AddressInfo).port,
  };
  return {
    target,
    [Symbol.dispose]() {
      for (const socket of open) socket.destroy();
      server.close();
    },
  };
}

interface Call {
  readonly name: string;
  readonly closed: Promise<void>;
  end(): void;
}

function call(port: number): Promise<Call> {
  return new Promise((resolve, reject) => {
    const socket = net.connect({ host: "127.0.0.1", port });
    socket.write("hello");
    const closed = new Promise<void>((done) => socket.once("close", () => done()));
    socket.once("error", reject);
    socket.once(
      "data",
      (data) => resolve({ name: data.toString(), closed, end: () => void socket.destroy() }),
    );
  });
}

interface Balanced {
  /** Port of the balancer. */
  readonly port: number;
  /** Ports of the targets that are ready, and of those that respond but are not ready. */
  readonly healthy: Set<number>;
  readonly unready: Set<number>;
  /** Resolves after `rounds` further probes of each target. */
  probed(rounds: number): Promise<void>;
  readonly abort: AbortController;
  readonly done: Promise<void>;
}

/** Starts a balancer for these targets, all of them ready. */
async function balanced(
  targets: readonly BalancedTarget[],
  limits: Pick<BalancerOptions, "waitMs" | "answerMs"> = {},
): Promise<Balanced> {
  const healthy = new Set(targets.map(({ port }) => port));
  const unready = new Set<number>();
  const abort = new AbortController();
  const listening = Promise.withResolvers<number>();
  const count = new Map(targets.map(({ port }) => [port, 0]));
  const done = balance({
    ...limits,
    targets,
    hostname: "127.0.0.1",
    ready: listening.resolve,
    signal: abort.signal,
    periodMs: 5,
    probe({ port }) {
      count.set(port, count.get(port)! + 1);
      const health = healthy.has(port) ? "ready" : unready.has(port) ? "unready" : "silent";
      return Promise.resolve(health);
    },
  });
  const probed = async (rounds: number) => {
    const goal = Math.max(...count.values()) + rounds;
    while (Math.min(...count.values()) < goal) {
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  };
  const port = await listening.promise;
  await probed(1);
  return { port, healthy, unready, probed, abort, done };
}

Deno.test("balance() distributes connections among ready targets and closes those to a dead one", async () => {
  using a = await namedServer("a");
  using b = await namedServer("b");
  const { port, healthy, abort, done } = await balanced([a.target, b.target]);
  const calls = [await call(port), await call(port)];
  assert.deepEqual(calls.map(({ name }) => name).toSorted(), ["a", "b"]);
  healthy.delete(a.target.port);
  await calls.find(({ name }) => name === "a")?.closed;
  for (let i = 0; i < 3; i++) {
    const next = await call(port);
    assert.equal(next.name, "b");
    next.end();
  }
  healthy.add(a.target.port);
  healthy.delete(b.target.port);
  await calls.find(({ name }) => name === "b")?.closed;
  const back = await call(port);
  assert.equal(back.name, "a");
  abort.abort();
  await done;
  await back.closed;
});

Deno.test("balance() keeps connections to a target that is not ready, but opens no new ones", async () => {
  using a = await namedServer("a");
  using b = await namedServer("b");
  const { port, healthy, unready, probed, abort, done } = await balanced([a.target, b.target]);
  const calls = [await call(port), await call(port)];
  let closed = 0;
  for (const { closed: end } of calls) end.then(() => closed++);
  unready.add(a.target.port);
  healthy.delete(a.target.port);
  await probed(5);
  assert.equal(closed, 0);
  for (let i = 0; i < 3; i++) {
    const next = await call(port);
    assert.equal(next.name, "b");
    next.end();
  }
  abort.abort();
  await done;
});

Deno.test("balance() keeps connections while no target responds", async () => {
  using a = await namedServer("a");
  using b = await namedServer("b");
  const { port, healthy, probed, abort, done } = await balanced([a.target, b.target]);
  const calls = [await call(port), await call(port)];
  let closed = 0;
  for (const { closed: end } of calls) end.then(() => closed++);
  healthy.clear();
  await probed(5);
  assert.equal(closed, 0);
  const more = await call(port);
  assert.match(more.name, /^[ab]$/);
  healthy.add(b.target.port);
  await calls.find(({ name }) => name === "a")?.closed;
  abort.abort();
  await done;
});

/** Starts a server that responds to a client only when the test says so, or at once to "fast". */
async function slowServer() {
  const sockets = new Map<string, net.Socket>();
  const arrivals: string[] = [];
  let arrived = Promise.withResolvers<void>();
  const server = net.createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", (data) => {
      sockets.set(data.toString(), socket);
      arrivals.push(data.toString());
      arrived.resolve();
      if (data.toString() === "fast") socket.write("to fast");
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return {
    target: { host: "127.0.0.1", port: (server.address() as net.AddressInfo).port },
    /** First messages of the clients, in the order in which they reached the server. */
    arrivals,
    async untilArrived(count: number): Promise<void> {
      while (arrivals.length < count) {
        await arrived.promise;
        arrived = Promise.withResolvers();
      }
    },
    respond: (name: string) => void sockets.get(name)?.write(`to ${name}`),
    [Symbol.dispose]() {
      for (const socket of sockets.values()) socket.destroy();
      server.close();
    },
  };
}

/**
 * Connects to the balancer and sends a name. Resolves when the balancer has accepted the
 * connection.
 */
async function client(port: number, name: string) {
  const socket = net.connect({ host: "127.0.0.1", port });
  // Without reading, a socket does not notice that the other side has closed it.
  socket.on("error", () => {}).resume();
  const closed = new Promise<void>((resolve) => socket.once("close", () => resolve()));
  await new Promise<void>((resolve) => socket.once("connect", () => resolve()));
  if (name !== "") socket.write(name);
  const read = () =>
    new Promise<string>((resolve) => socket.once("data", (data) => resolve(data.toString())));
  return { socket, closed, read };
}

Deno.test("balance() lets a slow server finish two handshakes at a time, the newest client first", async () => {
  using server = await slowServer();
  const { port, probed, abort, done } = await balanced([server.target]);
  const first = await client(port, "1");
  await server.untilArrived(1);
  const second = await client(port, "2");
  await server.untilArrived(2);
  const clients = new Map<string, Awaited<ReturnType<typeof client>>>();
  for (const name of ["3", "4", "5", "6"]) {
    clients.set(name, await client(port, name));
    await probed(2);
  }
  // One client closes its connection. Another half-closes it, which is how QEMU's network reports a
  // close.
  clients.get("6")?.socket.destroy();
  clients.get("5")?.socket.end();
  await clients.get("5")?.closed;
  await probed(2);
  assert.deepEqual(server.arrivals, ["1", "2"]);

  const answer = first.read();
  server.respond("1");
  assert.equal(await answer, "to 1");
  await server.untilArrived(3);
  server.respond("2");
  await server.untilArrived(4);
  assert.deepEqual(server.arrivals, ["1", "2", "4", "3"]);

  // While both handshakes are pending, established connections continue to work.
  const more = first.read();
  server.respond("1");
  assert.equal(await more, "to 1");
  abort.abort();
  await done;
  await Promise.all([first, second, ...clients.values()].map(({ closed }) => closed));
});

Deno.test("balance() counts a handshake until the server responds, even if the client has disconnected", async () => {
  using server = await slowServer();
  const { port, probed, abort, done } = await balanced([server.target]);
  for (const name of ["1", "2"]) {
    const { socket, closed } = await client(port, name);
    await server.untilArrived(Number(name));
    socket.end();
    await closed;
  }
  const third = await client(port, "3");
  await probed(5);
  assert.deepEqual(server.arrivals, ["1", "2"]);
  server.respond("1");
  await server.untilArrived(3);
  assert.equal(server.arrivals[2], "3");
  abort.abort();
  await done;
  await third.closed;
});

Deno.test("balance() closes a connection whose client sends nothing within waitMs", async () => {
  using server = await slowServer();
  const { port, abort, done } = await balanced([server.target], { waitMs: 10 });
  const { closed } = await client(port, "");
  await closed;
  assert.deepEqual(server.arrivals, []);
  abort.abort();
  await done;
});

Deno.test("balance() closes connections without a response within answerMs, and serves a later one", async () => {
  using server = await slowServer();
  const { port, abort, done } = await balanced([server.target], { answerMs: 10 });
  const clients = await Promise.all(["1", "2", "3", "4"].map((name) => client(port, name)));
  await Promise.all(clients.map(({ closed }) => closed));
  let answer: string | undefined;
  // On a busy host, even an immediate response can miss answerMs.
  for (let tries = 0; answer === undefined && tries < 200; tries++) {
    const { read, closed } = await client(port, "fast");
    answer = await Promise.race([read(), closed.then(() => undefined)]);
  }
  assert.equal(answer, "to fast");
  abort.abort();
  await done;
});

Deno.test("readyProbe() uses one connection, and does not repeat a request without a response", async () => {
  const { crt, key } = await selfSignedServer({
    subject: { commonName: "kube-apiserver" },
    sans: sans(["127.0.0.1"]),
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
  let connections = 0;
  const statuses = [200, 500, 401, undefined];
  let requests = 0;
  /** Resolves with the request that gets no response. */
  const asked = Promise.withResolvers<void>();
  const server = https.createServer({ cert: crt, key: tlsKey(key) }, (_request, response) => {
    const status = requests < statuses.length ? statuses[requests] : 200;
    requests++;
    if (status === undefined) asked.resolve();
    else response.writeHead(status).end("ok");
  });
  server.on("connection", () => connections++);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as net.AddressInfo;
  const target = { host: "127.0.0.1", port };
  const abort = new AbortController();
  let late = Promise.withResolvers<void>();
  const probe = readyProbe(abort.signal, { sleep: () => late.promise });
  const found = [];
  for (let i = 0; i < 3; i++) found.push(await probe(target));
  const slow = probe(target);
  await asked.promise;
  late.resolve();
  found.push(await slow, await probe(target), await probe(target));
  assert.deepEqual(found, ["ready", "unready", "ready", "silent", "silent", "silent"]);
  assert.deepEqual({ connections, requests }, { connections: 1, requests: 4 });

  late = Promise.withResolvers();
  server.closeAllConnections();
  while (await probe(target) !== "ready");
  assert.equal(connections, 2);
  abort.abort();
  await new Promise((resolve) => server.close(resolve));
});

/** machined starts the real trustd when a client connects, and trustd exits when it is idle. */
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { launch } from "$ffi/launcher.ts";
import { FdPoller } from "$ffi/poller.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { createSecrets, generateConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { hoursMs } from "$lib/pki/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import { Latest, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { askTrustd } from "../../cmd/machined/identity/ask_trustd.ts";
import { TrustdCertificate, trustSettings } from "../../cmd/machined/identity/trust.ts";
import { toLaunchedProcess } from "../../cmd/machined/process/launcher.ts";
import { TRUSTD_IDLE_MS, trustdService } from "../../cmd/machined/process/trustd.ts";
import { AccessControl } from "../../cmd/trustd/access.ts";
import { roleLine } from "../../cmd/apid/testing/programs.ts";

const IDLE_MS = 1_500;
/** Ten of these pauses are longer than the idle time. */
const PAUSE_MS = 180;
const HOST = "127.0.0.11";
const STRANGER = "127.0.0.66";
const linux = { ignore: Deno.build.os !== "linux" };

const secrets = await createSecrets({ now: new Date() });
const endpoint = `https://${HOST}:6443`;
const config = generateConfig("controlplane", { clusterName: "test", endpoint, secrets });
const SETTINGS = (await trustSettings(config, {
  host: { hostname: "master-1", addresses: [HOST] },
  certificate: new TrustdCertificate(),
  controlPlanes: [],
  lifetimeMs: hoursMs(1),
  now: new Date(),
}))!;

function freePort(): number {
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  return listener.addr.port;
}

/**
 * Runs the trustd service with real processes, which keep the privileges of the test. By default
 * only the first health check runs, because one that coincides with an exit starts a new process.
 */
async function startService({ periodMs = hoursMs(1) } = {}) {
  const stack = new AsyncDisposableStack();
  const folder = stack.use(await tempDir());
  const poller = stack.use(new FdPoller());
  const program = { line: roleLine("trustd", ["--exchange", folder.path]), launches: 0 };
  const launcher = {
    async launch(_role: string, inheritedFd?: number) {
      program.launches++;
      const child = await launch({ workerUrl: "", poller }, {
        path: program.line[0]!,
        args: program.line.slice(1),
        env: Deno.env.toObject(),
        privileges: { uid: Deno.uid()!, gid: Deno.gid()!, unrestricted: true },
        inheritedFd,
      });
      return toLaunchedProcess(child);
    },
  };
  const logs = new LogStore();
  const port = freePort();
  const trustd = new Latest(SETTINGS);
  const inputs = { config: { running: new Latest({ config }) }, trustd, port, idleMs: IDLE_MS };
  const service = trustdService({ launcher, logs, poller }, inputs);
  const manager = new ServiceManager({ backoffMs: 20 });
  manager.load({ ...service, dependsOn: [], health: { ...service.health!, periodMs } });
  manager.start();
  stack.defer(() => manager.stop());
  const events = () => manager.status("trustd")!.events.map(({ message }) => message);
  const log = () => new TextDecoder().decode(logs.tail("trustd"));
  return {
    manager,
    checkHealth: () => service.health!.check(AbortSignal.timeout(60_000)),
    port,
    program,
    trustd,
    events,
    log,
    untilIdle: () => eventually(() => /\nidle: .*\n$/.test(log())),
    askCertificate: (token = SETTINGS.token) =>
      askTrustd({
        endpoints: [{ host: HOST, port }],
        ca: secrets.ca.crt,
        clusterCa: "",
        token,
        names: ["worker-1"],
        now: () => new Date(),
      }, AbortSignal.timeout(60_000)),
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

async function connectAsStranger(port: number): Promise<net.Socket> {
  const socket = net.connect({ host: HOST, port, localAddress: STRANGER });
  await once(socket, "connect");
  return socket.on("error", () => {}).resume();
}

Deno.test("a worker gets and renews its certificate after trustd has exited", linux, async () => {
  await using node = await startService();
  await node.untilIdle();
  const events = node.events();
  for (let exits = 1; exits <= 2; exits++) {
    await node.untilIdle();
    await node.checkHealth();
    assert.equal(node.program.launches, exits, "health checks must not start the process");
    assert.ok(node.manager.status("trustd")?.up);
    // A busy host can take longer to start trustd than one attempt waits. Workers retry too.
    await eventually(() => node.askCertificate());
  }
  await node.untilIdle();
  assert.deepEqual(node.manager.problems(), []);
  assert.deepEqual(node.events(), events, "an event would end the node's rest");
  await node.manager.stop();
  assert.equal(node.manager.status("trustd")?.state, "Finished");
  await eventually(() => connectAsStranger(node.port).then((one) => !one.destroy(), () => true));
});

Deno.test("health checks don't keep trustd running", linux, async () => {
  await using node = await startService({ periodMs: PAUSE_MS });
  await eventually(() => node.log().includes("\nidle: "));
});

Deno.test("strangers neither block workers nor make trustd restart", linux, async () => {
  await using node = await startService();
  await node.untilIdle();
  const silent = await Promise.all(Array.from({ length: 400 }, () => connectAsStranger(node.port)));
  await eventually(() => node.askCertificate());
  assert.match(node.log(), /refused (::ffff:)?127\.0\.0\.66:/, "trustd sees the caller's address");
  for (const socket of silent) socket.destroy();

  // A load balancer's probes.
  const { launches } = node.program;
  for (let probes = 0; probes < 10; probes++) {
    (await connectAsStranger(node.port)).destroy();
    await systemClock.sleep(PAUSE_MS);
  }
  assert.equal(node.program.launches, launches);
});

Deno.test("trustd keeps running while a caller keeps guessing", linux, async () => {
  await using node = await startService();
  await eventually(() => node.askCertificate());
  const guess = () => node.askCertificate("wrong").then(() => "signed", String);
  await eventually(async () => /the token does not match/.test(await guess()));
  const { launches } = node.program;
  for (let guesses = 0; guesses < 10; guesses++) {
    await systemClock.sleep(PAUSE_MS);
    await guess();
  }
  assert.equal(node.program.launches, launches);
});

Deno.test("trustd's rate limits recover completely within its idle time", () => {
  /** Counts the calls that get past the rate limits, from many addresses and with both tokens. */
  const admitted = (access: AccessControl, peers: readonly string[], token: string) =>
    peers.flatMap((peer) => Array.from({ length: 50 }, () => access.refusal(peer, token)))
      .filter((refusal) => !refusal?.isOverLimit).length;
  const oneNetwork = Array.from({ length: 20 }, (_, i) => `2001:db8::${i + 1}`);
  const manyNetworks = Array.from({ length: 20 }, (_, i) => `10.0.0.${i + 1}`);
  for (const peers of [["10.0.0.1"], oneNetwork, manyNetworks]) {
    for (const token of ["right", "wrong"]) {
      let nowMs = 0;
      const access = new AccessControl({ token: () => "right", nowMs: () => nowMs });
      const afterStart = admitted(access, peers, token);
      nowMs += TRUSTD_IDLE_MS;
      assert.equal(admitted(access, peers, token), afterStart);
    }
  }
});

Deno.test("new settings start an idle trustd, and a broken one is a problem", linux, async () => {
  await using node = await startService();
  await node.untilIdle();
  node.trustd.set({ ...SETTINGS });
  await systemClock.sleep(100);
  assert.equal(node.program.launches, 1, "equal settings are no change");

  node.program.line = roleLine("trustd", ["--unknown-flag"]);
  node.trustd.set({ ...SETTINGS, token: "new" });
  await eventually(() => node.manager.problems().map(problemId).includes("service.exited/trustd"));
  assert.equal(node.manager.status("trustd")?.up, false);
});

Deno.test("a trustd that exits successfully before its idle time has failed", linux, async () => {
  await using node = await startService();
  node.program.line = [Deno.execPath(), "--version"];
  await node.manager.restart("trustd");
  await eventually(() => node.events().some((event) => /too early, restarting in/.test(event)));
});

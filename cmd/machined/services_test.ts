import assert from "node:assert/strict";
import net from "node:net";
import { dirname } from "node:path/posix";
import { Code, createClient } from "@connectrpc/connect";
import { eventually } from "$lib/clock/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import {
  type ApidSettings,
  healthLineSocket,
  HealthState,
  serveHealthLine,
} from "$lib/daemon/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { type Routes, unixTransport } from "$lib/grpc/mod.ts";
import { createCa } from "$lib/pki/mod.ts";
import {
  EventRing,
  Latest,
  type LaunchedProcess,
  LogStore,
  type ProcessLauncher,
  ServiceManager,
} from "$lib/service/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import type { ServiceRole } from "./process/rights.ts";
import { type RunningConfig } from "./config/store.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { timeSetting } from "./settings/time.ts";
import {
  apidService,
  caProblem,
  componentHealth,
  DaemonInputs,
  dialHealth,
  networkdService,
  routerdService,
  timedService,
} from "./process/daemons.ts";
import { machinedService } from "./api/server.ts";

const BOOT = {
  cmdline: "talos.platform=metal ip=dhcp",
  previousHostEntry: "node-a",
  previousLinkNames: "eth0",
};
const linux = { ignore: Deno.build.os !== "linux" };
const asRoot = { ignore: Deno.build.os !== "linux" || Deno.uid() !== 0 };

/** Launches `cat` instead of each daemon, so that the log contains the settings from stdin. */
const catLauncher = programLauncher("/bin/cat");

function programLauncher(path: string, args: string[] = []): ProcessLauncher<ServiceRole> {
  return {
    launch(): Promise<LaunchedProcess> {
      const child = new Deno.Command(path, { args, stdin: "piped", stdout: "piped" }).spawn();
      return Promise.resolve({
        pid: child.pid,
        stdin: child.stdin,
        stdout: child.stdout,
        status: child.status,
        kill: (signal) => child.kill(signal),
      });
    },
  };
}

function setup() {
  const logs = new LogStore();
  const running = new Latest<RunningConfig>();
  const current = new Latest<ApidSettings>();
  const manager = new ServiceManager({
    events: new EventRing(),
    backoffMs: 20,
    stopLimitMs: 2_000,
  });
  const machine = {
    cmdline: KernelCmdline.parse(BOOT.cmdline),
    config: { running } as unknown as Parameters<typeof apidService>[1]["config"],
    ...new DaemonInputs(),
    sharedAddresses: { held: new Latest<readonly string[]>([]) },
    savedLinkNames: { previous: BOOT.previousLinkNames, keep: () => Promise.resolve() },
    savedHostEntry: { previous: BOOT.previousHostEntry, keep: () => Promise.resolve() },
    savedTime: { notBeforeMs: new Latest(7), keep: () => Promise.resolve() },
    identity: { current } as unknown as Parameters<typeof apidService>[1]["identity"],
  };
  const runner = { launcher: catLauncher, logs };
  const lines = (id: string) => new TextDecoder().decode(logs.tail(id)).split("\n").slice(0, -1);
  return { logs, running, current, manager, machine, runner, lines };
}

function configOf(machine: Record<string, unknown>): RunningConfig {
  return { text: "", config: { machine, cluster: {} } as unknown as RunningConfig["config"] };
}

async function setTime({ time }: Pick<DaemonInputs, "time">, { config }: RunningConfig) {
  const setting = timeSetting(time);
  await setting.apply(
    await setting.plan(config, {} as never),
    undefined,
    new AbortController().signal,
  );
}

Deno.test(
  "networkdService() starts without a configuration and gets each new one",
  linux,
  async () => {
    const { manager, machine, runner, lines } = setup();
    manager.load(networkdService(runner, machine));
    manager.start();
    await eventually(() => lines("networkd").length === 1);
    machine.network.set({ network: { hostname: "a" }, revision: 1 });
    await eventually(() => lines("networkd").length === 2);
    machine.sharedAddresses.held.set([]);
    machine.network.set({ network: { hostname: "b" }, revision: 2 });
    await eventually(() => lines("networkd").length === 3);
    machine.sharedAddresses.held.set(["10.5.0.250"]);
    await eventually(() => lines("networkd").length === 4);
    await manager.stop();
    assert.deepEqual(lines("networkd").map((line) => JSON.parse(line)), [
      { ...BOOT, configured: false, network: null, sharedAddresses: [] },
      { ...BOOT, configured: true, network: { hostname: "a" }, revision: 1, sharedAddresses: [] },
      { ...BOOT, configured: true, network: { hostname: "b" }, revision: 2, sharedAddresses: [] },
      {
        ...BOOT,
        configured: true,
        network: { hostname: "b" },
        revision: 2,
        sharedAddresses: ["10.5.0.250"],
      },
    ], "unchanged settings are not sent again");
  },
);

Deno.test(
  "timedService() follows the time servers of DHCP unless some are configured",
  linux,
  async () => {
    const { manager, machine, runner, lines } = setup();
    const status = new Latest<Pick<NetworkStatus, "timeServers">>();
    manager.load({ ...timedService(runner, { ...machine, status }), dependsOn: [] });
    manager.start();
    await eventually(() => lines("timed").length === 1);
    status.set({ timeServers: ["10.5.0.1"] });
    await eventually(() => lines("timed").length === 2);
    await setTime(machine, configOf({ time: { servers: ["ntp.example"] } }));
    await eventually(() => lines("timed").length === 3);
    await manager.stop();
    assert.deepEqual(
      lines("timed").map((line) => JSON.parse(line).servers.join()),
      ["pool.ntp.org", "10.5.0.1", "ntp.example"],
    );
  },
);

Deno.test(
  "timedService() gets the NTP servers from the configuration, from ip=, or the default",
  linux,
  async () => {
    const { manager, machine, runner, lines } = setup();
    manager.load(networkdService(runner, machine), timedService(runner, machine));
    manager.start("timed");
    await eventually(() => manager.status("timed")?.state === "Waiting");
    assert.equal(
      manager.status("timed")?.events[0]?.message,
      'Waiting for service "networkd" to be "up"',
    );
    await manager.stop();
    const alone = new ServiceManager();
    alone.load({ ...timedService(runner, machine), dependsOn: [] });
    alone.start();
    await eventually(() => lines("timed").length === 1);
    const ca = await createCa({
      kind: "ed25519",
      subject: {},
      now: new Date("2026-01-02T00:00:00Z"),
    });
    await setTime(machine, configOf({ ca, time: { servers: ["ntp.example"] } }));
    await eventually(() => lines("timed").length === 2);
    await alone.stop();
    await setTime(machine, configOf({}));
    const cmdline = KernelCmdline.parse("ip=:::::::::10.0.0.3");
    const booted = new ServiceManager();
    booted.load({ ...timedService(runner, { ...machine, cmdline }), dependsOn: [] });
    booted.start();
    await eventually(() => lines("timed").length === 3);
    await booted.stop();
    assert.deepEqual(lines("timed").map((line) => JSON.parse(line)), [
      {
        servers: ["pool.ntp.org"],
        disabled: false,
        configured: false,
        notBeforeMs: 7,
        casValidFromMs: 0,
      },
      {
        servers: ["ntp.example"],
        disabled: false,
        configured: true,
        notBeforeMs: 7,
        casValidFromMs: Date.UTC(2026, 0, 1),
      },
      {
        servers: ["10.0.0.3"],
        disabled: false,
        configured: true,
        notBeforeMs: 7,
        casValidFromMs: 0,
      },
    ]);
  },
);

Deno.test(
  "timedService() is skipped while the configuration disables it, and counts as up",
  linux,
  async () => {
    const { manager, machine, runner } = setup();
    manager.load({ ...timedService(runner, machine), dependsOn: [] });
    // Start the service without a configuration.
    manager.start();
    await eventually(() => manager.status("timed")?.state === "Running");
    await setTime(machine, configOf({ time: { disabled: true } }));
    assert.ok(await manager.restartIfOutdated("timed"));
    await manager.waitUp(["timed"], { timeoutMs: 60_000 });
    assert.equal(manager.status("timed")?.state, "Skipped");
    assert.ok(!await manager.restartIfOutdated("timed"));
    await setTime(machine, configOf({}));
    assert.ok(await manager.restartIfOutdated("timed"));
    await eventually(() => manager.status("timed")?.state === "Running");
    await manager.stop();
  },
);

Deno.test("timedService() can be started and restarted over the API, but not stopped", () => {
  const { machine, runner } = setup();
  const { apiStart, apiRestart, apiStop } = timedService(runner, machine);
  assert.deepEqual([apiStart, apiRestart, apiStop], [true, true, undefined]);
});

Deno.test(
  "apidService() starts without a certificate, gets each new one and keeps the key out of its logs and status",
  linux,
  async () => {
    const { manager, machine, runner, current, lines } = setup();
    manager.load(apidService(runner, machine));
    manager.start();
    await eventually(() => manager.status("apid")?.state === "Running");
    assert.deepEqual(lines("apid"), []);
    current.set({ mode: "node", identity: { ca: "CA", cert: "ONE", key: "SECRET" } });
    await eventually(() => lines("apid").length === 1);
    current.set({ mode: "node", identity: { ca: "CA", cert: "TWO", key: "SECRET" } });
    await eventually(() => lines("apid").length === 2);
    await manager.stop();
    const certs = lines("apid").map((line) => JSON.parse(line).identity.cert);
    assert.deepEqual(certs, ["ONE", "TWO"], "the log has only the output of cat");
    assert.deepEqual(lines("routerd"), []);
    assert.ok(!JSON.stringify(manager.list()).includes("SECRET"));
  },
);

Deno.test(
  "apidService() gets its certificate only when the firewall is loaded",
  linux,
  async () => {
    const { manager, machine, runner, current, lines } = setup();
    const daemonInputs = new DaemonInputs();
    current.set({ mode: "node", identity: { ca: "CA", cert: "ONE", key: "SECRET" } });
    manager.load(apidService(runner, { ...machine, daemonInputs }));
    manager.start();
    await eventually(() => lines("apid").length === 1);
    daemonInputs.firewall.set(true);
    await eventually(() => lines("apid").length === 2);
    await manager.stop();
    assert.deepEqual(lines("apid").map((line) => JSON.parse(line).mode), ["closed", "node"]);
  },
);

Deno.test(
  "apidService() writes lines with the prefix routerd: to routerd's log",
  linux,
  async () => {
    const { manager, machine, runner, lines } = setup();
    const launcher = programLauncher("/bin/sh", ["-c", "echo routerd: one; echo two; cat"]);
    manager.load(apidService({ ...runner, launcher }, machine), routerdService());
    manager.start();
    await eventually(() => lines("apid").length === 1);
    await eventually(() => manager.status("routerd")?.state === "Running");
    await manager.stop();
    assert.deepEqual([lines("routerd"), lines("apid")], [["one"], ["two"]]);
  },
);

Deno.test("caProblem() names the first CA to expire, from 60 days before its expiry", async () => {
  const days = (count: number) => count * 86_400_000;
  const issue = (lifetimeMs: number) =>
    createCa({ kind: "ed25519", subject: {}, now: new Date(0), lifetimeMs });
  const machine = { ca: await issue(days(3650)) };
  const cluster = { ca: await issue(days(3600)), etcd: { ca: { crt: "damaged", key: "" } } };
  const config = { machine, cluster } as unknown as RunningConfig["config"];
  const caWarning = (...args: Parameters<typeof caProblem>) => caProblem(...args)?.detail;
  assert.equal(caWarning(undefined, days(3600)), undefined);
  assert.equal(caWarning(config, days(3539)), undefined);
  assert.equal(caProblem(config, days(3541))?.code, "certificate.caExpiring");
  assert.equal(
    caWarning(config, days(3541)),
    "cluster.ca expires at 1979-11-10T00:00:00.000Z",
  );
  const etcd = { cluster: { etcd: cluster }, machine: {} } as unknown as RunningConfig["config"];
  assert.match(caWarning(etcd, days(3541)) ?? "", /^cluster\.etcd\.ca expires/);
});

Deno.test("networkdService() restarts a killed daemon with the same settings", linux, async () => {
  const { manager, machine, runner, lines } = setup();
  manager.load(networkdService(runner, machine));
  manager.start();
  for (const starts of [1, 2, 3]) {
    await eventually(() => lines("networkd").length === starts);
    const message = manager.status("networkd")!.events.findLast((e) =>
      e.state === "Running"
    )!.message;
    const pid = Number(/PID (\d+)\)$/.exec(message)?.[1]);
    assert.ok(pid > 1);
    if (starts < 3) Deno.kill(pid, "SIGKILL");
  }
  await manager.stop();
  assert.equal(new Set(lines("networkd")).size, 1);
});

Deno.test(
  "componentHealth() is healthy only if the daemon is ready and serving",
  linux,
  async () => {
    await using dir = await tempDir();
    const socket = `${dir.path}/component.sock`;
    const state = new HealthState();
    state.serving = false;
    const check = componentHealth(socket);
    const signal = () => AbortSignal.timeout(60_000);
    await assert.rejects(check(signal()));
    const server = await serveHealthLine(healthLineSocket(socket), state);
    await assert.rejects(check(signal()), /not ready/);
    state.ready = true;
    await assert.rejects(check(signal()), /not serving/);
    state.serving = true;
    await check(signal());
    await server.close();
    await assert.rejects(check(signal()), "unhealthy after the daemon has stopped");
  },
);

Deno.test("dialHealth() with close fails unless the server reacts to the connection", async () => {
  // It listens, but accepts nothing yet.
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const check = dialHealth({ host: "127.0.0.1", port: listener.addr.port }, "close");
  await assert.rejects(check(AbortSignal.timeout(300)), /timed out/);
  const checked = check(AbortSignal.timeout(60_000));
  for (let count = 0; count < 2; count++) (await listener.accept()).close();
  await checked;
});

Deno.test(
  "dialHealth() is healthy while a TCP or unix socket accepts connections",
  linux,
  async () => {
    await using dir = await tempDir();
    const path = `${dir.path}/some.sock`;
    const server = net.createServer((socket) => socket.destroy());
    await assert.rejects(dialHealth({ path })(AbortSignal.timeout(60_000)), /ENOENT/);
    await new Promise<void>((resolve) => server.listen(path, resolve));
    await dialHealth({ path })(AbortSignal.timeout(60_000));
    await new Promise((resolve) => server.close(resolve));
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const { port } = server.address() as net.AddressInfo;
    await dialHealth({ host: "127.0.0.1", port })(AbortSignal.timeout(60_000));
    await new Promise((resolve) => server.close(resolve));
    await assert.rejects(
      dialHealth({ host: "127.0.0.1", port })(AbortSignal.timeout(60_000)),
      /REFUSED/,
    );
  },
);

Deno.test(
  "machinedService() serves on a socket that only its client can use, also after a restart",
  asRoot,
  async () => {
    await using dir = await tempDir();
    const socket = `${dir.path}/run/machine.sock`;
    const caller = 51;
    const log: string[] = [];
    const handlers = {
      hostname: () => ({ messages: [{ hostname: "a" }] }),
      serviceStop: () => ({}),
      version: () => {
        throw new Error("outer", { cause: new Error("inner") });
      },
    };
    const manager = new ServiceManager();
    const maintenanceSocket = `${dir.path}/run/maintenance.sock`;
    const maintenance: Routes = (router) =>
      router.service(MachineService, {
        hostname: () => ({ messages: [{ hostname: "new" }] }),
        serviceStop: () => ({}),
      });
    manager.load(machinedService({
      handlers,
      maintenance,
      socket,
      maintenanceSocket,
      caller,
      log: (line) => log.push(line),
      warning: async () => "a value is ignored; a manifest is missing",
    }));
    manager.start();
    await manager.waitUp(["machined"], { timeoutMs: 60_000 });
    assert.equal(
      manager.status("machined")?.events.at(-1)?.message,
      "Health check warning: a value is ignored; a manifest is missing",
    );
    const file = await Deno.stat(socket);
    const directory = await Deno.stat(dirname(socket));
    assert.deepEqual([file.mode! & 0o777, file.uid], [0o600, caller]);
    assert.deepEqual([directory.mode! & 0o777, directory.uid, directory.gid], [0o750, 0, caller]);
    const client = () => createClient(MachineService, unixTransport(socket));
    assert.equal((await client().hostname({})).messages[0]?.hostname, "a");
    const maintenanceClient = createClient(MachineService, unixTransport(maintenanceSocket));
    assert.equal((await maintenanceClient.hostname({})).messages[0]?.hostname, "new");
    await assert.rejects(client().version({}));
    assert.match(log.join(), /Version failed: Error: outer[\s\S]*caused by Error: inner/);
    await manager.restart("machined");
    await manager.waitUp(["machined"], { timeoutMs: 60_000 });
    assert.equal((await client().hostname({})).messages[0]?.hostname, "a");
    const id = "x".repeat(17_000);
    for (const path of [socket, maintenanceSocket]) {
      const large = createClient(MachineService, unixTransport(path)).serviceStop({ id });
      await assert.rejects(large, { code: Code.ResourceExhausted });
    }
    await manager.stop();
  },
);

import assert from "node:assert/strict";
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { unixTransport } from "$lib/grpc/mod.ts";
import { EventRing, inProcess, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { MachineService, TaskEventSchema } from "$proto/machine/machine_pb.ts";
import { fromBinary } from "@bufbuild/protobuf";
import { preflightChecks } from "../preflight/checks.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";
import { machineService } from "./machine_service.ts";
import { BlockingCalls } from "./open_file.ts";
import { hostProc, processesApi } from "./statistics.ts";
import { assertRpcError, collect, serve, usedHeapBytes } from "./testing.ts";

const linux = { ignore: Deno.build.os !== "linux" };

const PARTS = {
  build: {
    tag: "v9.9.9",
    sha: "abc",
    built: "2026-01-01T00:00:00Z",
    runtime: "deno2 (x)",
    os: "linux",
    arch: "amd64",
  },
  platform: { name: "metal", mode: "metal" },
  hostname: () => "node-a",
  kmsg: { open: () => Promise.reject(new Error("no kernel log here")) },
  config: new ConfigStore(),
  changes: new ConfigChanges({
    config: new ConfigStore(),
    savedConfig: new SavedConfig(),
    power: { request: () => {} },
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    log: () => {},
    clock: systemClock,
  }),
  inventory: { system: () => Promise.resolve([]), "k8s.io": () => Promise.resolve([]) },
  usage: () => Promise.resolve(undefined),
};

/** The implemented methods. Update this list when you add or remove a method. */
const IMPLEMENTED = [
  "applyConfiguration",
  "cPUFreqStats",
  "cPUInfo",
  "containers",
  "copy",
  "diskStats",
  "diskUsage",
  "dmesg",
  "events",
  "generateClientConfiguration",
  "generateConfiguration",
  "hostname",
  "list",
  "loadAvg",
  "logs",
  "logsContainers",
  "memory",
  "mounts",
  "netstat",
  "networkDeviceStats",
  "processes",
  "read",
  "reboot",
  "restart",
  "serviceList",
  "serviceRestart",
  "serviceStart",
  "serviceStop",
  "shutdown",
  "stats",
  "systemStat",
  "version",
];

/** A machine service on a unix socket, with its dependencies. */
async function setUp() {
  const logs = new LogStore();
  const events = new EventRing();
  const services = new ServiceManager({ events, log: logs.writer("machined") });
  services.load(
    { id: "machined", run: inProcess(aborted) },
    { id: "timed", dependsOn: ["machined"], run: inProcess(aborted), apiRestart: true },
  );
  services.start();
  await services.waitUp(["machined", "timed"], { timeoutMs: 60_000 });
  const requests: string[] = [];
  const node = await serve(machineService({
    logs,
    events,
    services,
    ...PARTS,
    statfs: (path) => {
      if (path === "/proc") return Promise.reject(new Error("ENOSYS"));
      return Promise.resolve({ sizeBytes: 1_000, availableBytes: 400 });
    },
    power: { request: (action, origin) => requests.push(`${action} by ${origin}`) },
  }));
  return {
    ...node,
    logs,
    events,
    services,
    requests,
    async [Symbol.asyncDispose]() {
      await services.stop();
      await node[Symbol.asyncDispose]();
    },
  };
}

Deno.test(
  "machineService() returns the version, the hostname and the counters of the kernel",
  linux,
  async () => {
    await using node = await setUp();
    const { client } = node;
    const [version] = (await client.version({})).messages;
    assert.equal(version?.version?.tag, "v9.9.9");
    assert.equal(version?.version?.goVersion, "deno2 (x)");
    assert.equal(version?.platform?.mode, "metal");
    assert.equal((await client.hostname({})).messages[0]?.hostname, "node-a");
    const [memory] = (await client.memory({})).messages;
    assert.equal(Number(memory?.meminfo?.memtotal) * 1024, Deno.systemMemoryInfo().total);
    assert.ok((await client.loadAvg({})).messages.length === 1);
    const [cpus] = (await client.cPUInfo({})).messages;
    assert.equal(cpus?.cpuInfo.length, navigator.hardwareConcurrency);
    const [net] = (await client.networkDeviceStats({})).messages;
    assert.ok(net?.devices.some((device) => device.name === "lo"));
    assert.equal(net?.total?.rxBytes, net?.devices.reduce((sum, { rxBytes }) => sum + rxBytes, 0n));
    assert.equal((await client.diskStats({})).messages.length, 1);
    const [stat] = (await client.systemStat({})).messages;
    assert.ok(Math.abs(Number(stat?.bootTime) * 1000 + uptimeMs() - Date.now()) < 3_000);
  },
);

function uptimeMs(): number {
  return Number(Deno.readTextFileSync("/proc/uptime").split(" ")[0]) * 1000;
}

Deno.test(
  "machineService() lists the process of the test with its parent, threads and memory",
  linux,
  async () => {
    await using node = await setUp();
    const [{ processes = [] } = {}] = (await node.client.processes({})).messages;
    const own = processes.find((process) => process.pid === Deno.pid);
    assert.equal(own?.ppid, Deno.ppid);
    assert.equal(own?.executable, await Deno.readLink("/proc/self/exe"));
    assert.match(own?.args ?? "", /test/);
    assert.ok(own!.threads > 1 && own!.residentMemory > 10_000_000n && own!.cpuTime > 0);
    assert.deepEqual(
      processes.map((p) => p.pid),
      processes.map((p) => p.pid).toSorted((a, b) => a - b),
    );
  },
);

Deno.test("machineService() lists mounts, including one whose statfs fails", linux, async () => {
  await using node = await setUp();
  const [{ stats = [] } = {}] = (await node.client.mounts({})).messages;
  const at = (path: string) => stats.findLast((mount) => mount.mountedOn === path);
  assert.deepEqual([at("/")?.size, at("/")?.available], [1_000n, 400n]);
  assert.equal(at("/proc")?.size, 0n);
});

Deno.test(
  "machineService() lists services and restarts only a service that allows it",
  linux,
  async () => {
    await using node = await setUp();
    const { client } = node;
    const [{ services = [] } = {}] = (await client.serviceList({})).messages;
    assert.deepEqual(services.map((s) => [s.id, s.state]), [["machined", "Running"], [
      "timed",
      "Running",
    ]]);
    assert.equal(services[0]?.health?.unknown, true);
    const [first] = services[1]?.events?.events ?? [];
    assert.deepEqual([first?.state, first?.msg], [
      "Waiting",
      'Waiting for service "machined" to be "up"',
    ]);
    assert.ok(Math.abs(Number(first?.ts?.seconds) * 1000 - Date.now()) < 300_000);
    const [restarted] = (await client.serviceRestart({ id: "timed" })).messages;
    assert.equal(restarted?.resp, 'Service "timed" restarted');
    await assertRpcError(
      client.serviceRestart({ id: "machined" }),
      Code.FailedPrecondition,
      /^Cannot restart service "machined": this operation is not allowed through the API$/,
    );
    await assertRpcError(
      client.serviceStop({ id: "timed" }),
      Code.FailedPrecondition,
      /^Cannot stop service "timed": this operation is not allowed through the API$/,
    );
    await assertRpcError(
      client.serviceStart({ id: "x" }),
      Code.NotFound,
      /^service "x" does not exist on this node$/,
    );
  },
);

Deno.test(
  "machineService() passes on reboot and shutdown requests and responds",
  linux,
  async () => {
    await using node = await setUp();
    assert.equal((await node.client.reboot({})).messages.length, 1);
    assert.equal((await node.client.shutdown({})).messages.length, 1);
    assert.deepEqual(node.requests, ["reboot by API", "shutdown by API"]);
  },
);

Deno.test("machineService() implements exactly the listed methods", () => {
  const handlers = machineService({
    ...PARTS,
    logs: new LogStore(),
    events: new EventRing(),
    services: new ServiceManager(),
    power: { request: () => {} },
  });
  assert.deepEqual(Object.keys(handlers).toSorted(), IMPLEMENTED);
});

Deno.test("machineService() returns Unimplemented for other methods", linux, async () => {
  await using node = await setUp();
  await assertRpcError(node.client.bootstrap({}), Code.Unimplemented, /Bootstrap/);
  await assertRpcError(node.client.etcdMemberList({}), Code.Unimplemented, /EtcdMemberList/);
});

for (const tailLines of [0, 1, 10]) {
  Deno.test(
    `machineService() returns the last ${tailLines} lines of a log`,
    linux,
    async () => {
      await using node = await setUp();
      for (let i = 0; i < 100; i++) node.logs.append("machined", `line ${i}`);
      const stream = node.client.logs({ namespace: "system", id: "machined", tailLines });
      const { text, errors } = await collect(stream);
      assert.deepEqual(errors, []);
      assert.equal(text.split("\n").length - 1, tailLines);
      if (tailLines) assert.ok(text.endsWith("line 99\n"));
    },
  );
}

Deno.test(
  "machineService() follows a log, and delivers at least one new line within 200 ms",
  linux,
  async () => {
    await using node = await setUp();
    node.logs.append("machined", "old");
    const disconnect = new AbortController();
    const stream = node.client.logs(
      { namespace: "system", id: "machined", tailLines: 1, follow: true },
      { signal: disconnect.signal },
    )[Symbol.asyncIterator]();
    const next = async () => new TextDecoder().decode((await stream.next()).value?.bytes);
    assert.equal(await next(), "old\n");
    // A busy host may delay single lines.
    let fastestMs = Infinity;
    for (let i = 0; fastestMs >= 200 && i < 50; i++) {
      const started = performance.now();
      node.logs.append("machined", `new ${i}`);
      assert.equal(await next(), `new ${i}\n`);
      fastestMs = Math.min(fastestMs, performance.now() - started);
    }
    assert.ok(fastestMs < 200, `${fastestMs} ms`);
    disconnect.abort();
    await assert.rejects(stream.next());
  },
);

Deno.test("machineService() returns NotFound for an unknown log or container", linux, async () => {
  await using node = await setUp();
  const logs = (namespace: string, id: string) =>
    collect(node.client.logs({ namespace, id, tailLines: -1 }));
  await assertRpcError(
    logs("system", "nosuch"),
    Code.NotFound,
    /^log "nosuch" was not registered$/,
  );
  await assertRpcError(
    logs("k8s.io", "pod"),
    Code.NotFound,
    /^container "pod" was not found on this node$/,
  );
  await assertRpcError(
    logs("k8s.io", "kubelet"),
    Code.NotFound,
    /^log "kubelet" was not registered$/,
  );
  assert.equal((await logs("system", "timed")).text, "");
});

Deno.test(
  "machineService() streams events with their type URLs and refuses a malformed id",
  linux,
  async () => {
    await using node = await setUp();
    const id = node.events.publish(TaskEventSchema, { task: "mount" });
    node.events.publish(TaskEventSchema, { task: "format" });
    const disconnect = new AbortController();
    const stream = node.client.events({ tailId: id }, { signal: disconnect.signal })
      [Symbol.asyncIterator]();
    const { value } = await stream.next();
    assert.equal(value?.data?.typeUrl, "talos/runtime/machine.TaskEvent");
    assert.equal(fromBinary(TaskEventSchema, value!.data!.value).task, "format");
    disconnect.abort();
    await assert.rejects(stream.next());
    await assertRpcError(
      Array.fromAsync(node.client.events({ tailId: "x" })),
      Code.InvalidArgument,
      /"x" is not an event ID/,
    );
  },
);

Deno.test(
  "machineService() limits the memory for a client that does not read events, and reports the gap to it",
  linux,
  async () => {
    await using node = await setUp();
    const disconnect = new AbortController();
    node.logs.append("machined", "number 0 0");
    node.events.publish(TaskEventSchema, { task: "0" });
    // A separate connection has its own flow-control window.
    const client = createClient(MachineService, unixTransport(node.socket));
    const log = client.logs(
      { namespace: "system", id: "machined", tailLines: 1, follow: true },
      { signal: disconnect.signal },
    )[Symbol.asyncIterator]();
    const events = client.events({ tailEvents: 1 }, { signal: disconnect.signal })
      [Symbol.asyncIterator]();
    const [first, firstEvent] = await Promise.all([log.next(), events.next()]);
    assert.ok(!first.done && !firstEvent.done);
    const before = usedHeapBytes();
    for (let i = 1; i <= 100_000; i++) {
      node.logs.append("machined", `number ${i} ${"x".repeat(200)}`);
      node.events.publish(TaskEventSchema, { task: `${i} ${"x".repeat(200)}` });
      if (i % 1_000 === 0) await new Promise((resolve) => setTimeout(resolve, 0));
    }
    const grown = usedHeapBytes() - before;
    assert.ok(grown < 10_000_000, `holds ${grown} bytes more after 44 MB of events and lines`);
    let text = "";
    while (!/number 100000 x/.test(text.slice(-400))) {
      text += new TextDecoder().decode((await log.next()).value?.bytes);
    }
    const numbers = text.split("\n").slice(0, -1);
    const notes = numbers.filter((line) => /bytes of log lost: the reader was too slow/.test(line));
    assert.ok(notes.length > 0, "the gap is reported");
    let last = 0;
    let hasGap = false;
    for (const line of numbers) {
      const number = Number(/^number (\d+) /.exec(line)?.[1] ?? NaN);
      if (Number.isNaN(number)) hasGap = true;
      else {
        assert.ok(number === last + 1 || (hasGap && number > last), `${number} after ${last}`);
        [last, hasGap] = [number, false];
      }
    }
    await assert.rejects(async () => {
      while (!(await events.next()).done);
    }, (error) => {
      assert.equal((error as ConnectError).code, Code.DataLoss);
      assert.match((error as ConnectError).rawMessage, /events behind after event/);
      return true;
    });
    disconnect.abort();
  },
);

Deno.test("processesApi() shows only the start of long command lines", async () => {
  const stat = `7 (a) R 1 ${"0 ".repeat(48)}`;
  const lengthsOf = async (count: number) => {
    const { processes } = processesApi({
      listProc: () => Promise.resolve(Array.from({ length: count }, (_, at) => `${at + 1}`)),
      readProc: (path, maxBytes = Infinity) =>
        Promise.resolve(path.endsWith("/stat") ? stat : "x".repeat(Math.min(maxBytes, 2_000_000))),
      readProcLink: () => Promise.resolve("/a"),
    });
    const { messages } = await (processes as () => Promise<{
      messages: { processes: { args: string }[] }[];
    }>)();
    return messages[0]?.processes.map(({ args }) => args.length) ?? [];
  };
  assert.deepEqual(await lengthsOf(2), [32_768, 32_768]);
  const lengths = await lengthsOf(10_000);
  assert.equal(lengths.at(-1), 104);
  assert.ok(lengths.reduce((sum, length) => sum + length) < 2 * 1024 * 1024);
});

Deno.test("hostProc() reads only the requested part of a file", linux, async () => {
  const { readProc } = hostProc(new BlockingCalls());
  const whole = await readProc("self/cmdline");
  assert.ok(whole.length > 4);
  assert.equal(await readProc("self/cmdline", 4), whole.slice(0, 4));
});

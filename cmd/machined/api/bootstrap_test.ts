import assert from "node:assert/strict";
import { Code } from "@connectrpc/connect";
import { aborted } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { inProcess, ServiceManager } from "$lib/service/mod.ts";
import { DataDirectory } from "../etcd/data.ts";
import { Sequencer } from "../init/sequencer.ts";
import { bootstrapApi, type BootstrapApiDeps } from "./bootstrap.ts";
import { assertRpcError, clientOf } from "./testing.ts";

const NO_PEERS: BootstrapApiDeps["access"] = {
  others: () => Promise.reject(new Error("nobody")),
  findRunning: () => Promise.resolve(undefined),
  endpointAnswers: () => Promise.resolve(false),
};
const RUNNING: BootstrapApiDeps["access"] = {
  ...NO_PEERS,
  findRunning: ([host]) => Promise.resolve(`https://${host}:2379`),
};

async function setUp(changes: Partial<BootstrapApiDeps> = {}) {
  const directory = await tempDir();
  const data = new DataDirectory(`${directory.path}/etcd`);
  await data.make();
  await Deno.writeTextFile(`${data.path}/leftover`, "");
  const bootstrap = { requested: false, forced: false };
  const services = new ServiceManager();
  const starts: boolean[] = [];
  services.load({
    id: "etcd",
    prepare: () => {
      starts.push(bootstrap.requested);
      return Promise.resolve();
    },
    run: inProcess(aborted),
  });
  services.start();
  await services.waitUp(["etcd"], { timeoutMs: 60_000 });
  const lines: string[] = [];
  const restored: boolean[] = [];
  const client = clientOf(bootstrapApi({
    services,
    data,
    bootstrap,
    isControlPlane: () => true,
    hasEtcd: () => true,
    access: NO_PEERS,
    wasMember: () => Promise.resolve(false),
    controlPlanes: () => Promise.resolve(["10.5.0.3"]),
    snapshotFile: { exists: () => Promise.resolve(true) },
    beforeJoining: () => Promise.resolve(),
    restoreFrom: ({ skipHashCheck }) => {
      restored.push(skipHashCheck);
      return Promise.resolve();
    },
    sequencer: new Sequencer({ log: (line) => lines.push(line), report: () => {} }),
    log: (line) => lines.push(line),
    ...changes,
  }));
  return {
    client,
    bootstrap,
    data,
    starts,
    lines,
    restored,
    async done() {
      const isEnd = (line: string) => /^bootstrap sequence: (done|failed)/.test(line);
      while (!lines.some(isEnd)) await new Promise((resolve) => setTimeout(resolve, 5));
    },
    async [Symbol.asyncDispose]() {
      await services.stop();
      await directory[Symbol.asyncDispose]();
    },
  };
}

Deno.test("bootstrapApi() restarts etcd as the first member, with an empty data directory", async () => {
  await using node = await setUp();
  assert.equal((await node.client.bootstrap({})).messages.length, 1);
  await node.done();
  assert.deepEqual(node.starts, [false, true]);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(node.data.path)), []);
  assert.deepEqual(node.restored, []);
});

Deno.test("bootstrapApi() restores a snapshot first if the request asks for it", async () => {
  await using node = await setUp();
  await node.client.bootstrap({ recoverEtcd: true, recoverSkipHashCheck: true });
  await node.done();
  assert.deepEqual(node.restored, [true]);
  assert.deepEqual(node.starts, [false, true]);
});

Deno.test("bootstrapApi() fails with the reason of a failed restore, and allows another one", async () => {
  const errors = [new Error("no space left on device")];
  await using node = await setUp({
    restoreFrom: () => errors.length > 0 ? Promise.reject(errors.pop()) : Promise.resolve(),
  });
  const restore = () => node.client.bootstrap({ recoverEtcd: true });
  await assertRpcError(restore(), Code.FailedPrecondition, /^Cannot restore etcd: no space left/);
  await restore();
  assert.equal(node.starts.at(-1), true, "etcd has started before the call returns");
});

Deno.test("bootstrapApi() fails if etcd keeps exiting after a restore or with force", async () => {
  for (const request of [{ recoverEtcd: true }, { force: true }]) {
    const services = new ServiceManager();
    services.load({
      id: "etcd",
      run: inProcess(() => Promise.reject(new Error("panic: page 7"))),
      health: { check: () => Promise.reject(new Error("down")) },
    });
    await using node = await setUp({ services });
    const failure = /etcd failed to start: .*panic: page 7/;
    await assertRpcError(node.client.bootstrap(request), Code.FailedPrecondition, failure)
      .finally(() => services.stop());
  }
});

Deno.test("bootstrapApi() refuses a second bootstrap and keeps the data of the member", async () => {
  await using node = await setUp();
  await Deno.mkdir(`${node.data.path}/member/wal`, { recursive: true });
  await Deno.writeTextFile(`${node.data.path}/member/wal/0.wal`, "all there is");
  await assertRpcError(
    node.client.bootstrap({}),
    Code.AlreadyExists,
    /this node already has etcd data/,
  );
  assert.equal(await Deno.readTextFile(`${node.data.path}/member/wal/0.wal`), "all there is");
  assert.deepEqual(node.starts, [false]);
});

Deno.test("bootstrapApi() refuses while etcd runs on another control plane", async () => {
  await using node = await setUp({ access: RUNNING });
  const message = /already bootstrapped: etcd is running at https:\/\/10\.5\.0\.3/;
  await assertRpcError(node.client.bootstrap({}), Code.AlreadyExists, message);
  assert.deepEqual(node.starts, [false]);
});

Deno.test("bootstrapApi() refuses while a member without a majority runs on another control plane", async () => {
  const findRunning: typeof RUNNING.findRunning = (
    [host],
    _signal,
    { needsMajority = true } = {},
  ) => Promise.resolve(needsMajority ? undefined : `https://${host}:2379`);
  await using node = await setUp({ access: { ...NO_PEERS, findRunning } });
  await assertRpcError(
    node.client.bootstrap({}),
    Code.AlreadyExists,
    /restore etcd from a snapshot/,
  );
  assert.deepEqual(node.starts, [false]);
});

Deno.test("bootstrapApi() recovers a snapshot beside a healthy etcd only with force", async () => {
  await using node = await setUp({ access: RUNNING });
  for (const request of [{ recoverEtcd: true }, { force: true }]) {
    await assertRpcError(node.client.bootstrap(request), Code.AlreadyExists, /etcd is running/);
  }
  await node.client.bootstrap({ recoverEtcd: true, force: true });
  await node.done();
  assert.deepEqual(node.restored, [false]);
});

for (
  const [when, changes, message] of [
    ["on a former member", { wasMember: () => Promise.resolve(true) }, /--recover-from.*--force/],
    [
      "while the endpoint responds",
      { access: { ...NO_PEERS, endpointAnswers: () => Promise.resolve(true) } },
      /already responds at cluster.controlPlane.endpoint.*--force/,
    ],
  ] as const
) {
  Deno.test(`bootstrapApi() needs a snapshot or force ${when}`, async () => {
    for (const request of [{ recoverEtcd: true, force: false }, { force: true }]) {
      await using node = await setUp(changes);
      await assertRpcError(node.client.bootstrap({}), Code.FailedPrecondition, message);
      await node.client.bootstrap(request);
      await node.done();
      assert.deepEqual(node.bootstrap, {
        requested: true,
        forced: request.force,
        fault: undefined,
      });
    }
  });
}

for (
  const { name, changes, code, message } of [
    {
      name: "on a worker",
      changes: { isControlPlane: () => false },
      code: Code.FailedPrecondition,
      message: /^Cannot bootstrap a worker: select a control plane node$/,
    },
    {
      name: "while the node boots",
      changes: { hasEtcd: () => false },
      code: Code.FailedPrecondition,
      message: /still booting/,
    },
    {
      name: "in a cluster that is already bootstrapped",
      changes: {
        access: { ...NO_PEERS, others: () => Promise.resolve(["https://10.5.0.3:2379"]) },
      },
      code: Code.AlreadyExists,
      message: /already bootstrapped: etcd is running at https:\/\/10\.5\.0\.3/,
    },
    {
      name: "from a missing snapshot",
      changes: { snapshotFile: { exists: () => Promise.resolve(false) } },
      code: Code.FailedPrecondition,
      message: /there is no snapshot/,
    },
  ]
) {
  Deno.test(`bootstrapApi() refuses ${name}`, async () => {
    await using node = await setUp(changes);
    await assertRpcError(node.client.bootstrap({ recoverEtcd: true }), code, message);
    assert.deepEqual(node.starts, [false]);
  });
}

Deno.test("etcdErase() erases only if confirmed, and withdraws an earlier bootstrap", async () => {
  await using node = await setUp();
  await Deno.mkdir(`${node.data.path}/member/wal/0`, { recursive: true });
  node.bootstrap.requested = node.bootstrap.forced = true;
  const hadData = async (confirm: boolean) =>
    (await node.client.etcdErase({ confirm })).messages[0]?.hadData;
  assert.deepEqual(await Array.fromAsync([false, true, true], hadData), [true, true, false]);
  assert.deepEqual([node.bootstrap.requested, node.bootstrap.forced], [false, false]);
});

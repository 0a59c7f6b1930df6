import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { until } from "$lib/grpc/testing.ts";
import { TestDisk } from "../release/testing.ts";
import type { Slots } from "../release/slots.ts";
import { PowerRequests } from "../init/power.ts";
import { Sequencer } from "../init/sequencer.ts";
import type { ResetOrder } from "../sequences/reset.ts";
import type { LeaveOrder, UpgradeOrder } from "../sequences/upgrade.ts";
import { testConfig } from "../testing.ts";
import type { Machine } from "../machine.ts";
import { lifecycleApi, type LifecycleDeps, lifecycleDeps, powerApi } from "./lifecycle.ts";
import { clientOf } from "./testing.ts";

/** Returns a client of the lifecycle API, with fakes that record their calls. */
function setUp(slots: Slots | undefined, more: Partial<LifecycleDeps> = {}) {
  const done: string[] = [];
  const sequencer = new Sequencer({ log: () => {}, report: () => {} });
  const sequence = (name: string) => {
    const task = { name, run: () => void done.push(name) };
    return { name, phases: [{ name, tasks: [task] }] };
  };
  const orders: (UpgradeOrder & LeaveOrder | ResetOrder)[] = [];
  const power = new PowerRequests();
  power.next().then(({ action, origin }) => done.push(`${action}: ${origin}`));
  const deps: LifecycleDeps = {
    config: { rebootsUnlessConfirmed: false },
    releases: { slots, onTrial: false },
    systemDisk: async () => undefined,
    installer: {
      fetch: async (image) => {
        done.push(`fetch ${image}`);
        return { reference: image, digest: "sha256:0", version: "v2.0.0" };
      },
      forget: async () => void done.push("forget"),
    },
    installImage: () => "registry/installer:configured",
    version: "v0.1.0",
    healthyParts: async () => ({ services: ["kubelet"] }),
    acquireUpgradeLock: async () => undefined,
    resetFault: () => undefined,
    checkLeave: async () => {},
    sequencer,
    sequences: {
      upgrade(order) {
        orders.push(order);
        return sequence("upgrade");
      },
      repair({ disk, installer }) {
        return sequence(`repair ${disk} with ${installer.reference}`);
      },
      stageUpgrade({ preserve, stageWipe }) {
        const { name, phases } = sequence("stageUpgrade");
        const wipe = { name: "stageWipe", tasks: [{ name: "stageWipe", run: stageWipe }] };
        return { name, phases: preserve ? phases : [wipe, ...phases] };
      },
      reset(order) {
        orders.push(order);
        return sequence("reset");
      },
    },
    power,
    log: () => {},
    ...more,
  };
  return { done, orders, power, client: clientOf(lifecycleApi(deps)) };
}

const LOCK = {
  lost: new AbortController().signal,
  ended: new Promise<void>(() => {}),
  release: () => {},
};

const refused = (message: RegExp, code = Code.FailedPrecondition) => (error: unknown) => {
  assert.ok(error instanceof ConnectError);
  assert.match(error.rawMessage, message);
  assert.equal(error.code, code);
  return true;
};

Deno.test("upgrade() verifies the given image, then runs the sequence with the list of healthy services", async () => {
  await using disk = await TestDisk.make();
  const { done, orders, client } = setUp(disk.booted("a"));
  const { messages } = await client.upgrade({ image: "registry/installer:v2.0.0", preserve: true });
  assert.equal(messages[0]?.ack, "Upgrade accepted");
  assert.deepEqual(done, ["fetch registry/installer:v2.0.0", "upgrade"]);
  const [order] = orders as [UpgradeOrder & LeaveOrder];
  assert.deepEqual([order.preserve, order.healthyParts], [true, { services: ["kubelet"] }]);
});

Deno.test("upgrade() keeps /var for a client with the header runtime, also when it is staged", async () => {
  for (const headers of [{ runtime: "Talos" }, {}]) {
    await using disk = await TestDisk.make();
    const slots = disk.booted("a");
    const direct = setUp(slots);
    await direct.client.upgrade({}, { headers });
    assert.equal((direct.orders[0] as LeaveOrder).preserve, "runtime" in headers);
    const staged = setUp(slots);
    await staged.client.upgrade({ stage: true }, { headers });
    await until("staged", () => staged.done.includes("stageUpgrade"));
    assert.equal((await slots.takeStaged())?.preserve, "runtime" in headers);
  }
});

Deno.test("upgrade() uses the image from the configuration if none is given", async () => {
  await using disk = await TestDisk.make();
  const { done, client } = setUp(disk.booted("a"));
  await client.upgrade({});
  assert.equal(done[0], "fetch registry/installer:configured");
});

Deno.test("upgrade() does not erase an EPHEMERAL that a reset must not erase", async () => {
  await using disk = await TestDisk.make();
  const { done, client } = setUp(disk.booted("a"), { resetFault: (labels) => `keep ${labels}` });
  await assert.rejects(client.upgrade({ preserve: false }), refused(/^keep EPHEMERAL$/));
  await client.upgrade({ preserve: true });
  assert.equal(done.at(-1), "upgrade");
});

Deno.test("upgrade() installs an older release only if its image is given", async () => {
  await using disk = await TestDisk.make();
  const { done, client } = setUp(disk.booted("a"), {
    version: "v0.2.0",
    installer: {
      fetch: (reference) => Promise.resolve({ reference, digest: "sha256:0", version: "v0.1.0" }),
      forget: async () => void done.push("forget"),
    },
  });
  const message = /^Cannot upgrade: machine.install.image is v0.1.0, older than the running v0.2.0/;
  await assert.rejects(client.upgrade({}), refused(message));
  assert.deepEqual(done, ["forget"]);
  await client.upgrade({ image: "registry/installer:v0.1.0" });
  assert.equal(done.at(-1), "upgrade");
});

for (const preserve of [true, false]) {
  Deno.test(`upgrade() saves a staged upgrade with its digest in META and runs the sequence for it (preserve: ${preserve})`, async () => {
    await using disk = await TestDisk.make();
    const slots = disk.booted("a");
    const { done, client } = setUp(slots);
    await client.upgrade({ image: "registry/installer:v2.0.0", preserve, stage: true });
    await until("staged", () => done.at(-1) === "stageUpgrade");
    assert.deepEqual(await slots.takeStaged(), {
      image: "registry/installer:v2.0.0@sha256:0",
      preserve,
      healthyParts: { services: ["kubelet"] },
    });
  });
}

Deno.test("upgrade() runs no sequence if the image is refused", async () => {
  await using disk = await TestDisk.make();
  const { done, client } = setUp(disk.booted("a"), {
    installer: {
      fetch: () => Promise.reject(new Error('Cannot use installer image "x": corrupt')),
      forget: async () => {},
    },
  });
  await assert.rejects(
    client.upgrade({ image: "x" }),
    refused(/^Cannot use installer image/),
  );
  assert.deepEqual(done, []);
});

Deno.test("upgrade() is refused if etcd would lose its quorum, unless it is forced", async () => {
  await using disk = await TestDisk.make();
  const acquireUpgradeLock = () => Promise.reject(new Error("too few etcd members"));
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const { done, client } = setUp(disk.booted("a"), { acquireUpgradeLock, log });
  await assert.rejects(client.upgrade({ image: "x" }), refused(/^too few etcd members$/));
  assert.deepEqual(done, ["fetch x", "forget"]);
  assert.ok(!logged.some((line) => /forced/.test(line)));
  await client.upgrade({ image: "x", force: true });
  assert.equal(done.at(-1), "upgrade");
  assert.ok(logged.some((line) => /^forced upgrade/.test(line)));
});

Deno.test("upgrade() and rollback() are refused on a machine that was not started from a slot", async () => {
  const { client } = setUp(undefined);
  const message =
    /did not boot from an installed release; put its disk first in the firmware's boot order/;
  await assert.rejects(client.upgrade({ image: "x" }), refused(message));
  await assert.rejects(client.rollback({}), refused(message));
});

Deno.test("upgrade() with force repairs the disk of a machine that was started from other media", async () => {
  const systemDisk = async () => "/dev/vda";
  const { done, client } = setUp(undefined, { systemDisk });
  await assert.rejects(client.upgrade({}), refused(/if the disk does not boot, .*--force/));
  assert.deepEqual(done, []);
  await client.upgrade({ image: "x", force: true });
  assert.deepEqual(done, ["fetch x", "repair /dev/vda with x"]);
  await using disk = await TestDisk.make();
  const installed = setUp(disk.booted("a"), { systemDisk });
  await installed.client.upgrade({ image: "x", force: true });
  assert.deepEqual(installed.done, ["fetch x", "upgrade"]);
});

Deno.test("upgrade() does not replace the last release that worked while the running one is on trial", async () => {
  await using disk = await TestDisk.make();
  // With panic=0, the machine stays up although the boot has failed.
  const { done, client } = setUp(undefined, {
    releases: { slots: disk.booted("b"), onTrial: true },
  });
  await assert.rejects(client.upgrade({ image: "x", force: true }), refused(/is still on trial/));
  assert.deepEqual(done, []);
});

Deno.test("upgrade() is refused if the machine could not fall back", async () => {
  await using disk = await TestDisk.make();
  const { done, client } = setUp(disk.booted("a"), { fallbackFault: "U-Boot" });
  await assert.rejects(client.upgrade({ force: true }), refused(/^Cannot upgrade: U-Boot$/));
  assert.deepEqual(done, []);
});

Deno.test("upgrade() and reset() are refused while an unconfirmed configuration could reboot the machine", async () => {
  await using disk = await TestDisk.make();
  const config = { rebootsUnlessConfirmed: true };
  const { done, client } = setUp(disk.booted("a"), { config });
  const message = /would reboot the node; confirm the change with/;
  await assert.rejects(client.upgrade({ image: "x" }), refused(message));
  await assert.rejects(client.reset({ graceful: false }), refused(message));
  assert.deepEqual(done, []);
});

Deno.test("reset() and upgrade() are not interrupted by a reboot or by each other", async () => {
  await using disk = await TestDisk.make();
  for (const work of ["reset", "upgrade"] as const) {
    const { client, power, orders } = setUp(disk.booted("a"));
    await (work === "reset" ? client.reset({}) : client.upgrade({}));
    const machine = clientOf(powerApi({ power }));
    const message = new RegExp(`would interrupt the running ${work}; try again`);
    await assert.rejects(machine.reboot({}), refused(message));
    await assert.rejects(machine.shutdown({}), refused(message));
    await assert.rejects(client.reset({}), refused(message));
    const busy = refused(
      new RegExp(`the node is busy with another operation \\(${work}\\)`),
      Code.Unavailable,
    );
    await assert.rejects(client.upgrade({}), busy);
    await assert.rejects(client.rollback({}), busy);
    assert.equal(orders.length, 1);
    assert.equal(power.requested, false);
  }
});

Deno.test("reset() is refused when the machine reboots, and a refused reset does not prevent a reboot", async () => {
  const { client, power, orders } = setUp(undefined, {
    checkLeave: () => Promise.reject(new Error("not healthy")),
  });
  await assert.rejects(client.reset({ graceful: true }), refused(/not healthy/));
  await clientOf(powerApi({ power })).reboot({});
  await assert.rejects(client.reset({}), refused(/the node is rebooting or shutting down$/));
  assert.deepEqual(orders, []);
});

Deno.test("upgrade() is refused while a sequence runs", async () => {
  await using disk = await TestDisk.make();
  const sequencer = { running: "boot", run: () => Promise.resolve() };
  const { client } = setUp(disk.booted("a"), { sequencer });
  const busy = refused(/the node is busy with/, Code.Unavailable);
  await assert.rejects(client.upgrade({ image: "x" }), busy);
});

Deno.test("upgrade() that fails releases the upgrade lock, records the cause and reboots the machine", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  let released = false;
  const { done, client } = setUp(slots, {
    sequencer: { running: undefined, run: () => Promise.reject(new Error("the disk is full")) },
    acquireUpgradeLock: async () => ({ ...LOCK, release: () => void (released = true) }),
  });
  await client.upgrade({ image: "x" });
  await until("rebooted", () => done.some((one) => one.startsWith("reboot")));
  assert.equal(done.at(-1), "reboot: the failed upgrade sequence");
  assert.equal(released, true);
  const { version, slot, state, cause } = await slots.record() ?? {};
  assert.deepEqual([version, slot, state, cause], ["v2.0.0", "b", "failed", "the disk is full"]);
});

Deno.test("upgrade() that fails reboots the machine with the reason although its disk does not respond", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const { client, power } = setUp(slots, {
    sequencer: {
      running: undefined,
      run() {
        slots.record = () => new Promise(() => {});
        return Promise.reject(new Error("I/O error"));
      },
    },
    undoMs: 10,
  });
  await client.upgrade({ image: "x" });
  assert.deepEqual(await power.next(), {
    action: "reboot",
    origin: "the failed upgrade sequence",
    failure: "upgrade failed: I/O error",
  });
});

Deno.test("upgrade() that fails keeps the upgrade record that the sequence has saved", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const installed = {
    version: "v2.0.0",
    slot: "b",
    from: "v1.0.0",
    state: "trying",
    services: [],
  } as const;
  const { done, client } = setUp(slots, {
    sequencer: {
      running: undefined,
      async run() {
        await slots.saveRecord(installed);
        throw new Error("/dev/vda4 is not wiped");
      },
    },
  });
  await client.upgrade({ image: "x" });
  await until("rebooted", () => done.some((one) => one.startsWith("reboot")));
  assert.deepEqual(await slots.record(), installed);
});

Deno.test("upgrade() releases the upgrade lock and the image if it fails before the sequence starts", async () => {
  await using disk = await TestDisk.make();
  let released = false;
  const { done, client } = setUp(disk.booted("a"), {
    acquireUpgradeLock: async () => ({ ...LOCK, release: () => void (released = true) }),
    healthyParts: () => Promise.reject(new Error("no response")),
  });
  await assert.rejects(client.upgrade({ image: "r/i:v2.0.0", preserve: true }));
  assert.equal(released, true);
  assert.deepEqual(done, ["fetch r/i:v2.0.0", "forget"]);
});

Deno.test("upgrade() that is staged and fails is not repeated by the next boot", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const { done, client } = setUp(slots, {
    sequencer: { running: undefined, run: () => Promise.reject(new Error("etcd cannot be left")) },
  });
  await client.upgrade({ image: "x", stage: true });
  await until("rebooted", () => done.some((one) => one.startsWith("reboot")));
  assert.equal(done.at(-1), "reboot: the failed stageUpgrade sequence");
  assert.equal(await slots.takeStaged(), undefined);
  assert.equal((await slots.record())?.cause, "etcd cannot be left");
});

Deno.test("upgrade() that is staged and fails never makes the next boot erase data, even if META does not respond", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  slots.takeStaged = () => new Promise(() => {});
  const { client, power } = setUp(slots, {
    sequencer: { running: undefined, run: () => Promise.reject(new Error("etcd cannot be left")) },
    undoMs: 10,
  });
  await client.upgrade({ image: "x", stage: true });
  assert.equal((await power.next()).action, "reboot");
  assert.equal((await disk.booted("a").takeStaged())?.preserve, true);
});

Deno.test("upgrade() waits for the upgrade lock again if it was lost during the upgrade", async () => {
  await using disk = await TestDisk.make();
  const lost = new AbortController();
  const answers = [
    async () => ({ ...LOCK, lost: lost.signal }),
    async () => LOCK,
  ];
  const waits: number[] = [];
  const { orders, client } = setUp(disk.booted("a"), {
    acquireUpgradeLock: ({ waitMs }) => {
      waits.push(waitMs);
      return answers.shift()!();
    },
  });
  await client.upgrade({ image: "x" });
  const [{ keepLock }] = orders as [UpgradeOrder & LeaveOrder];
  const { signal } = new AbortController();
  await keepLock(signal);
  assert.equal(waits.length, 1, "it still has the lock");
  lost.abort();
  await keepLock(signal);
  await keepLock(signal);
  assert.equal(waits.length, 2);
  assert.ok(waits[1]! > 20 * 60_000, `${waits}`);
});

Deno.test("rollback() selects the other release and reboots, or fails if there is none", async () => {
  await using one = await TestDisk.make();
  await assert.rejects(
    setUp(one.booted("a")).client.rollback({}),
    refused(/slot B is empty/),
  );
  await using two = await TestDisk.make({ upgraded: true });
  const { done, client } = setUp(two.booted("b"));
  await client.rollback({});
  assert.deepEqual(done, ["reboot: API (rollback)"]);
});

async function bootSelection(slots: Slots) {
  return [await slots.entries(), await slots.record()];
}

Deno.test("rollback() leaves the running release selected if the drain is refused", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const slots = disk.booted("b");
  const before = await bootSelection(slots);
  const { client, done, power } = setUp(slots);
  power.drain = () => Promise.reject(new Error("cannot evict pod a"));
  const message = /^Cannot roll back: cannot evict pod a; use 'talosctl rollback --force'/;
  await assert.rejects(client.rollback({}), refused(message));
  assert.deepEqual([await bootSelection(slots), done, power.work], [before, [], undefined]);
});

Deno.test("rollback() selects the running release again if the drain fails after the response", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const slots = disk.booted("b");
  const before = await bootSelection(slots);
  const { client, done, power } = setUp(slots);
  const drain = Promise.withResolvers<void>();
  power.drain = (_work, onAllowed) => {
    onAllowed();
    return drain.promise;
  };
  await client.rollback({});
  assert.notDeepEqual(await bootSelection(slots), before);
  drain.reject(new Error("cannot evict pod a"));
  await power.workEnded();
  assert.deepEqual([await bootSelection(slots), done, power.work], [before, [], undefined]);
});

Deno.test("rollback() with force reboots without waiting for a drain", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const { client, done, power } = setUp(disk.booted("b"));
  power.drain = () => Promise.reject(new Error("cannot evict pod a"));
  await client.rollback({ force: true });
  assert.deepEqual([done, power.work], [["reboot: API (rollback)"], undefined]);
});

Deno.test("rollback() interrupts a boot that hangs, but not a staged upgrade", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const busyWith = (running: string) => ({ sequencer: { running, run: () => Promise.resolve() } });
  const staged = setUp(disk.booted("b"), busyWith("install"));
  const busy = refused(
    /the node is busy with another operation \(install\); try again later$/,
    Code.Unavailable,
  );
  await assert.rejects(staged.client.rollback({}), busy);
  const { done, client } = setUp(disk.booted("b"), busyWith("boot"));
  await client.rollback({});
  assert.deepEqual(done, ["reboot: API (rollback)"]);
});

Deno.test("rollback() does not prevent a reboot if the disk does not respond", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const slots = disk.booted("b");
  let signal: AbortSignal | undefined;
  slots.rollback = (given) => {
    signal = given;
    return new Promise(() => {});
  };
  const { client, power } = setUp(slots, { undoMs: 10 });
  await assert.rejects(client.rollback({}));
  assert.equal(power.work, undefined);
  assert.equal(signal?.aborted, true, "the rollback could still take effect");
});

Deno.test("reset() accepts only the labels of system partitions", async () => {
  const { orders, client } = setUp(undefined);
  const spec = (label: string, wipe = true) => ({ label, wipe });
  await assert.rejects(
    client.reset({ systemPartitionsToWipe: [spec("DATA")] }),
    refused(/^Cannot reset: unknown partition "DATA"; use one of /, Code.InvalidArgument),
  );
  await client.reset({ systemPartitionsToWipe: [spec("EPHEMERAL"), spec("STATE", false)] });
  await assert.rejects(client.reset({ graceful: true }), refused(/interrupt the running reset/));
  assert.deepEqual(orders, [{ graceful: false, reboot: false, labels: ["EPHEMERAL"] }]);
});

Deno.test("reset() is refused if the machine could not start afterwards", async () => {
  const { done, client } = setUp(undefined, { resetFault: (labels) => `needs ${labels.join()}` });
  await assert.rejects(
    client.reset({ systemPartitionsToWipe: [{ label: "META", wipe: true }] }),
    refused(/^needs META$/),
  );
  assert.deepEqual(done, []);
});

Deno.test("reset() with partitions that all have `wipe: false` does not erase the disk", async () => {
  const { orders, client } = setUp(undefined);
  await assert.rejects(
    client.reset({ systemPartitionsToWipe: [{ label: "EPHEMERAL", wipe: false }] }),
    refused(/`wipe` is false for every partition/, Code.InvalidArgument),
  );
  assert.deepEqual(orders, []);
  await client.reset({});
  assert.deepEqual(orders, [{ graceful: false, reboot: false, labels: [] }]);
});

Deno.test("reset() is refused if etcd would lose its quorum, unless it is not graceful", async () => {
  await using disk = await TestDisk.make();
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const checkLeave = () => Promise.reject(new Error("etcd member 7 is not healthy"));
  const { done, client } = setUp(disk.booted("a"), { checkLeave, log });
  await assert.rejects(client.reset({ graceful: true }), refused(/^etcd member 7 is not healthy$/));
  assert.deepEqual([done, logged], [[], []]);
  await client.reset({ graceful: false });
  assert.equal(done.at(-1), "reset");
  assert.match(logged[0] ?? "", /^reset is not graceful/);
});

Deno.test("a graceful reset is refused while a control plane starts and cannot know its etcd member yet", async () => {
  const { signal } = new AbortController();
  const checkLeave = async (kind: "controlplane" | "join", running?: string, etcd?: unknown) => {
    const machine = {
      host: {},
      containers: {},
      config: { running: { value: await testConfig(kind) } },
      services: { find: () => etcd },
      sequencer: { running },
      etcd: { data: { holdsMember: () => Promise.resolve(false) } },
    };
    await lifecycleDeps(machine as unknown as Machine).checkLeave(signal);
  };
  await assert.rejects(checkLeave("controlplane", "boot"), /still starting.*--graceful=false/);
  await checkLeave("controlplane", "boot", {});
  await checkLeave("controlplane");
  await checkLeave("join", "boot");
});

Deno.test("a graceful reset is refused for etcd's last member", async () => {
  const checkLeave = async (...names: string[]) => {
    const members = names.map((name, ID) => ({ ID, name, clientURLs: [`https://${name}:2379`] }));
    const client = { call: async () => ({ header: {}, members }), [Symbol.dispose]() {} };
    const connect = () => Promise.resolve(client);
    const machine = {
      host: {},
      containers: {},
      config: { running: { value: await testConfig("controlplane") } },
      sequencer: {},
      etcd: { data: { holdsMember: async () => true }, access: { any: connect, at: connect } },
    };
    await lifecycleDeps(machine as unknown as Machine).checkLeave(new AbortController().signal);
  };
  await assert.rejects(checkLeave("a"), /is the only etcd member.*--graceful=false/);
  await checkLeave("a", "b");
});

Deno.test("upgrade() is refused if not all pods can be read, unless their check is skipped", async () => {
  await using disk = await TestDisk.make();
  const userPods = { pods: [], resources: [], watchMs: 0, unchecked: "evil is too large" };
  const healthyParts = () => Promise.resolve({ services: [], userPods });
  const { client } = setUp(disk.booted("a"), { healthyParts });
  const request = { image: "r/i:v2.0.0", preserve: true };
  await assert.rejects(client.upgrade(request), refused(/evil is too large/));
  await client.upgrade({ ...request, skipWorkloadCheck: true });
});

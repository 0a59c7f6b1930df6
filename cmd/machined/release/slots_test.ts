import assert from "node:assert/strict";
import { OLDEST_SAFE } from "$lib/version/mod.ts";
import { readStaged, Slots, type UpgradeRecord } from "./slots.ts";
import { TestDisk } from "./testing.ts";

const RECORD: UpgradeRecord = {
  version: "v2.0.0",
  slot: "b",
  from: "v1.0.0",
  state: "trying",
  services: ["kubelet"],
  node: "node-a",
};

const NEVER = new AbortController().signal;

Deno.test("Slots report a trial until the release is permanent", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.booted("a").saveRecord(RECORD);
  await disk.count();
  const slots = disk.booted("b");
  assert.deepEqual(await slots.bootState(), { kind: "trial" });
  await slots.confirm();
  assert.deepEqual(await slots.bootState(), { kind: "permanent" });
  assert.equal((await slots.record())?.state, "done");
  assert.deepEqual(
    (await slots.entries()).map(({ slot, triesLeft }) => [slot, triesLeft]),
    [["a", undefined], ["b", undefined]],
  );
});

Deno.test("Slots report once why an upgrade failed", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const slots = disk.booted("a");
  await slots.saveRecord(RECORD);
  await disk.count();
  await disk.booted("b").recordFailure("kubelet is not healthy");
  await disk.booted("b").recordFailure("a later reason");
  const rolledBack = { kind: "rolledBack", version: "v2.0.0", cause: "kubelet is not healthy" };
  assert.deepEqual(await slots.bootState(), rolledBack);
  assert.deepEqual(await slots.bootState(), { kind: "permanent" });
  assert.equal((await slots.record())?.cause, "kubelet is not healthy");
});

Deno.test("Slots report a release that crashed, and one that was never started", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  const slots = disk.booted("a");
  const causeOf = async () => {
    await slots.saveRecord(RECORD);
    const found = await slots.bootState();
    return found.kind === "rolledBack" ? found.cause : "";
  };
  assert.equal(await causeOf(), "the boot loader did not start it");
  await disk.count();
  assert.match(await causeOf(), /^it did not come up/);
  await slots.saveRecord(RECORD);
  const lastFailure = "no driver (start from slot B)";
  const informed = new Slots({ ...slots.deps, lastFailure });
  assert.deepEqual(await informed.bootState(), {
    kind: "rolledBack",
    version: "v2.0.0",
    cause: "it did not come up; last reported failure: no driver (start from slot B)",
  });
  await slots.saveRecord(RECORD);
  const unrelated = new Slots({ ...slots.deps, lastFailure: "reboot failed: /var is busy" });
  assert.deepEqual(await unrelated.bootState(), {
    kind: "rolledBack",
    version: "v2.0.0",
    cause: "it did not come up and did not report a reason",
  });
  await Deno.remove(`${disk.esp}/loader/entries/slot-b+0-1.conf`);
  assert.equal(await causeOf(), "it was only partially written");
});

Deno.test("Slots roll back to the other release without reporting a failure", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.booted("a").saveRecord(RECORD);
  await disk.count();
  assert.equal((await disk.booted("b").rollback(NEVER)).version, "v1.0.0");
  assert.deepEqual(await disk.booted("a").bootState(), { kind: "permanent" });
  await assert.rejects(disk.booted("a").rollback(NEVER), /v2.0.0 in slot B: it failed to come up/);
});

Deno.test("Slots.rollback() has no effect if it is aborted while the disk does not respond", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.count();
  const { deps } = disk.booted("b");
  await disk.booted("b").saveRecord(RECORD);
  const before = await disk.booted("b").entries();
  for (const hanging of ["mount", "write"]) {
    const abort = new AbortController();
    let turns = 0;
    const slots = new Slots({
      ...deps,
      withEsp: (work) => {
        // The second call writes the entry.
        const isHanging = ++turns === 2;
        if (isHanging && hanging === "mount") abort.abort();
        const result = deps.withEsp(work);
        if (isHanging) abort.abort();
        return result;
      },
    });
    await assert.rejects(slots.rollback(abort.signal), { name: "AbortError" });
    assert.deepEqual(await slots.entries(), before, hanging);
    assert.deepEqual(await slots.record(), RECORD, hanging);
  }
});

Deno.test("Slots store the oldest safe release and refuse to roll back to an older one", async () => {
  await using disk = await TestDisk.make();
  await disk.upgrade("v0.1.1");
  const slots = disk.booted("a");
  assert.equal(await slots.oldestSafe(), OLDEST_SAFE);
  await disk.meta.write("oldestSafe", "v3.0.0");
  await slots.saveOldestSafe();
  assert.equal(await slots.oldestSafe(), "v3.0.0");
  await assert.rejects(slots.rollback(NEVER), {
    message: "Cannot roll back: v0.1.1 has known security vulnerabilities; upgrade to v3.0.0 or " +
      "newer",
  });
  await disk.meta.write("oldestSafe", "v0.0.9");
  await slots.saveOldestSafe();
  assert.equal(await disk.meta.read("oldestSafe"), OLDEST_SAFE);
});

Deno.test("Slots roll back to a release without a version only during a trial", async () => {
  await using disk = await TestDisk.make({ first: "dev", upgraded: true });
  const slots = disk.booted("b");
  await assert.rejects(
    slots.rollback(NEVER),
    /Cannot roll back: dev has known security vulnerabilities/,
  );
  await slots.saveRecord(RECORD);
  assert.equal((await slots.rollback(NEVER)).version, "dev");
});

Deno.test("Slots refuse to roll back if there is only one release", async () => {
  await using disk = await TestDisk.make();
  await assert.rejects(disk.booted("a").rollback(NEVER), { name: "SlotError" });
});

Deno.test("Slots return a staged upgrade once", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const staged = {
    image: "registry/installer:v2.0.0",
    preserve: true,
    healthyParts: { services: ["etcd"] },
  };
  await slots.stage(staged);
  await slots.saveRecord(RECORD);
  assert.deepEqual(await slots.takeStaged(), staged);
  assert.equal(await slots.takeStaged(), undefined);
  assert.deepEqual(await slots.record(), RECORD);
});

Deno.test("readStaged() keeps EPHEMERAL unless the staged upgrade says otherwise", () => {
  const image = "registry/installer:v2.0.0";
  assert.equal(readStaged({ image })?.preserve, true);
  assert.equal(readStaged({ image, preserve: false })?.preserve, false);
  assert.equal(readStaged({ preserve: false }), undefined);
});

Deno.test("Slots report that the other release runs because the permanent one does not start", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.count();
  await disk.booted("b").confirm();
  const bootState = await disk.booted("a").bootState();
  assert.deepEqual(bootState, {
    kind: "fallback",
    version: "v2.0.0",
    cause: "it failed during startup 3 times in a row",
  });
  const lastFailure = "no driver (start from slot B)";
  const informed = new Slots({ ...disk.booted("a").deps, lastFailure });
  assert.deepEqual(await informed.bootState(), {
    ...bootState,
    cause:
      "it failed during startup 3 times in a row; last reported failure: no driver (start from slot B)",
  });
  assert.deepEqual(await disk.booted("b").bootState(), { kind: "permanent" });
});

Deno.test("Slots record a permanent release although the power failed before META was written", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.count();
  const slots = disk.booted("b");
  await slots.confirm();
  await slots.saveRecord(RECORD);
  const later = await disk.booted("a").bootState();
  assert.equal(
    later.kind === "fallback" && later.cause,
    "it failed during startup 3 times in a row",
  );
  await slots.saveRecord(RECORD);
  assert.deepEqual(await slots.bootState(), { kind: "permanent" });
  assert.equal((await slots.record())?.state, "done");
});

Deno.test("Slots report a partially written release although the slot still has the earlier one", async () => {
  await using disk = await TestDisk.make({ upgraded: true });
  await disk.count();
  await disk.booted("b").confirm();
  await disk.booted("b").rollback(NEVER);
  await disk.booted("a").saveRecord({ ...RECORD, version: "v3" });
  assert.deepEqual(await disk.booted("a").bootState(), {
    kind: "rolledBack",
    version: "v3",
    cause: "it was only partially written",
  });
});

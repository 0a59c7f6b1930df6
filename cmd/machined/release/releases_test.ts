import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { systemClock } from "$lib/clock/mod.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { get, MemoryState } from "$lib/cosi/mod.ts";
import { NODE_UPGRADE, UpgradeStatus } from "$lib/resources/mod.ts";
import { EventRing } from "$lib/service/mod.ts";
import { OLDEST_SAFE } from "$lib/version/mod.ts";
import { SequenceEventSchema } from "$proto/machine/machine_pb.ts";
import { Releases, type ReleasesDeps, trialMs } from "./releases.ts";
import { Slots, type UpgradeRecord } from "./slots.ts";
import { TestDisk } from "./testing.ts";

const RECORD: UpgradeRecord = {
  version: "v2.0.0",
  slot: "b",
  from: "v1.0.0",
  state: "trying",
  services: ["kubelet"],
};
const FOREVER = new AbortController().signal;
const later = (text: string) => systemClock.sleep(1_000).then(() => text);

/** A machine whose disk has v1.0.0 in slot A and v2.0.0, not yet started, in slot B. */
class TestMachine implements AsyncDisposable {
  readonly state = new MemoryState();
  readonly events = new EventRing();
  readonly logged: string[] = [];
  readonly asked = Promise.withResolvers<string>();
  faults: readonly string[] = [];
  healthChecks = 0;

  private constructor(readonly disk: TestDisk, readonly trialMs: number) {}

  static async make(trialMs = 60_000): Promise<TestMachine> {
    const fixture = new TestMachine(await TestDisk.make({ upgraded: true }), trialMs);
    await fixture.disk.booted("a").saveRecord(RECORD);
    return fixture;
  }

  releases(more: Partial<ReleasesDeps> = {}): Releases {
    return new Releases({
      state: this.state,
      events: this.events,
      clock: systemClock,
      trialMs: this.trialMs,
      power: { request: (action, origin) => this.asked.resolve(`${action}: ${origin}`) },
      log: (line) => void this.logged.push(line),
      missing: () => {
        this.healthChecks++;
        return Promise.resolve(this.faults);
      },
      ...more,
    });
  }

  /** Boots the release in slot B. */
  async bootTrial(): Promise<Releases> {
    await this.disk.count();
    const releases = this.releases();
    await releases.open(this.disk.booted("b"));
    return releases;
  }

  status() {
    return get(this.state, UpgradeStatus, NODE_UPGRADE);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.disk[Symbol.asyncDispose]();
  }
}

Deno.test("Releases makes a healthy release permanent, and then records the oldest safe release", async () => {
  await using fixture = await TestMachine.make();
  const releases = await fixture.bootTrial();
  assert.equal((await fixture.status()).state, "trial");
  fixture.faults = ["kubelet is not up"];
  const confirmed = releases.confirm(FOREVER);
  while (fixture.healthChecks === 0) await new Promise((resolve) => setTimeout(resolve, 5));
  assert.equal(releases.onTrial, true);
  assert.equal(await fixture.disk.meta.read("oldestSafe"), undefined);
  fixture.faults = [];
  await confirmed;
  assert.equal(releases.onTrial, false);
  assert.deepEqual(await fixture.status(), {
    version: "v2.0.0",
    slot: "B",
    state: "permanent",
    other: "v1.0.0",
    message: "",
  });
  assert.ok(fixture.logged.includes("the release on trial is not healthy yet: kubelet is not up"));
  assert.equal((await fixture.disk.booted("b").record())?.state, "done");
  assert.equal(await fixture.disk.meta.read("oldestSafe"), OLDEST_SAFE);
});

Deno.test("Releases rolls back an unhealthy release after the timeout, and reports the cause", async () => {
  await using fixture = await TestMachine.make(5_000);
  const releases = await fixture.bootTrial();
  fixture.faults = ["kubelet is not up"];
  const confirming = assert.rejects(releases.confirm(FOREVER));
  assert.equal(await fixture.asked.promise, "reboot: the failed trial of v2.0.0");
  await confirming;
  const again = fixture.releases();
  assert.equal((await again.open(fixture.disk.booted("a"))).kind, "rolledBack");
  const { state, version, message } = await fixture.status();
  assert.deepEqual([state, version], ["rolledBack", "v1.0.0"]);
  assert.match(message, /^v2.0.0 failed its trial: not healthy within 5 s: kubelet is not up$/);
  const events = fixture.events.watch({ tailEvents: -1 }, FOREVER);
  const { value } = await events.next();
  await events.return();
  const { sequence, error } = fromBinary(SequenceEventSchema, value!.value);
  assert.equal(sequence, "upgrade");
  assert.match(
    error?.message ?? "",
    /^rolled back to v1.0.0: v2.0.0 failed its trial: not healthy/,
  );
});

Deno.test("Releases records the failed health checks if the boot hangs", async () => {
  await using fixture = await TestMachine.make(0);
  fixture.faults = ["service containerd is Waiting"];
  await fixture.bootTrial();
  await fixture.asked.promise;
  const { cause } = (await fixture.disk.booted("a").record())!;
  assert.equal(
    cause,
    "not healthy within 0 s: the boot has not finished; service containerd is Waiting",
  );
});

Deno.test("Releases requests the reboot with the reason although the disk hangs", async () => {
  await using fixture = await TestMachine.make(0);
  await fixture.disk.count();
  const slots = fixture.disk.booted("b");
  const asked = Promise.withResolvers<string | undefined>();
  const request = (...[, , failure]: string[]) => asked.resolve(failure);
  const over = Promise.withResolvers<void>();
  const clock = { ...systemClock, sleep: () => over.promise };
  await fixture.releases({ power: { request }, clock, metaMs: 10 }).open(slots);
  slots.record = () => new Promise(() => {});
  over.resolve();
  assert.equal(
    await asked.promise,
    "v2.0.0 failed: not healthy within 0 s: the boot has not finished; the other checks failed: " +
      "META did not respond within 0.01 s",
  );
});

Deno.test("Releases records why a machine rebooted during the trial", async () => {
  await using fixture = await TestMachine.make();
  const releases = await fixture.bootTrial();
  await releases.end('task "mountState" failed');
  await releases.end("a later reason");
  assert.ok(!fixture.logged.some((line) => line.includes("a later reason")));
  await fixture.releases().open(fixture.disk.booted("a"));
  assert.match(
    (await fixture.status()).message,
    /^v2.0.0 failed its trial: task "mountState" failed$/,
  );
});

Deno.test("Releases.requireSlots() reboots only a release that has not found its disk", async () => {
  await using fixture = await TestMachine.make(0);
  const found = fixture.releases({
    power: { request: () => assert.fail("a release that has found its disk must not reboot") },
  });
  await found.open(fixture.disk.booted("a"));
  await found.requireSlots();
  const failures: (string | undefined)[] = [];
  const request = (...[, , failure]: string[]) => void failures.push(failure);
  await fixture.releases({ power: { request } }).requireSlots();
  assert.deepEqual(failures, [
    "the release on trial has failed: it cannot read its boot entries on the system disk",
  ]);
});

Deno.test("Releases rolls back a release on trial although its boot partition can be read only once", async () => {
  await using fixture = await TestMachine.make(0);
  await fixture.disk.count();
  const { deps } = fixture.disk.booted("b");
  let reads = 0;
  const slots = new Slots({
    ...deps,
    withEsp: (work) => reads++ === 0 ? deps.withEsp(work) : Promise.reject(new Error("I/O error")),
  });
  const releases = fixture.releases();
  await releases.open(slots).catch((error) => assert.match(String(error), /I\/O error/));
  await releases.requireSlots();
  assert.match(
    await Promise.race([fixture.asked.promise, later("no reboot")]),
    /the failed trial of/,
  );
});

Deno.test("Releases does not interrupt a reset at the end of a trial", async () => {
  await using fixture = await TestMachine.make(0);
  const checked = Promise.withResolvers<void>();
  const power = {
    get work() {
      checked.resolve();
      return "reset";
    },
    request: () => assert.fail("the reset requests the reboot"),
  };
  const releases = fixture.releases({ power, clock: { ...systemClock, sleep: async () => {} } });
  await releases.requireSlots();
  await fixture.disk.count();
  await releases.open(fixture.disk.booted("b"));
  await checked.promise;
  assert.equal(releases.overdue, false);
  await releases.end("a reboot was requested during the trial");
  assert.ok(
    fixture.logged.some((line) =>
      line.includes("has failed: a reboot was requested during the trial")
    ),
  );
});

Deno.test("Releases ends the trial although a reset was requested and refused meanwhile", async () => {
  await using fixture = await TestMachine.make(0);
  let checks = 0;
  const power = {
    get work() {
      return ++checks <= 3 ? "reset" : undefined;
    },
    request: (_: string, origin: string) => fixture.asked.resolve(origin),
  };
  const releases = fixture.releases({ power, clock: { ...systemClock, sleep: async () => {} } });
  await fixture.disk.count();
  await releases.open(fixture.disk.booted("b"));
  assert.equal(await fixture.asked.promise, "the failed trial of v2.0.0");
});

Deno.test("Releases detects a reboot that hangs after a failed trial", async () => {
  await using fixture = await TestMachine.make(0);
  let now = 0;
  const clock = { ...systemClock, monotonic: () => now };
  const releases = fixture.releases({ clock });
  await fixture.disk.count();
  await releases.open(fixture.disk.booted("b"));
  await fixture.asked.promise;
  assert.equal(releases.overdue, false);
  now = 5 * 60_000 + 1;
  assert.equal(releases.overdue, true);
});

Deno.test("Releases continues the trial after the machine was suspended for longer than the trial", async () => {
  await using fixture = await TestMachine.make();
  let now = 0;
  const suspended = Promise.withResolvers<void>();
  const releases = fixture.releases({
    clock: {
      ...systemClock,
      monotonic: () => now,
      // The timers that were running fire when the machine continues.
      sleep: (ms, signal) => now === 0 ? suspended.promise : systemClock.sleep(ms, signal),
    },
  });
  await fixture.disk.count();
  await releases.open(fixture.disk.booted("b"));
  now = 10 * 3_600_000;
  suspended.resolve();
  assert.equal(releases.overdue, false, "the watchdog would reset the machine");
  await releases.confirm(FOREVER);
  assert.equal((await fixture.status()).state, "permanent");
  assert.ok(!fixture.logged.some((line) => line.includes("has failed")));
});

Deno.test("Releases does not start a trial for a permanent release", async () => {
  await using fixture = await TestMachine.make();
  await using disk = await TestDisk.make();
  const releases = fixture.releases();
  assert.deepEqual(await releases.open(disk.booted("a")), { kind: "permanent" });
  await releases.confirm(FOREVER);
  await releases.end("a reboot");
  assert.equal(fixture.healthChecks, 0);
  assert.equal((await fixture.status()).state, "permanent");
});

Deno.test("Releases reports which release does not start when the other one runs instead", async () => {
  await using fixture = await TestMachine.make();
  const releases = await fixture.bootTrial();
  await releases.confirm(FOREVER);
  const fallbackBoot = fixture.releases();
  assert.equal((await fallbackBoot.open(fixture.disk.booted("a"))).kind, "fallback");
  assert.equal(fallbackBoot.onTrial, false);
  const { state, version, other, message } = await fixture.status();
  assert.deepEqual([state, version, other], ["rolledBack", "v1.0.0", "v2.0.0"]);
  assert.match(
    message,
    /^v2.0.0 failed to boot: it failed during startup 3 times in a row; .*upgrade/,
  );
  assert.ok(fixture.logged.some((line) => line.endsWith("; v1.0.0 is running instead")));
});

Deno.test("trialMs() returns ten minutes, or the time in the kernel arguments up to an hour", () => {
  const minutes = (cmdline: string) => trialMs(KernelCmdline.parse(cmdline)) / 60_000;
  const lines = ["quiet", "talos.upgrade.trial=x", "talos.upgrade.trial=60"];
  assert.deepEqual(lines.map(minutes), [10, 10, 1]);
  assert.equal(minutes("talos.upgrade.trial=9999"), 60);
});

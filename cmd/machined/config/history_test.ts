/** Trials across boots, with a real directory as STATE. The tests give the verdicts. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { testConfig, withRebootChange } from "../testing.ts";
import { machineWith } from "../trial/testing.ts";

const { text: OLD } = await testConfig();
const named = (name: string, text = OLD) =>
  text.replace("clusterName: test", `clusterName: ${name}`);
const LIVE = named("other");
const REBOOTS = withRebootChange(OLD, "etcd");
const bytes = (text: string) => new TextEncoder().encode(text);

const machine = () => machineWith(OLD);

Deno.test("a change that passes its trial is kept over a power failure", async () => {
  await using it = await machine();
  const node = await it.boot();
  assert.equal((await node.apply(LIVE)).change?.state, "trial");
  await node.decide();
  assert.deepEqual((await it.boot()).status(), [LIVE, "kept kept"]);
});

Deno.test("a change that fails its trial is rolled back without a reboot", async () => {
  await using it = await machine();
  const node = await it.boot();
  await node.apply(LIVE);
  await node.decide("no answer");
  assert.deepEqual([node.status(), node.reboots], [[OLD, "kept rolledBack"], []]);
  assert.equal(node.config.pending.value?.rolledBack, "no answer");
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
  assert.equal(later.config.pending.value?.changes[1]?.detail, "no answer");
  assert.deepEqual([await later.changes.textOf(1), await later.changes.textOf(2)], [OLD, LIVE]);
});

Deno.test("a change that fails after its reboot is rolled back by another one, and reported once", async () => {
  await using it = await machine();
  const first = await it.boot();
  await first.apply(REBOOTS);
  await first.changes.stop();
  const tried = await it.boot();
  assert.deepEqual(tried.status(), [REBOOTS, "kept trial"]);
  assert.deepEqual(tried.config.pending.value?.trial?.baseline, { services: ["trustd"] });
  await tried.decide("etcd is down");
  assert.deepEqual(tried.reboots, ["a failed configuration trial"]);
  await assert.rejects(tried.apply(LIVE), /the node is rebooting to start or end a trial/);
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
  assert.ok(later.lines.includes("configuration rolled back: etcd is down"));
  assert.equal((await it.boot()).config.pending.value?.rolledBack, undefined);
});

Deno.test("an orderly reboot continues a trial, and a power failure ends it", async () => {
  await using it = await machine();
  const node = await it.boot();
  await node.apply(LIVE);
  await node.changes.stop();
  assert.deepEqual((await it.boot()).status(), [LIVE, "kept trial"]);
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
  assert.match(
    later.config.pending.value?.rolledBack ?? "",
    /after a power failure, crash or hang/,
  );
});

Deno.test("a failed boot ends the trial with its error", async () => {
  await using it = await machine();
  await (await it.boot()).apply(REBOOTS);
  await (await it.boot()).changes.stop("no /var");
  const later = await it.boot();
  assert.equal(later.config.running.value?.text, OLD);
  assert.equal(later.config.pending.value?.rolledBack, "the boot failed: no /var");
});

Deno.test("the previous release tries a staged change again after a new one has crashed", async () => {
  await using it = await machine();
  await (await it.boot()).apply(LIVE, "onReboot");
  await it.boot({ image: "b" });
  assert.deepEqual((await it.boot()).status(), [LIVE, "kept trial"]);
});

Deno.test("a boot keeps a configuration that was replaced from outside during a trial", async () => {
  await using it = await machine();
  await (await it.boot()).apply(LIVE);
  await Deno.writeTextFile(join(it.directory, "config.yaml"), named("repaired"));
  assert.deepEqual((await it.boot()).status(), [named("repaired"), "kept replaced kept"]);
});

Deno.test("a boot continues with a damaged record, and rolls back a damaged configuration", async () => {
  await using it = await machine();
  await Deno.writeTextFile(join(it.directory, "changes.json"), "null");
  await (await it.boot()).apply(REBOOTS);
  await Deno.writeTextFile(join(it.directory, "config.yaml"), "[");
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
  assert.match(later.config.pending.value?.rolledBack ?? "", /cannot be read/);
});

Deno.test("a boot does not start a trial that it cannot record", async () => {
  await using it = await machine();
  await (await it.boot()).apply(REBOOTS);
  const later = await it.boot({ writesLeft: 0 });
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
});

Deno.test("a change with skipTrial, or of comments only, is kept at once", async () => {
  await using it = await machine();
  const node = await it.boot();
  await node.apply(`# note\n${OLD}`);
  await node.apply(LIVE, "auto", { skipTrial: true });
  await node.apply(REBOOTS, "auto", { skipTrial: true });
  assert.deepEqual(node.status(), [LIVE, "kept kept kept staged"]);
  assert.deepEqual((await it.boot()).status(), [REBOOTS, "kept kept kept kept"]);
});

Deno.test("a rollback keeps the part of a change that cannot be undone", async () => {
  await using it = await machine();
  const { warnings, effects } = await (await it.boot()).apply(withRebootChange(OLD, "disks"));
  assert.match(
    warnings.join(),
    /^machine\.disks: .* cannot be undone; .* part will not be rolled back$/,
  );
  assert.deepEqual(effects, [
    "applied at the next boot: machine.network.hostname",
    "needs a reboot: machine.disks",
    "cannot be undone: machine.disks",
  ]);
  await (await it.boot()).decide("no answer");
  const { disks, network } = (await it.boot()).config.running.value!.config.machine;
  assert.deepEqual([disks?.[0]?.device, network?.hostname], ["/dev/sdb", undefined]);
});

Deno.test("a change that cannot be undone at all stays although it fails", async () => {
  await using it = await machine();
  const worker = named("other").replace("type: controlplane", "type: join");
  const { warnings } = await (await it.boot()).apply(worker);
  assert.match(
    warnings.join(),
    /machine\.type: .* cannot be undone; .* nothing will be rolled back/,
  );
  const tried = await it.boot();
  await tried.decide("no kubelet");
  assert.deepEqual([tried.status(), tried.reboots], [[worker, "kept failed"], []]);
});

Deno.test("STATE has the texts of the last ten changes only", async () => {
  await using it = await machine();
  const node = await it.boot();
  for (let i = 2; i <= 12; i++) await node.apply(named(`n${i}`), "auto", { skipTrial: true });
  const files = await Array.fromAsync(Deno.readDir(it.directory));
  assert.equal(files.filter(({ name }) => /^config-/.test(name)).length, 10);
  const { changes } = await it.boot();
  assert.equal(await changes.textOf(3), named("n3"));
  await assert.rejects(changes.textOf(2), /Cannot read configuration 2/);
});

for (const mode of ["immediate", "reboot"] as const) {
  for (const cause of [undefined, "broken"]) {
    const verdict = cause ? "fails" : "passes";
    Deno.test(`a change in mode ${mode} that ${verdict} survives a power failure after any write`, async () => {
      let isCut = true;
      for (let writes = 0; isCut; writes++) {
        await using it = await machine();
        let node = await it.boot({ writesLeft: writes });
        const isAccepted = await node.apply(LIVE, mode).then(() => true, () => false);
        if (mode === "reboot" && node.savedConfig.writesLeft >= 0) {
          await node.changes.stop();
          const { writesLeft } = node.savedConfig;
          if (writesLeft >= 0) node = await it.boot({ writesLeft });
        }
        await node.decide(cause);
        isCut = node.savedConfig.writesLeft < 0;
        const later = await it.boot();
        // A trial that had not begun gets the same verdict now.
        await later.decide(cause);
        const [text, states] = (await it.boot()).status();
        const expected = text === LIVE && !cause ? "kept kept" : "kept rolledBack";
        assert.ok(text === OLD || text === LIVE && !cause, `after ${writes} writes`);
        if (isAccepted) assert.equal(states, expected, `after ${writes} writes`);
        if (!isCut) assert.equal(text, cause ? OLD : LIVE);
      }
    });
  }
}

const TRY_MS = 60_000;

/** Returns a machine whose next boot tries `REBOOTS` until it is confirmed. */
async function trying() {
  const it = await machine();
  const node = await it.boot();
  await node.changes.try(bytes(REBOOTS), TRY_MS);
  assert.deepEqual(node.reboots, ["API"]);
  await assert.rejects(node.apply(REBOOTS, "onReboot"), /the node is rebooting to start/);
  return it;
}

Deno.test("try() with a reboot keeps a configuration that is confirmed after it", async () => {
  await using it = await trying();
  const tried = await it.boot();
  assert.equal(tried.config.rebootsUnlessConfirmed, true);
  // The time starts only when the API is up.
  await tried.clock.advance(10 * TRY_MS);
  tried.apiIsUp();
  await tried.clock.advance(TRY_MS - 1);
  await tried.changes.confirm();
  assert.equal(tried.config.rebootsUnlessConfirmed, false);
  await tried.clock.advance(10 * TRY_MS);
  assert.deepEqual(tried.reboots, []);
  assert.deepEqual((await it.boot()).status(), [REBOOTS, "kept kept"]);
});

Deno.test("try() with a reboot rolls back when the time is over, also after a second try()", async () => {
  await using it = await trying();
  const tried = await it.boot();
  tried.apiIsUp();
  await tried.changes.try(bytes(named("b", REBOOTS)), TRY_MS);
  await tried.clock.advance(TRY_MS);
  await assert.rejects(tried.changes.confirm(), /the node is rebooting/);
  assert.equal(tried.reboots.length, 1);
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack rolledBack"]);
  await assert.rejects(later.changes.confirm(), /rolled back: it was not confirmed in time$/);
});

Deno.test("try() with a reboot rolls back after any further restart", async () => {
  await using it = await trying();
  await (await it.boot()).changes.stop();
  const later = await it.boot();
  assert.deepEqual(later.status(), [OLD, "kept rolledBack"]);
  assert.match(later.config.pending.value?.rolledBack ?? "", /^the node restarted before/);
});

Deno.test("try() refuses a new machine.type, and a reboot while a configuration is staged", async () => {
  await using it = await machine();
  const { changes, reboots, apply } = await it.boot();
  const worker = bytes(OLD.replace("type: controlplane", "type: join"));
  await assert.rejects(changes.try(worker, TRY_MS), /machine\.type cannot be changed on trial/);
  await apply(`# next\n${OLD}`, "onReboot");
  await assert.rejects(
    changes.try(bytes(REBOOTS), TRY_MS),
    /another configuration is already staged for the next/,
  );
  assert.deepEqual(reboots, []);
});

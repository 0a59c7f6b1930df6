import assert from "node:assert/strict";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { ApplyConfigurationRequest_Mode as Mode } from "$proto/machine/machine_pb.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { ConfigChanges } from "../trial/changes.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";
import { testConfig, withRebootChange } from "../testing.ts";
import { configurationApi, maintenanceApi } from "./config.ts";
import { assertRpcError, clientOf } from "./testing.ts";

const { text: FIRST } = await testConfig();
const LIVE = FIRST.replace(/clusterName: test.*/, "clusterName: other");
const NEEDS_REBOOT = withRebootChange(FIRST);
const UNCHANGED = { running: FIRST, saved: FIRST, reboots: 0 };

/** Returns a node with a STATE directory that runs `FIRST`, or is in maintenance mode. */
async function node({ isConfigured = true } = {}) {
  const directory = await tempDir();
  const config = new ConfigStore();
  const savedConfig = new SavedConfig(directory.path);
  await savedConfig.open("/dev/test");
  if (isConfigured) await savedConfig.save(config.accept(FIRST, () => {}).text);
  const clock = new FakeClock();
  const counts = { reboots: 0, prepared: 0 };
  const changes = new ConfigChanges({
    config,
    savedConfig,
    clock,
    checks: preflightChecks(),
    prepareState: async () => void counts.prepared++,
    power: { request: () => void counts.reboots++ },
    log: () => {},
  });
  const client = clientOf((isConfigured ? configurationApi : maintenanceApi)({ changes, config }));
  type Request = Omit<Parameters<typeof client.applyConfiguration>[0], "$typeName" | "$unknown">;
  return {
    ...directory,
    config,
    clock,
    counts,
    async apply(text: string, request: Request) {
      const data = new TextEncoder().encode(text);
      return (await client.applyConfiguration({ ...request, data })).messages[0]!;
    },
    state: async () => ({
      running: config.running.value?.text,
      saved: new TextDecoder().decode(await savedConfig.read()),
      reboots: counts.reboots,
    }),
  };
}

for (
  const [mode, text, used, change] of [
    [Mode.REBOOT, LIVE, Mode.REBOOT, { saved: LIVE, reboots: 1 }],
    [Mode.AUTO, LIVE, Mode.NO_REBOOT, { running: LIVE, saved: LIVE }],
    [Mode.AUTO, NEEDS_REBOOT, Mode.REBOOT, { saved: NEEDS_REBOOT, reboots: 1 }],
    [Mode.NO_REBOOT, LIVE, Mode.NO_REBOOT, { running: LIVE, saved: LIVE }],
    [Mode.STAGED, NEEDS_REBOOT, Mode.STAGED, { saved: NEEDS_REBOOT }],
    [Mode.TRY, LIVE, Mode.TRY, { running: LIVE }],
  ] as const
) {
  Deno.test(`applyRequest() serves ${Mode[mode]} as ${Mode[used]}, and only shows it in a dry run`, async () => {
    await using it = await node();
    const dry = await it.apply(`${text}\nnote: 1\n`, { mode, dryRun: true });
    assert.equal(dry.mode, used);
    assert.match(dry.modeDetails, /^Dry run.*^\+.*(clusterName: other|hostname: x)/ms);
    assert.match(dry.warnings.join(), /unknown key "note"/);
    assert.deepEqual(await it.state(), UNCHANGED);
    assert.deepEqual(it.config.pending.value, { changes: [] });
    assert.equal((await it.apply(text, { mode })).mode, used);
    assert.deepEqual(await it.state(), { ...UNCHANGED, ...change });
  });
}

Deno.test('applyRequest() ends a dry run without a difference with "No changes."', async () => {
  await using it = await node();
  const { modeDetails } = await it.apply(UNCHANGED.running, { mode: Mode.AUTO, dryRun: true });
  assert.match(modeDetails, /\nNo changes\.$/);
});

Deno.test("applyRequest() refuses what it cannot do as requested, also in a dry run", async () => {
  await using it = await node();
  for (const dryRun of [false, true]) {
    for (
      const [text, request, reason] of [
        [NEEDS_REBOOT, { mode: Mode.NO_REBOOT }, /can't be applied in immediate mode/],
        [NEEDS_REBOOT, { mode: Mode.TRY }, /^Cannot try the configuration without a reboot/],
        [LIVE, { mode: Mode.TRY, tryModeTimeout: durationFromMs(0) }, /for 0s:/],
        [LIVE, { mode: Mode.STAGED, immediate: true }, /mode STAGED conflicts with/],
      ] as const
    ) await assertRpcError(it.apply(text, { ...request, dryRun }), Code.InvalidArgument, reason);
  }
  assert.deepEqual(await it.state(), UNCHANGED);
});

Deno.test("applyRequest() rolls a trial back after its timeout, even after a dry run", async () => {
  await using it = await node();
  await it.apply(LIVE, { mode: Mode.TRY, tryModeTimeout: durationFromMs(5_000) });
  await it.apply(LIVE, { mode: Mode.AUTO, dryRun: true });
  await it.clock.advance(4_000);
  assert.equal(it.config.running.value?.text, LIVE);
  await it.clock.advance(2_000);
  await until("rolled back", () => it.config.running.value?.text === FIRST);
  assert.deepEqual(await it.state(), UNCHANGED);
});

Deno.test("applyRequest() ends a trial with another mode of 1.x, but not with one of 0.9", async () => {
  await using it = await node();
  await it.apply(LIVE, { mode: Mode.TRY });
  await assertRpcError(it.apply(LIVE, { immediate: true }), Code.FailedPrecondition, /on trial/);
  await it.apply(LIVE, { mode: Mode.AUTO });
  await it.clock.advance(120_000);
  // Calls are processed in order, so this one would follow a rollback.
  await it.apply(LIVE, { dryRun: true });
  assert.deepEqual(await it.state(), { running: LIVE, saved: LIVE, reboots: 0 });
});

Deno.test("applyRequest() warns that staged changes remain after an immediate one", async () => {
  await using it = await node();
  await it.apply(NEEDS_REBOOT, { mode: Mode.STAGED });
  const { warnings } = await it.apply(FIRST, { mode: Mode.AUTO });
  assert.match(warnings.join(), /previously staged changes will still take effect/);
});

Deno.test("applyFirstRequest() changes nothing in a dry run, or in a mode that it cannot serve", async () => {
  await using it = await node({ isConfigured: false });
  assert.match((await it.apply(FIRST, { mode: Mode.AUTO, dryRun: true })).modeDetails, /^Dry run/);
  for (const mode of [Mode.NO_REBOOT, Mode.STAGED, Mode.TRY]) {
    await assert.rejects(it.apply(FIRST, { mode }), { code: Code.InvalidArgument });
  }
  assert.deepEqual(await it.state(), { running: undefined, saved: "", reboots: 0 });
  assert.equal(it.counts.prepared, 0);
  await it.apply(FIRST, { mode: Mode.AUTO });
  assert.deepEqual(await it.state(), UNCHANGED);
});

import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { ConfigChange, currentProblems, PendingConfig } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { changeStatusController } from "./change_status.ts";
import type { PendingConfigs } from "./state.ts";

Deno.test("changeStatusController() publishes a trial, and its rollback for an hour", async () => {
  const pending = new Latest<PendingConfigs>({ changes: [] });
  let nowMs = 0;
  const controller = changeStatusController(pending, { monotonic: () => nowMs });
  await using world = new ControllerHarness([controller]);
  const published = async (value: PendingConfigs) => {
    pending.set(value);
    await world.settled();
    return [
      (await world.state.list(PendingConfig)).map(({ metadata, spec }) => [metadata.id, spec.text]),
      (await world.state.list(ConfigChange)).map(({ spec }) => spec.state),
      (await currentProblems(world.state)).map(({ id, detail }) => `${id}: ${detail}`),
    ];
  };
  const change = { number: 2, mode: "immediate", fields: [], state: "trial", detail: "" } as const;
  const trial = { rollback: "before", baseline: { services: [] }, afterBoot: false };
  assert.deepEqual(await published({ changes: [change], onReboot: "next", trial }), [
    [["on-reboot", "next"], ["rollback", "before"]],
    ["trial"],
    [],
  ]);
  const failed = { changes: [{ ...change, state: "rolledBack" }], rolledBack: "why" } as const;
  assert.deepEqual(await published(failed), [[], ["rolledBack"], ["config.rolledBack: why"]]);
  nowMs = 3_600_000;
  assert.deepEqual(await published(failed), [[], ["rolledBack"], []]);
});

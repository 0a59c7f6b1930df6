import assert from "node:assert/strict";
import { currentProblems } from "$lib/resources/mod.ts";
import type { Setting } from "./setting.ts";
import { settingsWorld } from "./testing.ts";

/** A setting for the host name that records its calls. */
function recording(more: Partial<Setting<string>> = {}) {
  const calls: [string, string | undefined][] = [];
  const setting: Setting<string> = {
    name: "name",
    plan: ({ machine }) => machine.network?.hostname ?? "",
    apply: (spec, previous) => void calls.push([spec, previous]),
    ...more,
  };
  return { calls, setting };
}

Deno.test("Settings applies a setting with the previous plan, and only if its plan changes", async () => {
  const { calls, setting } = recording();
  await using node = settingsWorld(setting);
  await node.apply({ network: { hostname: "a" } });
  await node.apply({ network: { hostname: "a" }, certSANs: ["other"] });
  await node.apply({});
  assert.deepEqual(calls, [["a", undefined], ["", "a"]]);
});

Deno.test("Settings.untilApplied() waits for a slow setting, which pending() names", async () => {
  const done = Promise.withResolvers<void>();
  const started = Promise.withResolvers<void>();
  await using node = settingsWorld(
    recording({ apply: () => (started.resolve(), done.promise) }).setting,
  );
  let isApplied = false;
  const applied = node.apply({}).then(() => isApplied = true);
  await started.promise;
  assert.deepEqual([isApplied, node.settings.pending()], [false, ["name"]]);
  done.resolve();
  await applied;
  assert.deepEqual(node.settings.pending(), []);
});

Deno.test("Settings reports the error of a setting as a problem, until a retry succeeds", async () => {
  const retried = Promise.withResolvers<void>();
  let attempts = 0;
  const { setting } = recording({
    apply() {
      if (++attempts === 1) throw new Error("busy");
      retried.resolve();
    },
  });
  await using node = settingsWorld(setting);
  await node.apply({});
  const [problem] = await currentProblems(node.state);
  assert.deepEqual([problem?.id, problem?.detail], ["config.settingFailed/name", "busy"]);
  await retried.promise;
  await node.settings.untilApplied(AbortSignal.timeout(10_000));
  assert.deepEqual(await currentProblems(node.state), []);
});

Deno.test("Settings starts a setting with needsBoot only after start()", async () => {
  const { calls, setting } = recording({ needsBoot: true });
  await using node = settingsWorld(setting);
  node.set({ network: { hostname: "a" } });
  await assert.rejects(node.settings.untilApplied(AbortSignal.timeout(50)));
  assert.deepEqual(calls, []);
  node.settings.start();
  await node.settings.untilApplied(AbortSignal.timeout(10_000));
  assert.deepEqual(calls, [["a", undefined]]);
});

/** Opens the saved configuration, its history and the record of its trial. */
import assert from "node:assert/strict";
import { applyPatch, credentialsOf } from "$lib/config/mod.ts";
import { ConfigHistory, recordOf, stateAtBoot } from "../../cmd/machined/config/history.ts";
import { ReplacedSecrets } from "../../cmd/machined/config/replaced_secrets.ts";
import type { ConfigState } from "../../cmd/machined/config/state.ts";
import { ConfigStore, SavedConfig } from "../../cmd/machined/config/store.ts";
import { BASELINE } from "./baseline.ts";
import { sampleCopy, sampleText } from "./samples.ts";

async function mount(directory: string): Promise<SavedConfig> {
  const saved = new SavedConfig(directory);
  await saved.open("/dev/test");
  return saved;
}

/** Boots from a sample. Its trial was started by `image-1`. */
async function boot(sample: string, image: string): Promise<ConfigState> {
  await using copy = await sampleCopy(sample);
  const saved = await mount(copy.path);
  const text = new TextDecoder().decode(await saved.read());
  return stateAtBoot(text, await new ConfigHistory().read(saved), image);
}

Deno.test("stateAtBoot() continues a saved trial with its whole baseline after an upgrade", async () => {
  const first = await sampleText("state/config-1.yaml");
  const { running, trial, changes } = await boot("state", "image-2");
  assert.equal(running, await sampleText("state/config-3.yaml"));
  assert.deepEqual(trial, {
    baseline: BASELINE,
    isLasting: false,
    afterBoot: true,
    // The rollback includes the part of the change that cannot be undone.
    rollback: applyPatch(first, [
      { op: "replace", path: "/machine/install/disk", value: "/dev/sdb" },
    ]),
  });
  const change = { mode: "immediate", fields: ["machine.sysctls"] } as const;
  const expected: ConfigState["changes"] = [
    { number: 1, mode: "boot", fields: [], state: "kept", detail: "" },
    {
      ...change,
      number: 2,
      time: "2026-01-01T00:00:00Z",
      state: "rolledBack",
      detail: "the kubelet is down",
    },
    { ...change, number: 3, time: "2026-01-02T00:00:00Z", state: "trial", detail: "" },
  ];
  assert.deepEqual(changes, expected);
});

Deno.test("stateAtBoot() rolls back a saved trial that the same image was running", async () => {
  const { running, trial, changes } = await boot("state", "image-1");
  assert.equal(running, await sampleText("state/config-1.yaml"));
  assert.equal(trial, undefined);
  assert.deepEqual(changes.map(({ state }) => state), ["kept", "rolledBack", "rolledBack"]);
});

Deno.test("stateAtBoot() starts a saved trial that was waiting for a reboot", async () => {
  const { running, trial, changes } = await boot("state-try", "image-1");
  assert.equal(running, "next\n");
  assert.deepEqual([trial?.rollback, trial?.confirmMs, trial?.isLasting], [
    "first\n",
    60_000,
    true,
  ]);
  assert.deepEqual(changes.map(({ mode, state }) => `${mode} ${state}`), [
    "boot kept",
    "try trial",
  ]);
});

Deno.test("stateAtBoot() reports the saved cause of a rollback", async () => {
  const { running, trial, rolledBack } = await boot("state-rolled-back", "image-1");
  assert.deepEqual([running, trial], ["first\n", undefined]);
  assert.equal(rolledBack, "the node restarted before the change was confirmed");
});

Deno.test("recordOf() writes the keys that the saved release reads after a rollback", async () => {
  const saved = JSON.parse(await sampleText("state/changes.json"));
  const { image, ...trial } = saved.trial;
  const running = await sampleText("state/config.yaml");
  const state = { running, changes: saved.changes, trial: { ...trial, afterBoot: false } };
  const written = JSON.parse(JSON.stringify(recordOf(state, trial.rollback, image)));
  assert.partialDeepStrictEqual(written, saved);
});

Deno.test("ConfigHistory finds the saved configuration of each change", async () => {
  await using copy = await sampleCopy("state");
  const saved = await mount(copy.path);
  const swappiness = async (number: number) => {
    const text = await new ConfigHistory().text(saved, number) ?? "";
    return new ConfigStore().read(text, () => {}).config.machine.sysctls?.["vm.swappiness"];
  };
  assert.deepEqual(await Promise.all([1, 2, 3].map(swappiness)), [undefined, "10", "20"]);
});

Deno.test("ReplacedSecrets recognizes a saved token and a saved CA", async () => {
  await using copy = await sampleCopy("state");
  const { config } = new ConfigStore().read(await sampleText("state/config.yaml"), () => {});
  const cas = credentialsOf(config).filter(({ kind }) => kind === "publicKey");
  const token = { field: "machine.token", kind: "text", id: "old123.0123456789abcdef" } as const;
  const fields = await new ReplacedSecrets().returning(await mount(copy.path), [], [token, ...cas]);
  assert.deepEqual(fields, ["machine.token", "machine.ca"]);
});

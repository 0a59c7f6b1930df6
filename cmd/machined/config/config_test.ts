import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { ConfigStore, SavedConfig } from "./store.ts";
import { testConfig } from "../testing.ts";
import { ApiIdentity } from "../identity/certificate.ts";
import { identityInputs } from "../identity/names.ts";
import type { Releases } from "../release/releases.ts";
import type { Slots } from "../release/slots.ts";
import { TestDisk } from "../release/testing.ts";
import { loadConfig, saveConfig, SavedConfigError } from "./load.ts";

const HOST = { hostname: "node-a", addresses: ["10.0.2.15"] };

/** A machine whose configuration sources return this text and record their use. */
function testMachine(
  cmdline: string,
  text: string | Uint8Array,
  { host = HOST, savedConfig = new SavedConfig(), slots }: {
    readonly host?: typeof HOST;
    readonly savedConfig?: SavedConfig;
    readonly slots?: Slots;
  } = {},
) {
  const source = typeof text === "string" ? new TextEncoder().encode(text) : text;
  const asked: string[] = [];
  const log: string[] = [];
  const config = new ConfigStore();
  const identity = new ApiIdentity({
    inputs: () => identityInputs(config.running.value?.config, host),
    askTrustd: () => Promise.reject(new Error("no response")),
    saved: { read: () => Promise.reject(new Error("no file")), save: () => Promise.resolve() },
    clock: systemClock,
    lifetimeMs: 3_600_000,
    log: () => {},
  });
  const task = loadConfig({
    cmdline: KernelCmdline.parse(cmdline),
    config,
    savedConfig,
    identity,
    releases: { slots } as Releases,
    log: (line) => log.push(line),
    hostNames: () => host,
    fetchConfig: (url) => Promise.resolve(void asked.push(url)).then(() => source),
    readConfigVolume: () => Promise.resolve(void asked.push("volume")).then(() => source),
  });
  return { task, config, identity, log, asked };
}

for (
  const [source, asked] of [["http://h/c.yaml", "http://h/c.yaml"], [
    "metal-iso",
    "volume",
  ]] as const
) {
  Deno.test(`loadConfig() loads the configuration from talos.config=${source}`, async () => {
    const { text } = await testConfig();
    const machine = testMachine(`talos.config=${source}`, text);
    await machine.task.run(new AbortController().signal);
    assert.deepEqual(machine.asked, [asked]);
    assert.equal(machine.config.running.value?.text, text);
    assert.equal(machine.identity.inMaintenance, false);
  });
}

Deno.test("loadConfig() fetches the configuration from the URL in META", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  await slots.saveConfigUrl("http://h/c.yaml");
  const { text } = await testConfig();
  for (
    const [cmdline, asked] of [["quiet", "http://h/c.yaml"], ["talos.config=metal-iso", "volume"]]
  ) {
    const machine = testMachine(cmdline!, text, { slots });
    await machine.task.run(new AbortController().signal);
    assert.deepEqual(machine.asked, [asked]);
  }
});

Deno.test("loadConfig() refuses an invalid machine.type, and ignores the case of a valid one", async () => {
  const { text } = await testConfig();
  const typed = (type: string) => text.replace(/^( +type:).*/m, `$1 ${type}`);
  const mistyped = testMachine("talos.config=http://h/c.yaml", typed("master"));
  await assert.rejects(
    async () => await mistyped.task.run(new AbortController().signal),
    /Cannot use the configuration from "http:\/\/h\/c\.yaml": machine\.type: "master": expected/,
  );
  const machine = testMachine("talos.config=http://h/c.yaml", typed("ControlPlane"));
  await machine.task.run(new AbortController().signal);
  assert.equal(machine.config.running.value?.config.machine.type, "controlplane");
});

const UNSUPPORTED = "---\napiVersion: v1alpha1\nkind: SideroLinkConfig\n";

Deno.test("loadConfig() refuses a fetched configuration with a part that it must not ignore", async () => {
  const { task } = testMachine(
    "talos.config=http://h/c.yaml",
    (await testConfig()).text + UNSUPPORTED,
  );
  await assert.rejects(
    async () => await task.run(new AbortController().signal),
    /c\.yaml": document "SideroLinkConfig" is not supported/,
  );
});

Deno.test("loadConfig() boots with a saved part that it must not ignore, and reports it", async () => {
  const { text } = await testConfig();
  const keys = "keys: [{slot: 0, nodeID: {}}]";
  const encryption = `systemDiskEncryption: {ephemeral: {provider: luks2, pbkdf: x, ${keys}}}`;
  await using state = await volume(text.replace("network: {}", encryption) + UNSUPPORTED);
  const machine = testMachine("", "", state);
  await machine.task.run(NEVER);
  const running = machine.config.running.value;
  assert.deepEqual(running?.invalid?.map(({ path }) => path.at(-1)), ["pbkdf", 1]);
  // The volume is still opened.
  assert.ok(running.config.machine.systemDiskEncryption?.ephemeral);
});

Deno.test("loadConfig() reads a configuration in UTF-16", async () => {
  const { text } = await testConfig();
  const units = Uint16Array.from(`\uFEFF${text}`, (letter) => letter.charCodeAt(0));
  const machine = testMachine("talos.config=http://h/c.yaml", new Uint8Array(units.buffer));
  await machine.task.run(new AbortController().signal);
  assert.equal(machine.config.running.value?.text, text);
});

for (const [cmdline, kind] of [["", "controlplane"], ["talos.config=none", "join"]] as const) {
  Deno.test(`loadConfig() with the command line "${cmdline}" waits in maintenance mode for a ${kind} configuration`, async () => {
    const { text } = await testConfig(kind);
    const machine = testMachine(cmdline, "");
    const done = Promise.resolve(machine.task.run(new AbortController().signal));
    for (let tries = 0; tries < 1_000 && !machine.log.at(-1)?.includes("--interactive"); tries++) {
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
    assert.ok(machine.identity.inMaintenance);
    const { fingerprint } = machine.identity;
    assert.ok(machine.log.some((line) => line.includes(`--cert-fingerprint '${fingerprint}'`)));
    assert.ok(machine.log.some((line) => line.includes("--nodes 10.0.2.15")));
    machine.config.accept(text, () => {});
    await done;
    const current = machine.identity.current.value;
    if (kind === "join") assert.deepEqual(current, { mode: "closed" });
    else assert.equal(current?.mode, "node");
    assert.deepEqual(machine.asked, []);
  });
}

Deno.test("loadConfig() enters maintenance mode even without a host name or an address", async () => {
  const machine = testMachine("", "", { host: { hostname: "(none)", addresses: [] } });
  const abort = new AbortController();
  const done = Promise.resolve(machine.task.run(abort.signal));
  for (let tries = 0; tries < 1_000 && !machine.log.at(-1)?.includes("waits"); tries++) {
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  assert.ok(machine.identity.inMaintenance);
  abort.abort(new Error("over"));
  await assert.rejects(done, /over/);
});

Deno.test("loadConfig() stops waiting in maintenance mode when its signal is aborted", async () => {
  const machine = testMachine("", "");
  const abort = new AbortController();
  const done = Promise.resolve(machine.task.run(abort.signal));
  abort.abort(new Error("shutting down"));
  await assert.rejects(done, /shutting down/);
});

/** A STATE volume with this saved configuration. */
async function volume(text?: string): Promise<{ savedConfig: SavedConfig } & AsyncDisposable> {
  const directory = await Deno.makeTempDir({ prefix: "state-" });
  if (text !== undefined) await Deno.writeTextFile(join(directory, "config.yaml"), text);
  const savedConfig = new SavedConfig(directory);
  await savedConfig.open("/dev/vdb");
  return {
    savedConfig,
    [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }),
  };
}

const NEVER = new AbortController().signal;

for (const cmdline of ["", "talos.config=none", "talos.config=http://h/c.yaml"]) {
  Deno.test(`loadConfig() with the command line "${cmdline}" uses the saved configuration and no other source`, async () => {
    const { text } = await testConfig();
    await using state = await volume(`# saved\n${text}`);
    const machine = testMachine(cmdline, text, state);
    await machine.task.run(NEVER);
    assert.equal(machine.config.running.value?.text, `# saved\n${text}`);
    assert.deepEqual(machine.asked, []);
    assert.match(
      machine.log.at(-1)!,
      /^using the configuration in ".*config\.yaml" on \/dev\/vdb$/,
    );
  });
}

Deno.test("loadConfig() fetches the configuration again if the saved one has persist: false", async () => {
  const { text } = await testConfig();
  const nonPersistent = text.replace("persist: true", "persist: false");
  assert.notEqual(nonPersistent, text);
  await using state = await volume(nonPersistent);
  const fetching = testMachine("talos.config=http://h/c.yaml", text, state);
  await fetching.task.run(NEVER);
  assert.equal(fetching.config.running.value?.text, text);
  // Without another source, the saved configuration is used anyway.
  const alone = testMachine("", "", state);
  await alone.task.run(NEVER);
  assert.equal(alone.config.running.value?.text, nonPersistent);
});

Deno.test("loadConfig() uses a saved configuration with persist: false if the other source has no valid one", async () => {
  const { text } = await testConfig();
  const nonPersistent = text.replace("persist: true", "persist: false");
  await using state = await volume(nonPersistent);
  for (const other of ["", text.replace("type: controlplane", "type: master")]) {
    const machine = testMachine("talos.config=http://h/c.yaml", other, state);
    await machine.task.run(NEVER);
    assert.deepEqual(machine.asked, ["http://h/c.yaml"]);
    assert.equal(machine.config.running.value?.text, nonPersistent);
    assert.match(
      machine.log.at(-1)!,
      /^Cannot use the configuration.*; using the configuration in /,
    );
  }
});

const DAMAGES: readonly [name: string, damage: (text: string) => string, reason: RegExp][] = [
  ["that is truncated", (text) => text.slice(0, 700), /has no "cluster" section/],
  ["that is empty", () => "", /no machine configuration found/],
  ["of another version", (text) => text.replace("v1alpha1", "v2"), /version/],
  ["that is too large", () => "#".repeat((4 << 20) + 1), /larger than 4 MiB/],
  ["that is not text", () => "\0\0\0", /config/],
];
for (const [name, damage, reason] of DAMAGES) {
  Deno.test(`loadConfig() refuses a saved configuration ${name}, with its path and the remedy`, async () => {
    const { text } = await testConfig();
    await using state = await volume(damage(text));
    const machine = testMachine("", text, state);
    await assert.rejects(Promise.resolve(machine.task.run(NEVER)), (error: Error) => {
      assert.ok(error instanceof SavedConfigError);
      assert.match(
        error.message,
        /^Cannot use the saved configuration ".*config\.yaml" on \/dev\/vdb: /,
      );
      assert.match(error.message, reason);
      assert.match(
        error.message,
        /boot the release that saved it, or boot a rescue system to repair/,
      );
      return true;
    });
    assert.equal(machine.config.running.value, undefined);
    assert.equal(machine.identity.inMaintenance, false);
  });
}

Deno.test("saveConfig() saves the fetched configuration once", async () => {
  const { text } = await testConfig();
  await using state = await volume();
  const machine = testMachine("talos.config=http://h/c.yaml", text, state);
  await machine.task.run(NEVER);
  const save = () =>
    saveConfig({ ...machine, ...state, log: (line) => machine.log.push(line) }).run(NEVER);
  await save();
  await save();
  assert.equal(new TextDecoder().decode(await state.savedConfig.read()), text);
  assert.equal(machine.log.filter((line) => line.startsWith("configuration saved")).length, 1);
});

Deno.test("saveConfig() keeps a configuration that a client saved for the next boot", async () => {
  const { text } = await testConfig();
  await using state = await volume(text);
  const machine = testMachine("", text, state);
  await machine.task.run(NEVER);
  await state.savedConfig.save(`# next\n${text}`);
  await saveConfig({ ...machine, ...state, log: (line) => machine.log.push(line) }).run(NEVER);
  assert.equal(new TextDecoder().decode(await state.savedConfig.read()), `# next\n${text}`);
});

Deno.test("saveConfig() saves the rollback configuration, not the one on trial", async () => {
  const { text } = await testConfig();
  await using state = await volume();
  const machine = testMachine("talos.config=http://h/c.yaml", `# on trial\n${text}`, state);
  await machine.task.run(NEVER);
  const trial = { rollback: text, baseline: { services: [] }, confirmMs: 1, afterBoot: false };
  machine.config.pending.set({ changes: [], trial });
  await saveConfig({ ...machine, ...state, log: (line) => machine.log.push(line) }).run(NEVER);
  assert.equal(new TextDecoder().decode(await state.savedConfig.read()), text);
});

Deno.test("saveConfig() logs an error and continues", async () => {
  const { text } = await testConfig();
  const state = await volume();
  await state[Symbol.asyncDispose]();
  const machine = testMachine("talos.config=http://h/c.yaml", text, state);
  await machine.task.run(NEVER);
  await saveConfig({ ...machine, ...state, log: (line) => machine.log.push(line) }).run(NEVER);
  assert.match(machine.log.at(-1)!, /^Cannot save the configuration in /);
});

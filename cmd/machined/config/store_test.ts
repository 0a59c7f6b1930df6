import assert from "node:assert/strict";
import { validateConfig } from "$lib/config/mod.ts";
import { suiteFiles } from "$lib/config/testing/suite.ts";
import { testConfig } from "../testing.ts";
import { ConfigError, ConfigStore, invalidValue } from "./store.ts";

for (const kind of ["init", "controlplane", "join"] as const) {
  Deno.test(`ConfigStore accepts a generated ${kind} configuration and keeps its text`, async () => {
    const { text } = await testConfig(kind);
    const store = new ConfigStore();
    const log: string[] = [];
    assert.equal(store.accept(text, (line) => log.push(line)), store.running.value);
    assert.equal(store.running.value?.text, text);
    assert.deepEqual(log, []);
  });
}

Deno.test("ConfigStore accepts exactly the sample files that are valid for talosctl validate", async () => {
  const files = [...await suiteFiles("valid"), ...await suiteFiles("invalid")];
  const differing = files.filter(({ text, parsed }) => {
    const isValid = validateConfig(parsed, { mode: "metal" }).errors.length === 0;
    try {
      new ConfigStore().accept(text, () => {});
      return !isValid;
    } catch (error) {
      assert.ok(error instanceof ConfigError);
      return isValid;
    }
  });
  assert.deepEqual(differing.map(({ name }) => name), []);
});

Deno.test("ConfigStore reports all errors with their positions, and keeps the old configuration", async () => {
  const { text } = await testConfig();
  const store = new ConfigStore();
  const before = store.accept(text, () => {});
  const bad = text.replace(/^ {4}install:\n/m, "    setup:\n")
    .replace("dnsDomain: cluster.local", "dnsDomain: -x-")
    .replace("    - 10.244.0.0/16", "    - {}");
  assert.throws(() => store.accept(bad, () => {}), (error) => {
    assert.ok(error instanceof ConfigError);
    const all = error.findings.map(({ message }) => message).join("\n");
    assert.match(
      all,
      /config\.yaml: machine\.install must be set in "metal" mode|config\.yaml:\d+:\d+: machine\.install/,
    );
    assert.match(all, /config\.yaml:\d+:\d+: "-x-" cannot be the cluster domain/);
    assert.equal(error.findings.length, 3);
    assert.ok(!error.message.includes("\n"), "one line, for the kernel log");
    return true;
  });
  assert.equal(store.running.value, before);
});

Deno.test("ConfigStore logs warnings and accepts the configuration", async () => {
  const { text } = await testConfig();
  const log: string[] = [];
  new ConfigStore().accept(`${text}colour: blue\n`, (line) => log.push(line));
  assert.equal(log.length, 1);
  assert.match(log[0] ?? "", /^configuration: config\.yaml:\d+:1: .*colour/);
});

Deno.test("ConfigStore.read() does not change the running configuration", async () => {
  const store = new ConfigStore();
  store.read((await testConfig()).text, () => {});
  assert.equal(store.running.value, undefined);
});

Deno.test("ConfigStore.refuseDisk() reports the index in the text, and keeps it over a change", async () => {
  const { text, config } = await testConfig();
  const store = new ConfigStore();
  const disks = `    disks:
      - { device: vdb, partitions: [{ mountpoint: /var/a }] }
      - { device: /dev/vdc, partitions: [{ mountpoint: /var/b }] }
`;
  const bytes = new TextEncoder().encode(text.replace(/^machine:\n/m, `machine:\n${disks}`));
  const running = await store.readInBackground(bytes, () => {}, { repair: true });
  store.running.set(running);
  assert.deepEqual(running.config.machine.disks?.map(({ device }) => device), ["/dev/vdc"]);
  store.refuseDisk(["machine", "disks", 0], "there is no such disk");
  store.running.set({ text, config });
  assert.deepEqual(store.refusedDisks.value?.map(({ subject }) => subject), ["machine.disks[1]"]);
});

Deno.test("invalidValue() reports disk encryption settings that are misspelled or malformed", async () => {
  const { text } = await testConfig();
  const store = new ConfigStore();
  for (
    const encryption of [
      "systemDisksEncryption: { ephemeral: {} }",
      "systemDiskEncryption: { epheremal: {} }",
      "systemDiskEncryption: luks2",
    ]
  ) {
    const bytes = new TextEncoder().encode(
      text.replace(/^machine:\n/m, `machine:\n    ${encryption}\n`),
    );
    const running = await store.readInBackground(bytes, () => {}, { repair: true });
    for (const partition of ["state", "ephemeral"]) {
      const field = `machine.systemDiskEncryption.${partition}`;
      assert.notEqual(invalidValue(running, field), undefined, encryption);
    }
    assert.equal(invalidValue(running, "machine.type"), undefined);
  }
});

import assert from "node:assert/strict";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code, createClient, createRouterTransport } from "@connectrpc/connect";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { applyPatch, createSecrets, secretsOf } from "$lib/config/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";
import { NOOP_SAVED_CONFIG, testConfig, withRebootChange } from "../testing.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { standInMachine } from "../preflight/testing.ts";
import { ConfigChanges, type ConfigChangesDeps } from "../trial/changes.ts";
import { configurationApi, configurationService, maintenanceApi } from "./config.ts";
import { assertRpcError, clientOf, serve } from "./testing.ts";

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

function changesOf(
  deps:
    & Omit<ConfigChangesDeps, "clock" | "savedConfig" | "checks" | "prepareState">
    & Partial<ConfigChangesDeps>,
): ConfigChanges {
  return new ConfigChanges({
    savedConfig: new SavedConfig(),
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    clock: systemClock,
    ...deps,
  });
}

/** A node that runs the test configuration and records what it saves and requests. */
async function node(
  { hasState = false, saveFails = false, clock = systemClock }: {
    readonly hasState?: boolean;
    readonly saveFails?: boolean;
    readonly clock?: Clock;
  } = {},
) {
  const { text } = await testConfig();
  const config = new ConfigStore();
  config.history.saved = config.accept(text, () => {}).text;
  const done: string[] = [];
  const changes = changesOf({
    config,
    clock,
    log: (line) => done.push(line),
    power: { request: (action, origin) => done.push(`${action} by ${origin}`) },
    ...(hasState
      ? {
        savedConfig: {
          ...NOOP_SAVED_CONFIG,
          async save(kept) {
            await new Promise((resolve) => setTimeout(resolve, 1));
            if (saveFails) throw new Error("disk is full");
            done.push(`kept ${kept.length} characters`);
          },
        },
      }
      : {}),
  });
  const client = clientOf(configurationApi({ changes }));
  const configClient = createClient(
    ConfigurationService,
    createRouterTransport(({ service }) => {
      service(ConfigurationService, configurationService({ changes }));
    }),
  );
  return { text, config, client, configClient, done, running: config.running.value };
}

/** Returns the configuration with another cluster name and a comment. */
const renamed = (text: string): string =>
  text.replace(/clusterName: test.*/, "clusterName: other # ours");
const otherHost = (text: string): string => withRebootChange(text);

Deno.test("applyConfiguration() applies changes of the cluster section immediately", async () => {
  const { text, config, client, done } = await node();
  const next = renamed(text);
  assert.notEqual(next, text);
  const answer = await client.applyConfiguration({ data: bytes(next), immediate: true });
  assert.equal(answer.messages.length, 1);
  assert.equal(config.running.value?.text, next);
  assert.equal(config.running.value?.config.cluster.clusterName, "other");
  assert.deepEqual(done, ["configuration replaced via the API, in memory only"]);
});

Deno.test("applyConfiguration() refuses a first configuration that the machine cannot use", async () => {
  const config = new ConfigStore();
  const changes = changesOf({
    config,
    log: () => {},
    power: { request: () => {} },
    checks: preflightChecks(standInMachine(config)),
  });
  const client = clientOf(configurationApi({ changes }));
  const data = bytes(withRebootChange((await testConfig()).text));
  const call = client.applyConfiguration({ data });
  await assertRpcError(call, Code.FailedPrecondition, /^Cannot use machine\.disks: /);
  assert.equal(config.running.value, undefined);
});

Deno.test("applyConfiguration() refuses a configuration that it cannot save, with the error of STATE", async () => {
  const config = new ConfigStore();
  const savedConfig = new SavedConfig();
  savedConfig.fail("Cannot open the STATE volume: no key opens it");
  const changes = changesOf({
    config,
    savedConfig,
    log: () => {},
    power: { request: () => {} },
    checks: preflightChecks(standInMachine(config)),
  });
  const client = clientOf(configurationApi({ changes }));
  const { text } = await testConfig();
  const data = bytes(text);
  const code = Code.FailedPrecondition;
  await assertRpcError(
    // The machine would refuse this configuration too.
    client.applyConfiguration({ data: bytes(withRebootChange(text)) }),
    code,
    /^Cannot open the STATE volume: no key/,
  );
  assert.equal(config.running.value, undefined);
  config.accept(data, () => {});
  await assertRpcError(
    client.applyConfiguration({ data, onReboot: true }),
    code,
    /^Cannot save the configuration for the next boot: Cannot open the STATE volume: no key/,
  );
});

Deno.test("applyConfiguration() prepares STATE before a first configuration is saved, or refuses it", async () => {
  const { text } = await testConfig();
  for (const fault of ["", "no META"]) {
    const config = new ConfigStore();
    const done: string[] = [];
    const changes = changesOf({
      config,
      log: () => {},
      power: { request: () => {} },
      savedConfig: {
        ...NOOP_SAVED_CONFIG,
        save: () => Promise.resolve(void done.push("saved")),
      },
      prepareState({ machine: { type } }) {
        done.push(`prepared for ${type}`);
        return fault === "" ? Promise.resolve() : Promise.reject(new Error(fault));
      },
    });
    const client = clientOf(configurationApi({ changes }));
    const applied = client.applyConfiguration({ data: bytes(text) });
    if (fault === "") await applied;
    else await assert.rejects(applied, { code: Code.FailedPrecondition, rawMessage: fault });
    assert.deepEqual(done, ["prepared for controlplane", ...(fault === "" ? ["saved"] : [])]);
    assert.equal(config.running.value === undefined, fault !== "");
  }
});

Deno.test("applyConfiguration() refuses changes that need a reboot and shows them as a diff", async () => {
  const { text, config, client, running } = await node();
  const next = otherHost(text);
  assert.notEqual(next, text);
  await assertRpcError(
    client.applyConfiguration({ data: bytes(next), immediate: true }),
    Code.InvalidArgument,
    /^this config change can't be applied in immediate mode\ndiff: @@ [^]*\n\+ +hostname: x/,
  );
  const { text: foreign } = await testConfig("controlplane", {
    secrets: { ...secretsOf(running!.config), machineToken: "t0ken0.s3cr3t" },
  });
  await assert.rejects(
    client.applyConfiguration({ data: bytes(otherHost(foreign)), immediate: true }),
    (error: Error) => /hostname: x/.test(error.message) && !error.message.includes("s3cr3t"),
  );
  assert.equal(config.running.value, running);
});

for (const mode of [{ immediate: true }, { onReboot: true }, {}]) {
  Deno.test(`applyConfiguration() lists all errors of a configuration with ${JSON.stringify(mode)}`, async () => {
    const { text, config, client, done, running } = await node({ hasState: true });
    const bad = text.replace(/^ {4}disk: .*$|disk: \/dev\/sda.*/m, 'disk: ""')
      .replace(/dnsDomain: .*/, "dnsDomain: -x-");
    await assertRpcError(
      client.applyConfiguration({ data: bytes(bad), ...mode }),
      Code.InvalidArgument,
      /^2 errors occurred:\n\t\* config\.yaml:\d+:\d+: machine\.install needs a disk [^\n]*\n\t\* .*"-x-" cannot be the cluster domain/,
    );
    await assertRpcError(
      client.applyConfiguration({ data: bytes("a: [\n"), ...mode }),
      Code.InvalidArgument,
      /^config\.yaml:\d/,
    );
    await assertRpcError(
      client.applyConfiguration({ ...mode }),
      Code.InvalidArgument,
      /^config\.yaml: no machine configuration found$/,
    );
    assert.equal(config.running.value, running);
    assert.deepEqual(done, []);
  });
}

for (const mode of [{ onReboot: true }, {}]) {
  const named = JSON.stringify(mode);
  Deno.test(`applyConfiguration() explains why it cannot save a configuration with ${named}`, async () => {
    const { text, config, client, done, running } = await node();
    await assertRpcError(
      client.applyConfiguration({ data: bytes(otherHost(text)), ...mode }),
      Code.FailedPrecondition,
      /^Cannot save the configuration for the next boot: this node has no STATE volume/,
    );
    assert.equal(config.running.value, running);
    assert.deepEqual(done, []);
  });

  Deno.test(`applyConfiguration() saves a configuration for the next boot with ${named}`, async () => {
    const { text, config, client, done, running } = await node({ hasState: true });
    const next = otherHost(text);
    await client.applyConfiguration({ data: bytes(next), ...mode });
    assert.equal(config.running.value, running);
    assert.deepEqual(done, [
      `kept ${next.length} characters`,
      "configuration for the next boot saved via the API",
      ...(mode.onReboot ? [] : ["reboot by API"]),
    ]);
  });
}

Deno.test("applyConfiguration() adds an immediate change to the configuration for the next boot", async () => {
  const { text, config, client, done } = await node({ hasState: true });
  await client.applyConfiguration({ data: bytes(otherHost(text)), onReboot: true });
  await client.applyConfiguration({ data: bytes(renamed(text)), immediate: true });
  assert.equal(config.running.value?.text, renamed(text));
  const { onReboot = "" } = config.pending.value ?? {};
  assert.match(onReboot, /hostname: x/);
  assert.match(onReboot, /clusterName: other/);
  assert.equal(done.at(-2), `kept ${onReboot.length} characters`);
  assert.match(
    done.at(-1) ?? "",
    /via the API; the remaining changes take effect at the next boot$/,
  );
  // A whole configuration replaces the one for the next boot.
  await client.applyConfiguration({ data: bytes(text), onReboot: true });
  assert.equal(config.pending.value?.onReboot, text);
  assert.match(done.at(-1) ?? "", /saved via the API, replacing the previous one$/);
});

Deno.test("applyConfiguration() refuses an immediate change that the next boot could not use", async () => {
  const { text, config, client, configClient, running } = await node({ hasState: true });
  const patched = (path: string, value: unknown) =>
    bytes(applyPatch(text, [{ op: "add", path: `/cluster/${path}`, value }]));
  const small = patched("network/podSubnets", ["10.244.0.0/24"]);
  await client.applyConfiguration({ data: small, onReboot: true });
  const extraArgs = { "node-cidr-mask-size": "23" };
  const data = patched("controllerManager", { extraArgs });
  const reason = /invalidate .* staged for the next boot; reboot first\n.*smaller than the \/23/;
  await assertRpcError(
    client.applyConfiguration({ data, immediate: true }),
    Code.FailedPrecondition,
    reason,
  );
  await assertRpcError(configClient.try({ data }), Code.FailedPrecondition, reason);
  assert.match(
    (await configClient.check({ data, immediate: true })).messages[0]?.refusal ?? "",
    reason,
  );
  assert.equal(config.running.value, running);
});

Deno.test("applyConfiguration() is refused in every mode during a trial, and accepted afterwards", async () => {
  const clock = new FakeClock();
  const { text, config, client, configClient, running } = await node({ hasState: true, clock });
  await configClient.try({ data: bytes(renamed(text)), timeout: durationFromMs(60_000) });
  assert.equal(config.pending.value?.trial?.rollback, text);
  const data = bytes(renamed(text).replace("clusterName: other", "clusterName: third"));
  for (const mode of [{}, { immediate: true }, { onReboot: true }]) {
    await assertRpcError(
      client.applyConfiguration({ data, ...mode }),
      Code.FailedPrecondition,
      /on trial; keep it with 'talosctl apply-config --confirm', or wait/,
    );
  }
  await clock.advance(61_000);
  assert.deepEqual(config.running.value, running);
  await client.applyConfiguration({ data, onReboot: true });
  assert.equal(config.pending.value?.onReboot, new TextDecoder().decode(data));
});

Deno.test("applyConfiguration() changes nothing if the configuration cannot be saved", async () => {
  const { text, config, client, done, running } = await node({ hasState: true, saveFails: true });
  for (const mode of [{ immediate: true }, {}]) {
    await assertRpcError(
      client.applyConfiguration({ data: bytes(renamed(text)), ...mode }),
      Code.FailedPrecondition,
      /disk is full/,
    );
  }
  assert.equal(config.running.value, running);
  assert.deepEqual(done, []);
});

Deno.test("applyConfiguration() handles concurrent calls in order, so the last configuration wins", async () => {
  const { text, config, client, done } = await node({ hasState: true });
  const sent = Array.from({ length: 10 }, (_, i) => text + "#".repeat(i + 1));
  await Promise.all(
    sent.map((next) => client.applyConfiguration({ data: bytes(next), immediate: true })),
  );
  assert.equal(config.running.value?.text, sent.at(-1));
  assert.equal(
    done.filter((line) => line.startsWith("kept")).at(-1),
    `kept ${sent.at(-1)!.length} characters`,
  );
});

for (const mode of [{}, { immediate: true }]) {
  Deno.test(`applyConfiguration() accepts the first configuration with ${JSON.stringify(mode)}`, async () => {
    const { text } = await testConfig();
    const done: string[] = [];
    const config = new ConfigStore();
    const changes = changesOf({
      config,
      log: (line) => done.push(line),
      power: { request: (action) => done.push(action) },
    });
    const client = clientOf(configurationApi({ changes }));
    await client.applyConfiguration({ data: bytes(text), ...mode });
    assert.equal(config.running.value?.text, text);
    assert.deepEqual(done, ["configuration received via the API, in memory only"]);
  });
}

Deno.test("maintenanceApi() lets clients without a certificate configure a node only once", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  const changes = changesOf({ config, log: () => {}, power: { request: () => {} } });
  const client = clientOf(maintenanceApi({ changes, config }));
  const apply = (text: string) => client.applyConfiguration({ data: bytes(text), immediate: true });
  const calls = await Promise.allSettled([apply(text), apply(renamed(text))]);
  assert.deepEqual(calls.map(({ status }) => status), ["fulfilled", "rejected"]);
  const configured = /^Cannot configure the node without a client certificate/;
  await assertRpcError(apply(renamed(text)), Code.FailedPrecondition, configured);
  await assertRpcError(client.generateConfiguration({}), Code.FailedPrecondition, configured);
  assert.equal(config.running.value?.text, text);
});

Deno.test("applyConfiguration() refuses on_reboot and invalid YAML in maintenance mode", async () => {
  const { text } = await testConfig();
  const power = { request: () => {} };
  const config = new ConfigStore();
  const changes = changesOf({ config, log: () => {}, power });
  const client = clientOf(configurationApi({ changes }));
  await assertRpcError(
    client.applyConfiguration({ data: bytes(text), onReboot: true }),
    Code.InvalidArgument,
    /in maintenance mode cannot stage a configuration/,
  );
  await assertRpcError(
    client.applyConfiguration({ data: bytes("machine: {}") }),
    Code.InvalidArgument,
    /has no "cluster" section/,
  );
  assert.equal(config.running.value, undefined);
});

Deno.test("applyConfiguration() truncates an error message with thousands of lines", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  config.accept(text, () => {});
  const changes = changesOf({ config, log: () => {}, power: { request: () => {} } });
  await using served = await serve(configurationApi({ changes }));
  const servers = "            - 10.0.0.1\n".repeat(4_000);
  const next = withRebootChange(text).replace(
    "network: {hostname: x}",
    `network:\n        nameservers:\n${servers}`,
  );
  await assertRpcError(
    served.client.applyConfiguration({ data: bytes(next), immediate: true }),
    Code.InvalidArgument,
    /\n\.\.\. and \d+ more lines$/,
  );
});

Deno.test("applyConfiguration() refuses a configuration of another cluster in every mode", async () => {
  const { config, client, configClient, running, done } = await node({ hasState: true });
  const secrets = await createSecrets({ now: new Date() });
  const data = bytes((await testConfig("controlplane", { secrets })).text);
  for (const mode of [{}, { immediate: true }, { onReboot: true }]) {
    await assertRpcError(
      client.applyConfiguration({ data, ...mode }),
      Code.InvalidArgument,
      /^this configuration is for another cluster: [^\n]*$/,
    );
  }
  await assertRpcError(configClient.try({ data }), Code.InvalidArgument, /for another cluster/);
  assert.match(
    (await configClient.check({ data })).messages[0]?.refusal ?? "",
    /for another cluster/,
  );
  assert.equal(config.running.value, running);
  assert.deepEqual(done, []);
});

Deno.test("check() reports the changes and whether they would be accepted, but applies nothing", async () => {
  const { text, config, configClient, running, done } = await node();
  const check = async (next: string, immediate = true) =>
    (await configClient.check({ data: bytes(next), immediate })).messages[0]!;
  const fine = await check(`${renamed(text)}colour: blue\n`);
  assert.match(fine.diff, /^-.*clusterName: test\n\+.*clusterName: other$/m);
  assert.equal(fine.refusal, "");
  assert.match(fine.warnings.join(), /colour/);
  assert.equal((await check(text)).diff, "");
  assert.match((await check(otherHost(text))).refusal, /can't be applied in immediate mode/);
  assert.match((await check(renamed(text), false)).refusal, /no STATE volume/);
  const secret = await check(text.replace(/token: .*/, "token: s3cr3t"));
  assert.doesNotMatch(JSON.stringify(secret), /s3cr3t/);
  await assertRpcError(
    configClient.check({ data: bytes("x: 1") }),
    Code.InvalidArgument,
    /missing "kind"/,
  );
  assert.equal(config.running.value, running);
  assert.deepEqual(done, []);
});

Deno.test("try() rolls back a configuration unless it is confirmed in time", async () => {
  const clock = new FakeClock();
  const { text, config, configClient, done, running } = await node({ hasState: true, clock });
  const short = { data: bytes(renamed(text)), timeout: durationFromMs(1_000) };
  await configClient.try(short);
  // While the machine is suspended, the user cannot confirm.
  clock.pause(3_600_000);
  await clock.advance(0);
  assert.equal(config.running.value?.config.cluster.clusterName, "other");
  await clock.advance(1_000);
  assert.deepEqual(config.running.value, running);
  await assertRpcError(
    configClient.confirm({}),
    Code.FailedPrecondition,
    /no configuration is on trial/,
  );
  await configClient.try(short);
  // A second trial replaces the first one.
  await configClient.try({
    ...short,
    data: bytes(text.replace("clusterName: test", "clusterName: third")),
  });
  await configClient.confirm({});
  await clock.advance(2_000);
  assert.equal(config.running.value?.config.cluster.clusterName, "third");
  assert.deepEqual(done, [
    "configuration applied on trial via the API; it will be rolled back in 1s unless confirmed",
    "configuration rolled back: it was not confirmed in time",
    "configuration applied on trial via the API; it will be rolled back in 1s unless confirmed",
    "configuration applied on trial via the API; it will be rolled back in 1s unless confirmed",
    `kept ${text.length + 1} characters`,
    "configuration confirmed via the API",
  ]);
});

Deno.test("try() after another trial rolls back to the configuration before both", async () => {
  const clock = new FakeClock();
  const { text, config, configClient, running } = await node({ clock });
  const timeout = durationFromMs(60_000);
  await configClient.try({ data: bytes(renamed(text)), timeout });
  await clock.advance(30_000);
  const third = text.replace("clusterName: test", "clusterName: third");
  await configClient.try({ data: bytes(third), timeout });
  await clock.advance(59_000);
  assert.equal(config.running.value?.text, third);
  await clock.advance(2_000);
  assert.deepEqual(config.running.value, running);
});

Deno.test("try() refuses changes that need a reboot without STATE, and invalid timeouts", async () => {
  const { text, config, configClient, running } = await node();
  await assertRpcError(
    configClient.try({ data: bytes(otherHost(text)) }),
    Code.FailedPrecondition,
    /this node has no STATE volume/,
  );
  for (const ms of [0, 999, 90_000_000]) {
    await assertRpcError(
      configClient.try({ data: bytes(renamed(text)), timeout: durationFromMs(ms) }),
      Code.InvalidArgument,
      /between 1 second and 24 hours/,
    );
  }
  assert.equal(config.running.value, running);
});

Deno.test("applyConfiguration() accepts an unknown extension only without a trial, as in an undo", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  config.history.saved = config.accept(text, () => {}).text;
  const changes = changesOf({
    config,
    savedConfig: NOOP_SAVED_CONFIG,
    log: () => {},
    power: { request: () => {} },
    checks: preflightChecks(standInMachine(config)),
  });
  const value = [{ image: "ghcr.io/siderolabs/unheard-of:v1" }];
  const next = applyPatch(text, [{ op: "add", path: "/machine/install/extensions", value }]);
  await assert.rejects(
    changes.apply(bytes(next), "immediate"),
    /include the extension "unheard-of"/,
  );
  await changes.apply(bytes(next), "immediate", { skipTrial: true });
  assert.equal(config.running.value?.text, next);
});

Deno.test("applyConfiguration() refuses versions of Kubernetes in each mode, unless it skips the trial", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  config.history.saved = config.accept(text, () => {}).text;
  const changes = changesOf({
    config,
    savedConfig: NOOP_SAVED_CONFIG,
    log: () => {},
    power: { request: () => {} },
    checks: preflightChecks(standInMachine(config)),
  });
  const next = text.replace(/kube-apiserver:v[\d.]+/, "kube-apiserver:v1.36.8");
  const data = bytes(next);
  const refusal = /Kubernetes versions; use --skip-trial .*\n.* is newer than the API server/;
  for (const mode of ["immediate", "onReboot", "reboot"] as const) {
    await assert.rejects(changes.apply(data, mode), refusal);
  }
  await assert.rejects(changes.try(data, 60_000), refusal);
  assert.match((await changes.check(data, "auto")).refusal ?? "", refusal);
  await changes.apply(data, "immediate", { skipTrial: true });
  assert.equal(config.running.value?.text, next);
});

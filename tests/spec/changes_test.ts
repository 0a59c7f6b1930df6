/**
 * Tests talosctl against the code with which a node applies changes. The tests give the verdicts.
 */
import assert from "node:assert/strict";
import { stringify } from "yaml";
import { systemClock } from "$lib/clock/mod.ts";
import { applyPatch, createSecrets } from "$lib/config/mod.ts";
import { ConfigChange } from "$lib/resources/mod.ts";
import { Code, ConnectError } from "@connectrpc/connect";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { configurationApi, configurationService } from "../../cmd/machined/api/config.ts";
import { preflightChecks } from "../../cmd/machined/preflight/checks.ts";
import { ConfigChanges } from "../../cmd/machined/trial/changes.ts";
import { ConfigStore } from "../../cmd/machined/config/store.ts";
import { testConfig } from "../../cmd/machined/testing.ts";
import { TestNode, testPki, testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { Home } from "./spec.ts";

const { text: FIRST, config: { machine } } = await testConfig();
const NAMED = ["patch", "mc", "-p", "{cluster: {clusterName: other}}"];

/** Starts a node whose trials fail with `cause`, or else pass. */
async function setUp(cause?: string, warning?: string) {
  const config = new ConfigStore();
  config.accept(FIRST, () => {});
  const changes = new ConfigChanges({
    config,
    savedConfig: config.saved,
    clock: systemClock,
    log: () => {},
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    power: { request: () => assert.fail("the node reboots") },
    judge: {
      baseline: () => Promise.resolve({ services: [] }),
      verdict: () => systemClock.sleep(100).then(() => ({ cause, warning })),
      untilApiIsUp: () => Promise.resolve(),
    },
  });
  const resourceOf = (text = "") => ({ spec: { yaml: new TextEncoder().encode(text) } });
  const running = () => ({ resource: resourceOf(config.running.value?.text) });
  const pki = await testPki();
  const home = await Home.make();
  const server = await TestNode.start(pki, (router) => {
    router.service(MachineService, configurationApi({ changes }));
    router.service(ConfigurationService, configurationService({ changes }));
    router.service(ResourceService, {
      get({ type }) {
        if (type !== "machineconfig") throw new ConnectError("none", Code.NotFound);
        return { messages: [running()] };
      },
      async *list({ type }) {
        if (type !== ConfigChange.type) return yield running();
        for (const change of config.pending.value?.changes ?? []) {
          yield { resource: resourceOf(stringify(change)) };
        }
      },
    });
  });
  const talosconfig = testTalosconfig(pki, { endpoints: [server.endpoint], nodes: [] });
  await Deno.writeTextFile(home.at("cluster"), talosconfig);
  return {
    changes,
    text: () => config.running.value?.text,
    run: (...args: string[]) => home.run(args, { TALOSCONFIG: home.at("cluster") }),
    async [Symbol.asyncDispose]() {
      await home[Symbol.asyncDispose]();
      await server[Symbol.asyncDispose]();
    },
  };
}

Deno.test("talosctl patch fails with the cause of a rollback, unless it skips the trial", async () => {
  await using it = await setUp("etcd is down");
  const { code, stdout, stderr } = await it.run(...NAMED);
  assert.deepEqual([code, stdout, it.text()], [1, "", FIRST]);
  assert.match(stderr, /^the change was rolled back: etcd is down$/m);
  assert.equal((await it.run(...NAMED, "--skip-trial")).code, 0);
  assert.match(it.text() ?? "", /clusterName: other/);
});

Deno.test("talosctl patch prints the warning of a trial that has passed", async () => {
  await using it = await setUp(undefined, "a probe is failing");
  const { code, stderr } = await it.run(...NAMED);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /: warning: a probe is failing$/m);
});

Deno.test("talosctl patch --dry-run lists the effects of a change", async () => {
  await using it = await setUp();
  const patch = "{machine: {kubelet: {extraArgs: {v: '2'}}, install: {wipe: true}}}";
  const { stdout } = await it.run("patch", "mc", "--dry-run", "-p", patch);
  assert.deepEqual(stdout.split("\n").slice(-4), [
    "applied now: machine.kubelet.extraArgs.v",
    "restarts: kubelet",
    "used by the next installation or upgrade: machine.install.wipe",
    "",
  ]);
  assert.equal(it.text(), FIRST);
});

Deno.test("talosctl config-history lists, compares without secrets, and restores", async () => {
  await using it = await setUp();
  await it.run("patch", "mc", "-p", "{machine: {env: {A: first}}}");
  const earlier = it.text();
  await it.run("patch", "mc", "-p", "{machine: {env: {A: second}}}");
  const { stdout: table } = await it.run("config-history");
  assert.match(table, /^1 +- +boot +kept *\n2 +\S+Z +immediate +kept +machine\.env\.A *$/m);
  const { stdout: diff } = await it.run("config-history", "diff", "2");
  assert.match(diff, /^\+ +A: .*\(changed\)/m);
  assert.ok(!diff.includes("first") && !diff.includes("second"));
  assert.equal((await it.run("config-history", "restore", "2")).code, 0);
  assert.equal(it.text(), earlier);
  assert.match((await it.run("config-history", "diff", "9")).stderr, /Cannot read configuration 9/);
});

Deno.test("talosctl config-history restore refuses each configuration with a replaced CA", async () => {
  await using it = await setUp();
  const { ca } = await createSecrets({ now: new Date() });
  for (const accepted of [[{ crt: btoa(machine.ca!.crt) }], []]) {
    const text = applyPatch(FIRST, [
      { op: "add", path: "/machine/ca", value: { crt: btoa(ca.crt), key: btoa(ca.key) } },
      { op: "add", path: "/machine/acceptedCAs", value: accepted },
    ]);
    await it.changes.apply(new TextEncoder().encode(text), "auto", { skipTrial: true });
  }
  for (const number of ["1", "2"]) {
    const { stderr } = await it.run("config-history", "restore", number);
    assert.match(
      stderr,
      number === "1"
        ? /no longer stored on the node;/
        : /machine\.acceptedCAs; copy the current values/,
    );
  }
});

Deno.test("talosctl brings back a replaced token only with --allow-replaced-secrets", async () => {
  await using it = await setUp();
  await it.run("patch", "mc", "-p", "{machine: {token: abcdef.0123456789abcdef}}");
  const back = ["patch", "mc", "-p", `{machine: {token: ${machine.token}}}`];
  for (const mode of ["--dry-run", "--try", "--immediate"]) {
    const { code, stderr } = await it.run(...back, mode);
    assert.equal(code, 1, mode);
    assert.match(stderr, /been rotated .*: machine\.token; .* --allow-replaced-secrets/);
  }
  assert.notEqual(it.text(), FIRST);
  for (const mode of ["--dry-run", "--immediate"]) {
    assert.equal((await it.run(...back, mode, "--allow-replaced-secrets")).code, 0, mode);
  }
  assert.equal(it.text(), FIRST);
  const again = ["patch", "mc", "-p", "{machine: {token: abcdef.0123456789abcdef}}", "--try"];
  assert.equal((await it.run(...again, "--allow-replaced-secrets")).code, 0);
  await it.changes.confirm();
});

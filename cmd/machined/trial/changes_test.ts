import assert from "node:assert/strict";
import { applyPatch, createSecrets, encodeConfig, type MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { until } from "$lib/grpc/testing.ts";
import { hoursMs, issueServerLeaf, publicKeyPem, sans } from "$lib/pki/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { NOOP_SAVED_CONFIG, testConfig, withRebootChange } from "../testing.ts";
import { preflightChecks } from "../preflight/checks.ts";
import { standInMachine } from "../preflight/testing.ts";
import { ConfigChanges, type ConfigChangesDeps } from "./changes.ts";
import type { Verdict } from "./verdict.ts";
import { ConfigStore, SavedConfig } from "../config/store.ts";

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

/** Returns a node that runs the configuration `text`. */
function nodeWith(text: string, deps: Partial<ConfigChangesDeps> = {}, config = new ConfigStore()) {
  config.accept(text, () => {});
  const changes = new ConfigChanges({
    config,
    clock: new FakeClock(),
    savedConfig: NOOP_SAVED_CONFIG,
    checks: preflightChecks(),
    prepareState: () => Promise.resolve(),
    power: { request: () => {} },
    log: () => {},
    ...deps,
  });
  return { config, changes };
}

Deno.test("ConfigChanges refuses changes whose reboot would interrupt a reset", async () => {
  const { text } = await testConfig();
  const { changes } = nodeWith(text, {
    power: { work: "reset", request: () => {} },
  });
  const next = bytes(withRebootChange(text, "etcd"));
  const refusal = /would interrupt the running reset/;
  await assert.rejects(changes.apply(next, "reboot"), refusal);
  await assert.rejects(changes.try(next, 60_000), refusal);
  await changes.apply(next, "onReboot");
});

Deno.test("ConfigChanges refuses changes whose reboot would return to the release before an upgrade", async () => {
  const { text } = await testConfig();
  const reboots: string[] = [];
  const releases = { onTrial: true };
  const { changes } = nodeWith(text, {
    releases,
    power: { request: (_, origin) => void reboots.push(origin) },
  });
  const next = bytes(withRebootChange(text, "etcd"));
  const refusal = /would roll back to the previous release.*--on-reboot/;
  await assert.rejects(changes.apply(next, "reboot"), refusal);
  await assert.rejects(changes.try(next, 60_000), refusal);
  assert.match((await changes.check(next, "reboot")).refusal ?? "", refusal);
  await changes.apply(next, "onReboot");
  assert.deepEqual(reboots, []);
  releases.onTrial = false;
  await changes.apply(next, "reboot");
  assert.deepEqual(reboots, ["API"]);
});

Deno.test("ConfigChanges refuses changes that an upgrade would lose, because STATE is unmounted", async () => {
  const { text } = await testConfig();
  await using directory = await tempDir("state-");
  const savedConfig = new SavedConfig(directory.path);
  await savedConfig.open("/dev/vda3");
  const { config, changes } = nodeWith(text, { savedConfig });
  const named = (name: string) => bytes(text.replace("clusterName: test", `clusterName: ${name}`));
  await changes.apply(named("a"), "immediate");
  await changes.try(named("b"), 60_000);
  const before = config.pending.value;
  savedConfig.close();
  const refusal = /STATE is unmounted.*; try again when it is back up/;
  await assert.rejects(changes.confirm(), refusal);
  assert.deepEqual(config.pending.value, before);
  config.pending.set({ changes: [] });
  for (const mode of ["immediate", "onReboot", "reboot"] as const) {
    await assert.rejects(changes.apply(named("c"), mode), refusal);
  }
  assert.equal(config.running.value?.config.cluster.clusterName, "b");
  // A machine whose volume cannot be used still accepts changes in memory.
  savedConfig.fail("no key opens it");
  await changes.apply(named("c"), "immediate");
});

Deno.test("ConfigChanges.check() warns about an immediate change that the next reboot loses", async () => {
  const { text } = await testConfig();
  const savedConfig = new SavedConfig();
  const { changes } = nodeWith(text, { savedConfig });
  const next = bytes(text.replace("clusterName: test", "clusterName: x"));
  const lost = "the change is only in memory and will be lost on reboot";
  const { warnings } = await changes.check(next, "immediate");
  assert.deepEqual(warnings, [`${lost}: this node has no STATE volume`]);
  savedConfig.fail("no key opens it; restore META");
  const { warnings: [warning], refusal } = await changes.check(next, "immediate");
  assert.deepEqual([warning, refusal], [`${lost}: no key opens it; restore META`, undefined]);
});

Deno.test("ConfigChanges.apply() refuses a configuration from before the CAs were replaced", async () => {
  const { config: { machine, ...rest } } = await testConfig("join");
  const worker = (more: Partial<MachineConfig["machine"]>) =>
    encodeConfig({ ...rest, machine: { ...machine, ...more } });
  const { ca: { crt } } = await createSecrets({ now: new Date() });
  const { changes } = nodeWith(worker({ ca: { crt, key: "" } }));
  const apply = (more: Partial<MachineConfig["machine"]>) =>
    changes.apply(bytes(worker(more)), "onReboot");
  await assert.rejects(apply({}), /machine\.ca shares no key .* 'talosctl rotate-ca'/);
  await assert.rejects(
    apply({ ca: { crt: "not a certificate", key: "" } }),
    /machine\.ca shares no key/,
  );
  await apply({ acceptedCAs: [{ crt }] });
  await apply({ ca: { crt, key: "" } });
});

Deno.test("ConfigChanges refuses the file from before the rotation of any one key in every mode", async () => {
  const { text, config: { cluster, ...rest } } = await testConfig();
  const next = await createSecrets({ now: new Date() });
  const etcd = cluster.etcd!.ca;
  const aggregator = cluster.aggregatorCA!;
  const key = next.serviceAccountKey!;
  /**
   * Each key has two cases: the settings after its rotation, and a return to the old key that still
   * lists the current one.
   */
  const cases = {
    "cluster.ca": [{ ca: next.kubernetesCa }, { acceptedCAs: [{ crt: next.kubernetesCa.crt }] }],
    "cluster.etcd.ca": [
      { etcd: { ca: next.etcdCa } },
      { etcd: { ca: { ...etcd, crt: etcd.crt + next.etcdCa.crt } } },
    ],
    "cluster.aggregatorCA": [
      { aggregatorCA: next.aggregatorCa! },
      { aggregatorCA: { ...aggregator, crt: aggregator.crt + next.aggregatorCa!.crt } },
    ],
    "cluster.serviceAccount": [
      { serviceAccount: { key } },
      { serviceAccount: { key: cluster.serviceAccount!.key + publicKeyPem(key) } },
    ],
  };
  for (const [path, settings] of Object.entries(cases)) {
    const [rotated, explicit] = settings.map((more) =>
      encodeConfig({ ...rest, cluster: { ...cluster, ...more } })
    );
    const { config, changes } = nodeWith(rotated!);
    const reason = new RegExp(`${path} shares no key .* 'talosctl rotate-ca'`);
    for (const mode of ["immediate", "onReboot", "reboot"] as const) {
      await assert.rejects(changes.apply(bytes(text), mode), reason);
      assert.match((await changes.check(bytes(text), mode)).refusal ?? "", reason);
    }
    await assert.rejects(changes.try(bytes(text), 60_000), reason);
    assert.equal(config.running.value?.text, rotated);
    await changes.apply(bytes(explicit!), "immediate");
  }
});

Deno.test("ConfigChanges.apply() refuses a machine.ca that cannot sign the certificate of the API in every mode", async () => {
  const { text, config: { machine, ...rest } } = await testConfig();
  const { config, changes } = nodeWith(text);
  const ca = machine.ca!;
  const now = new Date();
  const leaf = await issueServerLeaf({ ca, sans: sans(["node"]), now, lifetimeMs: hoursMs(1) });
  for (const wrong of [leaf, { ...ca, key: "" }, { crt: "not a certificate", key: "not a key" }]) {
    const data = bytes(encodeConfig({ ...rest, machine: { ...machine, ca: wrong } }));
    for (const mode of ["immediate", "onReboot", "reboot"] as const) {
      const reason = /machine\.ca.* sign (the )?API certificate/;
      await assert.rejects(changes.apply(data, mode), reason);
    }
  }
  assert.equal(config.running.value?.text, text);
});

Deno.test("ConfigChanges.apply() refuses a configuration without a secret that the node needs", async () => {
  const cases = {
    join: ["machine.token", "cluster.token", "cluster.ca"],
    controlplane: [
      ...["machine.token", "cluster.token", "cluster.ca", "cluster.secretboxEncryptionSecret"],
      ...["cluster.aggregatorCA", "cluster.serviceAccount", "cluster.etcd"],
    ],
  } as const;
  for (const [kind, paths] of Object.entries(cases)) {
    const { text, config } = await testConfig(kind as keyof typeof cases);
    const { changes } = nodeWith(text);
    for (const path of paths) {
      const [section = "", field = ""] = path.split(".");
      const next = structuredClone(config) as unknown as Record<string, Record<string, unknown>>;
      delete next[section]![field];
      const data = bytes(encodeConfig(next as unknown as MachineConfig));
      const reason = new RegExp(`missing: ${path.replace(".", "\\.")}.*; copy them from`);
      await assert.rejects(changes.apply(data, "onReboot"), reason);
    }
  }
});

Deno.test("ConfigChanges.apply() refuses persist: false when the next boot would fetch another configuration", async () => {
  const { text } = await testConfig();
  const nonPersistent = bytes(text.replace("persist: true", "persist: false"));
  for (const isFound of [true, false]) {
    const hasSource = () => Promise.resolve(isFound);
    const { changes } = nodeWith(text, { hasSource });
    const applied = changes.apply(nonPersistent, "onReboot");
    if (isFound) await assert.rejects(applied, /set persist: true, or change the configuration/);
    else await applied;
    await changes.apply(bytes(text), "onReboot");
  }
});

Deno.test("ConfigChanges.apply() warns that the next boot loses a change with persist: false", async () => {
  const text = (await testConfig()).text.replace("persist: true", "persist: false");
  const { changes } = nodeWith(text, { hasSource: () => Promise.resolve(true) });
  const { warnings } = await changes.apply(bytes(`# changed\n${text}`), "auto");
  assert.match(warnings.join(), /the next boot reloads talos\.config and discards this change/);
});

Deno.test("ConfigChanges says once how to delete disabled add-ons", async () => {
  const { text, config: { cluster, ...rest } } = await testConfig();
  const off = { ...cluster, proxy: { disabled: true }, coreDNS: { disabled: true } };
  const { changes } = nodeWith(text);
  const warningsOf = async (clusterName: string) => {
    const next = encodeConfig({ ...rest, cluster: { ...off, clusterName } });
    return (await changes.apply(bytes(next), "immediate")).warnings.join("\n");
  };
  assert.match(await warningsOf("a"), /delete daemonset\/kube-proxy'\n.* deployment\/coredns /);
  assert.equal(await warningsOf("b"), "");
});

Deno.test("ConfigChanges warns that changes of cluster.etcd need a reboot, and reboots in try()", async () => {
  const { text, config: { cluster, ...rest } } = await testConfig();
  const etcd = { ...cluster.etcd!, image: "example.com/etcd:v3.6.0" };
  const next = bytes(encodeConfig({ ...rest, cluster: { ...cluster, etcd } }));
  const done: string[] = [];
  const { changes } = nodeWith(text, {
    log: (line) => done.push(line),
    power: { request: (action) => void done.push(action) },
  });
  const note = "cluster.etcd: the change takes effect at the next reboot, without a trial";
  assert.deepEqual((await changes.check(next, "immediate")).warnings, [note]);
  assert.deepEqual((await changes.check(next, "reboot")).warnings, []);
  assert.deepEqual((await changes.apply(next, "immediate")).warnings, [note]);
  await changes.try(bytes(text), 60_000);
  assert.equal(done.at(-1), "reboot");
});

Deno.test("ConfigChanges.apply() accepts other changes on a node that already runs without a secret", async () => {
  for (const [kind, section] of [["join", "cluster"], ["controlplane", "machine"]] as const) {
    const { config } = await testConfig(kind);
    const without = structuredClone(config) as {
      -readonly [Key in typeof section]: { token?: string };
    };
    delete without[section].token;
    const text = encodeConfig(without as unknown as MachineConfig);
    const { changes } = nodeWith(text);
    await changes.apply(bytes(text.replace("network: {}", "network: {hostname: x}")), "onReboot");
  }
});

Deno.test("ConfigChanges.apply() refuses to make a worker a control plane without its secrets", async () => {
  const { changes } = nodeWith((await testConfig("join")).text);
  const { config: { cluster: { aggregatorCA: _, ...cluster }, ...rest } } = await testConfig();
  const next = bytes(encodeConfig({ ...rest, cluster }));
  await assert.rejects(changes.apply(next, "onReboot"), /missing: cluster\.aggregatorCA/);
});

Deno.test("ConfigChanges refuses a change whose trial would fail, also in a dry run", async () => {
  const { text } = await testConfig();
  const named = (name: string) => bytes(text.replace("clusterName: test", `clusterName: ${name}`));
  const config = new ConfigStore();
  const machine = standInMachine(config, ({ cluster: { clusterName = "" } }) => {
    if (clusterName.startsWith("bad")) {
      return [{ code: "config.fileRefused", subject: "/a", detail: "no such file" }];
    }
    const minor = { code: "config.invalidValue", subject: "b", detail: "not set" } as const;
    return clusterName === "minor" ? [minor] : [];
  });
  const { changes } = nodeWith(text, { checks: preflightChecks(machine) }, config);
  const refusal = /would be rolled back.*--skip-trial.*\nno such file; fix .* machine.files/;
  for (const dryRun of [true, false]) {
    await assert.rejects(changes.apply(named("bad"), "auto", { dryRun }), refusal);
  }
  assert.equal(config.running.value?.text, text);
  assert.deepEqual((await changes.check(named("bad"), "auto")).warnings, [], "it is said once");
  assert.match(String((await changes.check(named("minor"), "auto")).warnings), /^not set/);
  // A staged change is only warned about, because the machine can change before its next boot.
  const staged = await changes.apply(named("bad"), "onReboot", { dryRun: true });
  assert.match(String(staged.warnings), /^no such file/);
  const kept = await changes.apply(named("bad"), "auto", { skipTrial: true });
  assert.match(String(kept.warnings), /^no such file/);
  // A problem that the node already has does not fail a trial.
  await changes.apply(named("bad2"), "auto", { dryRun: true });
});

Deno.test("ConfigChanges refuses a change that harms a pod, unless a flag allows it", async () => {
  const { text: plain } = await testConfig();
  const volumes = [{ name: "v", hostPath: { path: "/var/c" } }];
  const containers = [{ name: "a", image: "a", volumeMounts: [{ name: "v", mountPath: "/c" }] }];
  const pod = {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "b" },
    spec: { volumes, containers },
  };
  const withPod = applyPatch(plain, [{ op: "add", path: "/machine/pods", value: [pod] }]);
  const files = [{ path: "/var/c", op: "create", content: "c" }];
  const text = applyPatch(withPod, [{ op: "add", path: "/machine/files", value: files }]);
  const config = new ConfigStore();
  const { changes } = nodeWith(text, { checks: preflightChecks(standInMachine(config)) }, config);
  const next = bytes(withPod);
  const refusal = /configuration: static pod b mounts \/var\/c.*\n.* --skip-workload-check/;
  await assert.rejects(changes.apply(next, "auto"), refusal);
  await assert.rejects(changes.apply(next, "onReboot"), refusal);
  assert.match((await changes.check(next, "auto")).refusal ?? "", refusal);
  const allowed = await changes.check(next, "auto", { skipWorkloadCheck: true });
  assert.equal(allowed.refusal, undefined);
  assert.match(allowed.warnings.join(), /^static pod b mounts/);
  assert.deepEqual((await changes.try(next, 60_000, { dryRun: true })).warnings, allowed.warnings);
  await changes.apply(next, "onReboot", { skipTrial: true });
});

Deno.test("ConfigChanges refuses a change whose trial could not read all pods", async () => {
  const { text } = await testConfig();
  const userPods = { pods: [], resources: [], watchMs: 0, unchecked: "evil is too large" };
  const { changes } = nodeWith(text, {
    judge: {
      baseline: () => Promise.resolve({ services: [], userPods }),
      verdict: () => Promise.resolve({ cause: undefined }),
      untilApiIsUp: () => Promise.resolve(),
    },
  });
  const next = bytes(withRebootChange(text, "etcd"));
  await assert.rejects(changes.apply(next, "auto"), /evil is too large; .*--skip-workload-check/);
  await changes.apply(next, "onReboot", { skipTrial: true });
});

Deno.test("ConfigChanges drops a change whose caller gives up while the baseline is measured", async () => {
  const { text } = await testConfig();
  const next = bytes(withRebootChange(text, "etcd"));
  const requests = [
    (changes: ConfigChanges, signal: AbortSignal) => changes.apply(next, "auto", { signal }),
    (changes: ConfigChanges, signal: AbortSignal) =>
      changes.try(next, 60_000, undefined, { signal }),
  ];
  for (const send of requests) {
    const caller = new AbortController();
    const { config, changes } = nodeWith(text, {
      power: { request: () => assert.fail("the node reboots") },
      judge: {
        baseline() {
          caller.abort(new Error("the deadline has passed"));
          return Promise.resolve({ services: [] });
        },
        verdict: () => Promise.resolve({ cause: undefined }),
        untilApiIsUp: () => Promise.resolve(),
      },
    });
    await assert.rejects(send(changes, caller.signal), /the deadline has passed/);
    assert.equal(config.pending.value?.onReboot, undefined);
  }
});

Deno.test("ConfigChanges records the pods that are evicted under a recent change", async () => {
  const { text } = await testConfig();
  const findings = [{ layer: "userPod", id: "pods", text: "", evictedPods: ["a/unfit"] }] as const;
  const verdict = Promise.withResolvers<Verdict>();
  const judge = {
    baseline: () => Promise.resolve({ services: [] }),
    verdict: () => verdict.promise,
    untilApiIsUp: () => Promise.resolve(),
  };
  const clock = new FakeClock();
  const { config, changes } = nodeWith(text, { judge, clock });
  await changes.recordEviction("a/before");
  const next = applyPatch(text, [{ op: "add", path: "/machine/nodeLabels", value: { a: "b" } }]);
  await changes.apply(bytes(next), "immediate");
  await changes.recordEviction("a/during");
  verdict.resolve({ cause: "pressure", findings });
  await until("the rollback", () => config.pending.value?.trial === undefined);
  await changes.recordEviction("a/late");
  await clock.advance(2 * 60 * 60_000);
  await changes.recordEviction("a/unrelated");
  assert.deepEqual(
    config.pending.value?.changes.map(({ evictedPods }) => evictedPods),
    [undefined, ["a/during", "a/unfit", "a/late"]],
  );
});

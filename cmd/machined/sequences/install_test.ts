import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { pullProblem } from "$lib/containerd/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { readConfig } from "../config/store.ts";
import { powerApi } from "../api/lifecycle.ts";
import { PowerRequests } from "../init/power.ts";
import type { Machine } from "../machine.ts";
import type { StagedUpgrade } from "../release/slots.ts";
import { install, installSequence, retryUntilOnline } from "./install.ts";

/** Returns the phases for a machine that is configured to wipe and install its disk. */
async function phasesOf(staged?: StagedUpgrade): Promise<string[] | undefined> {
  const install = { disk: "/dev/vda", wipe: true };
  const machine = {
    host: { power: new PowerRequests() },
    containers: {},
    services: {},
    // An attempt to install would log why this host cannot be installed.
    log: (line: string) => assert.fail(line),
    config: {
      running: { value: { config: { machine: { install } } } },
      saved: { available: true },
    },
    releases: { slots: { takeStaged: async () => staged } },
  };
  const sequence = await installSequence(machine as unknown as Machine);
  return sequence?.phases.map(({ name }) => name);
}

Deno.test("installSequence() installs nothing if the machine has a STATE volume", async () => {
  assert.equal(await phasesOf(), undefined);
});

Deno.test("installSequence() installs nothing if the configured encryption is invalid", async () => {
  const source = `version: v1alpha1
machine:
  install: { disk: /dev/vda }
  systemDiskEncryption: { ephemeral: { provider: luks3, keys: [{ slot: 0, nodeID: {} }] } }
cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
`;
  assert.match(
    await skippedInstall(source),
    /^Cannot install without the configured encryption: .*"luks3"/,
  );
});

Deno.test("installSequence() installs nothing if the disk selector is invalid", async () => {
  for (const selector of ["{ size: large }", "{ seriel: a }", "{ type: tape }"]) {
    const source = `version: v1alpha1
machine: { install: { disk: /dev/vda, wipe: true, diskSelector: ${selector} } }
cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
`;
    assert.match(await skippedInstall(source), /^Cannot install: .*machine\.install\.diskSelector/);
  }
});

Deno.test("installSequence() wipes EPHEMERAL after a staged upgrade, unless it is preserved", async () => {
  const staged = { image: "registry/installer:v2", healthyParts: { services: [] } };
  const phases = await phasesOf({ ...staged, preserve: false });
  assert.deepEqual(phases?.slice(-3), ["install", "resetSpec", "reboot"]);
  const kept = await phasesOf({ ...staged, preserve: true });
  assert.deepEqual(kept?.slice(-2), ["install", "reboot"]);
});

Deno.test("installSequence() refuses a reboot during a staged upgrade, and allows it after the upgrade fails", async () => {
  const power = new PowerRequests();
  const staged = { image: "registry/installer:v2", preserve: true, healthyParts: { services: [] } };
  const config = { running: {}, saved: { available: true } };
  const machine = {
    host: { power },
    containers: {},
    config,
    releases: { slots: { takeStaged: () => Promise.resolve(staged) } },
  };
  const sequence = await installSequence(machine as unknown as Machine);
  const reboot = async () => await powerApi({ power }).reboot({} as never, {} as never);
  await assert.rejects(reboot, /would interrupt the running staged upgrade/);
  Object.defineProperty(config.running, "value", { get: () => assert.fail("no configuration") });
  const { signal } = new AbortController();
  await assert.rejects(async () => await sequence?.phases[0]?.tasks[0]?.run(signal), /no config/);
  await reboot();
  assert.equal(power.requested, true);
});

Deno.test("installSequence() logs the error and installs nothing if the staged upgrade cannot be read", async () => {
  const lines: string[] = [];
  const machine = {
    log: (line: string) => lines.push(line),
    config: { running: {}, saved: { available: true } },
    releases: { slots: { takeStaged: () => Promise.reject(new Error("Input/output error")) } },
  };
  assert.equal(await installSequence(machine as unknown as Machine), undefined);
  assert.deepEqual(lines, ["Cannot start the staged upgrade: Input/output error"]);
});

/** Returns the log and the phases of a disk image whose configuration names `i915`. */
async function withExtension(
  saved: { readonly written: boolean; readonly text?: string },
  { image = "registry:5000/installer:v0", record = {} } = {},
): Promise<string[]> {
  const lines: string[] = [];
  const install = { image, extensions: [{ image: "i915" }] };
  const extensions = { running: [], addable: [{ name: "i915" }] };
  const machine = {
    host: { power: new PowerRequests(), version: "v1", extensions },
    containers: {},
    log: (line: string) => lines.push(line),
    config: {
      running: { value: { config: { machine: { install } } } },
      saved: { available: true, written: saved.written, read: async () => saved.text },
    },
    releases: { slots: { takeStaged: async () => undefined, record: async () => record } },
  };
  const sequence = await installSequence(machine as unknown as Machine);
  return [...lines, ...sequence?.phases.map(({ name }) => name) ?? []];
}

Deno.test("installSequence() saves a first configuration, and then adds its extensions", async () => {
  const expected = [
    "upgrading to registry:5000/installer:v1 to add the extensions i915",
    ...["encryptState", "saveConfig", "certificates", "containerd", "install", "reboot"],
  ];
  assert.deepEqual(await withExtension({ written: false }), expected);
  assert.deepEqual(await withExtension({ written: true, text: "saved" }), expected);
  const [line] = await withExtension({ written: false }, { image: "a/installer:v1@sha256:0" });
  assert.match(line!, /to a\/installer:v1@sha256:0 /);
});

Deno.test("installSequence() adds no extensions at a later boot, or after a failure", async () => {
  assert.deepEqual(await withExtension({ written: false, text: "saved" }), []);
  assert.deepEqual(await withExtension({ written: false }, { record: { state: "failed" } }), []);
});

function offline(failures: number, reason: string, cause?: Error) {
  let nowMs = 0;
  let tries = 0;
  const log: string[] = [];
  const clock = {
    now: () => nowMs,
    monotonic: () => nowMs,
    sleep: (ms: number) => Promise.resolve(void (nowMs += ms)),
  };
  const done = retryUntilOnline(
    () =>
      ++tries > failures
        ? Promise.resolve("installer")
        : Promise.reject(new Error(reason, { cause })),
    { clock, log: (line) => log.push(line) },
    new AbortController().signal,
  );
  return { done, log, tries: () => tries };
}

const NO_ROUTE = "dial tcp: lookup ghcr.io: dial udp 1.1.1.1:53: connect: network is unreachable";

Deno.test("retryUntilOnline() retries for a limited time while there is no network, and logs once", async () => {
  const { done, log, tries } = offline(12, NO_ROUTE);
  assert.equal(await done, "installer");
  assert.equal(tries(), 13);
  assert.equal(log.length, 1);
  await assert.rejects(offline(Infinity, NO_ROUTE).done, /unreachable/);
});

Deno.test("retryUntilOnline() retries while containerd is not listening", async () => {
  const refused = new Error("connect ECONNREFUSED /system/run/containerd/containerd.sock");
  const cause = new ProblemError(pullProblem("installer", "Cannot pull image", refused));
  assert.equal(await offline(2, cause.message, cause).done, "installer");
});

Deno.test("retryUntilOnline() does not retry after other errors", async () => {
  const { done, tries } = offline(1, "Cannot use installer: unsigned");
  await assert.rejects(done, /unsigned/);
  assert.equal(tries(), 1);
});

Deno.test("install() gives the installer the device, not a link in /dev/disk", async () => {
  const wanted = { disk: "/dev/disk/by-id/ata-one", image: "registry/installer:v1", wipe: false };
  const runs: (readonly string[])[] = [];
  const machine = {
    config: { running: { value: { config: { machine: { install: wanted } } } } },
    cmdline: KernelCmdline.parse(""),
    installer: {
      fetch: (reference: string) =>
        Promise.resolve({ reference, digest: "sha256:0", version: "v1" }),
      run: (_installer: unknown, args: readonly string[]) => Promise.resolve(void runs.push(args)),
      forget: () => Promise.resolve(),
    },
    log: (line: string) => assert.fail(line),
  };
  const task = install(machine as unknown as Parameters<typeof install>[0], "/dev/sda");
  await task.run(new AbortController().signal);
  assert.deepEqual(runs[0]?.slice(0, 3), ["install", "--disk", "/dev/sda"]);
});

/** Asserts that a machine with this configuration installs nothing. Returns its log. */
async function skippedInstall(source: string): Promise<string> {
  const value = readConfig({ source, mode: "metal", repair: true });
  const lines: string[] = [];
  const machine = {
    log: (line: string) => lines.push(line),
    config: { running: { value }, saved: { available: false } },
    releases: {},
  };
  assert.equal(await installSequence(machine as unknown as Machine), undefined);
  return lines.join();
}

import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ServiceManager } from "$lib/service/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import type { Machine } from "../machine.ts";
import { bootSequence, delayVarFailure, setupUserDisks } from "./boot.ts";

Deno.test("delayVarFailure() logs how to erase /var, and waits five minutes before it fails", async () => {
  const pauses: number[] = [];
  const lines: string[] = [];
  const clock = {
    now: () => 0,
    monotonic: () => 0,
    sleep: (ms: number) => Promise.resolve(void pauses.push(ms)),
  };
  const mount = {
    name: "mount",
    run: () => Promise.reject(new Error("Structure needs cleaning")),
  };
  const task = delayVarFailure(mount, { clock, log: (line) => void lines.push(line) });
  await assert.rejects(
    Promise.resolve(task.run(new AbortController().signal)),
    /Structure needs cleaning/,
  );
  assert.deepEqual(pauses, [5 * 60_000]);
  assert.match(lines[0]!, /^Structure needs cleaning; .*--graceful=false .*-to-wipe EPHEMERAL"$/);
  const aborted = AbortSignal.abort(new Error("a reboot was requested"));
  await assert.rejects(Promise.resolve(task.run(aborted)), /a reboot was requested/);
  assert.equal(pauses.length, 1);
});

/**
 * Runs a phase of the boot on a control plane where the service `broken` never starts. Returns the
 * log.
 */
async function logOf(phase: string, broken: string): Promise<string[]> {
  const lines: string[] = [];
  const clock = {
    now: () => 0,
    monotonic: () => 0,
    // Time limits pass at once, and the pause before a restart never ends.
    sleep: (ms: number) => ms === RESTART_MS ? new Promise<void>(() => {}) : Promise.resolve(),
  };
  const services = new ServiceManager({ clock, backoffMs: RESTART_MS });
  services.load({
    id: broken,
    prepare: () => Promise.reject(new Error("its settings are missing")),
    run: () => Promise.resolve(),
  });
  const config = { machine: { type: "controlplane", disks: [{ device: "/dev/vdb" }] } };
  const machine = {
    host: {},
    identity: {},
    services,
    config: { running: { value: { config } } },
    log: (line: string) => lines.push(line),
  } as unknown as Machine;
  const { tasks } = bootSequence(machine, () => []).phases.find(({ name }) => name === phase)!;
  await tasks[0]!.run(new AbortController().signal);
  return lines;
}

const RESTART_MS = 7;

Deno.test("bootSequence() continues although udevd never starts", async () => {
  const [line] = await logOf("udevd", "udevd");
  assert.match(line!, /^continuing to boot without udevd: .*its settings are missing/);
});

Deno.test("bootSequence() continues although trustd never starts", async () => {
  const [line] = await logOf("startEverything", "trustd");
  assert.match(line!, /^continuing to boot without trustd: .*its settings are missing/);
});

Deno.test("bootSequence() waits for udevd when it takes two minutes to start", async () => {
  const clock = new FakeClock();
  const lines: string[] = [];
  const services = new ServiceManager({ clock });
  services.load({
    id: "udevd",
    prepare: () => clock.sleep(120_000),
    async run(signal, { running }) {
      running("ready");
      await aborted(signal);
    },
  });
  const config = { machine: { disks: [{ device: "/dev/disk/by-id/ata-data" }] } };
  const machine = {
    host: {},
    services,
    config: { running: { value: { config } } },
    log: (line: string) => lines.push(line),
  } as unknown as Machine;
  const { tasks } = bootSequence(machine, () => []).phases.find(({ name }) => name === "udevd")!;
  const started = tasks[0]!.run(new AbortController().signal);
  await clock.advance(120_000);
  await started;
  assert.deepEqual(lines, []);
  await services.stop();
});

Deno.test("bootSequence() creates the directories of /var again after it has mounted the user's disks", () => {
  const machine = { host: {}, config: { running: {} }, log: () => {} } as unknown as Machine;
  const names = bootSequence(machine, () => []).phases.flatMap(({ tasks }) =>
    tasks.map(({ name }) => name)
  );
  assert.ok(names.lastIndexOf("setupVarDirectory") > names.indexOf("mountUserDisks"));
  assert.ok(names.lastIndexOf("setupVarDirectory") < names.indexOf("applySettings"));
});

Deno.test("setupUserDisks() logs that it cannot create a directory, and the boot continues", async () => {
  await using root = await tempDir("user-disks-");
  // mkdir fails below a file, as it does in the read-only mount point of a missing disk.
  await Deno.writeTextFile(`${root.path}/var`, "");
  const lines: string[] = [];
  await setupUserDisks((line) => void lines.push(line), root.path).run(
    new AbortController().signal,
  );
  assert.match(lines.join(), /^Cannot create the \/var directories for machine\.disks: /);
});

/** The order of the steps that could lose data, or a member of etcd. */
import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { Sequence } from "../init/sequencer.ts";
import type { Machine } from "../machine.ts";
import type { Slots } from "../release/slots.ts";
import { resetSequence } from "./reset.ts";
import { finishSequence } from "./shutdown.ts";
import { repairSequence, stageUpgradeSequence, upgradeSequence } from "./upgrade.ts";

/** The sequences only use the machine when they run. */
const MACHINE = {
  host: {},
  config: {},
  containers: {},
  services: {},
  releases: {},
  log: () => {},
} as unknown as Machine;
const UPGRADE = {
  slots: {} as Slots,
  installer: { reference: "registry/installer:v2", digest: "sha256:0", version: "v2" },
  healthyParts: { services: [] },
  keepLock: () => Promise.resolve(),
};
/** Phases that change the cluster or the disk, and those that protect them. */
const CRITICAL = /^(lock|leave|stageWipe|verifyDisk|upgrade|reset.*|forgetStateKeys)$/;

/** Returns the critical phases on a machine, which has all features. */
function critical({ phases }: Sequence): string[] {
  return phases.filter(({ name, without }) => CRITICAL.test(name) && !without)
    .map(({ name }) => name);
}

Deno.test("upgradeSequence() leaves etcd only with the upgrade lock, and wipes only after the upgrade", () => {
  assert.deepEqual(critical(upgradeSequence(MACHINE, { ...UPGRADE, preserve: false })), [
    ...["lock", "leave", "verifyDisk", "upgrade", "resetSpec"],
  ]);
});

Deno.test("upgradeSequence() neither leaves etcd nor wipes data with preserve", () => {
  assert.deepEqual(critical(upgradeSequence(MACHINE, { ...UPGRADE, preserve: true })), [
    ...["lock", "verifyDisk", "upgrade"],
  ]);
});

Deno.test("stageUpgradeSequence() lets the next boot erase data only after it has left etcd, and not with preserve", () => {
  const options = { keepLock: UPGRADE.keepLock, stageWipe: () => Promise.resolve() };
  const staged = (preserve: boolean) =>
    critical(stageUpgradeSequence(MACHINE, { preserve, ...options }));
  assert.deepEqual(staged(false), ["lock", "leave", "stageWipe"]);
  assert.deepEqual(staged(true), ["lock"]);
});

Deno.test("resetSequence() leaves etcd before it wipes the disk, and only if it is graceful", () => {
  const reset = (graceful: boolean, labels: readonly string[]) =>
    critical(resetSequence(MACHINE, { graceful, reboot: true, labels }));
  assert.deepEqual(reset(true, []), ["leave", "verifyDisk", "reset"]);
  assert.deepEqual(reset(false, ["EPHEMERAL"]), ["verifyDisk", "resetSpec"]);
  assert.deepEqual(reset(true, ["STATE"]), ["leave", "verifyDisk", "resetSpec", "forgetStateKeys"]);
});

Deno.test("resetSequence() reports an erase before it stops the API, except for a whole disk", () => {
  const reset = (...labels: string[]) =>
    resetSequence(MACHINE, { graceful: false, reboot: false, labels }).phases
      .filter(({ name, without }) => /^(reset.*|erased|stopEverything)$/.test(name) && !without)
      .map(({ name }) => name);
  assert.deepEqual(reset("STATE"), ["resetSpec", "erased", "stopEverything"]);
  assert.deepEqual(reset().slice(0, 2), ["stopEverything", "reset"]);
});

Deno.test("resetSequence() deletes the Node before it leaves etcd, if it is graceful and erases STATE", () => {
  const reset = (graceful: boolean, ...labels: string[]) =>
    resetSequence(MACHINE, { graceful, reboot: true, labels }).phases.map(({ name }) => name)
      .filter((name) => name === "deleteNode" || name === "leave");
  assert.deepEqual(reset(true), ["deleteNode", "leave"]);
  assert.deepEqual(reset(true, "STATE", "EPHEMERAL"), ["deleteNode", "leave"]);
  assert.deepEqual(reset(true, "EPHEMERAL"), ["leave"]);
  assert.deepEqual(reset(false), []);
});

Deno.test("resetSequence() clears the platform's inputs after the pods and before it erases STATE", () => {
  const reset = (...labels: string[]) =>
    resetSequence({ ...MACHINE, metadata: {} } as Machine, {
      graceful: false,
      reboot: true,
      labels,
    })
      .phases.map(({ name }) => name).filter((name) =>
        /^(cleanup|platform|verifyDisk)$/.test(name)
      );
  assert.deepEqual(reset(), ["cleanup", "platform", "verifyDisk"]);
  assert.deepEqual(reset("STATE"), ["cleanup", "platform", "verifyDisk"]);
  assert.deepEqual(reset("EPHEMERAL"), ["cleanup", "verifyDisk"]);
});

Deno.test("each sequence that stops pods drains the node first", () => {
  const order = { ...UPGRADE, preserve: true, stageWipe: () => Promise.resolve(), disk: "" };
  const sequences = [
    ...[upgradeSequence, stageUpgradeSequence, repairSequence].map((make) => make(MACHINE, order)),
    resetSequence(MACHINE, { graceful: true, reboot: true, labels: [] }),
    finishSequence({ ...MACHINE, host: { cmdline: KernelCmdline.parse("") } } as Machine, "reboot"),
  ];
  for (const { name, phases } of sequences) {
    const names = phases.map(({ name }) => name).filter((name) => /^(drain|cleanup)$/.test(name));
    assert.deepEqual(names, ["drain", "cleanup"], name);
  }
});

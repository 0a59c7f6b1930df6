import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { UntrustedImageError } from "../release/installer.ts";
import type { Slots } from "../release/slots.ts";
import { TestDisk } from "../release/testing.ts";
import { repair, upgrade, type UpgradeDeps, upgradeStaged } from "./upgrade.ts";

const MARKER = "--extra-kernel-arg=talos.args.configured";
const SIGNAL = new AbortController().signal;
const INSTALLER = { reference: "registry/installer:v2.0.0", digest: "sha256:0", version: "v2.0.0" };
const HEALTHY_PARTS = { services: ["kubelet"], node: "node-a" };

/** A machine with fake functions to pull and run the installer. */
function machine(
  run: (args: readonly string[]) => Promise<void>,
  { slots, fetch = () => Promise.resolve(INSTALLER) }: {
    readonly slots?: Slots;
    readonly fetch?: () => Promise<typeof INSTALLER>;
  } = {},
) {
  const fetched: string[] = [];
  const parts = {
    version: "v1.0.0",
    cmdline: KernelCmdline.parse("talos.platform=metal console=ttyS0"),
    config: { running: { value: undefined } },
    releases: { slots },
    log: () => {},
    installer: {
      run: (_installer: unknown, args: readonly string[]) => run(args),
      fetch: (image: string) => {
        fetched.push(image);
        return fetch();
      },
    },
  };
  return { fetched, machine: parts as unknown as UpgradeDeps };
}

Deno.test("upgrade() records the upgrade before the installer runs", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const { machine: upgrading } = machine(async (args) => {
    assert.deepEqual(args.slice(0, 5), ["upgrade", "--disk", "/dev/vda", "--running", "a"]);
    // Additional kernel arguments of the running release are kept.
    assert.ok(args.includes("--extra-kernel-arg=a=1"));
    assert.deepEqual(await slots.record(), {
      version: "v2.0.0",
      slot: "b",
      from: "v1.0.0",
      state: "trying",
      ...HEALTHY_PARTS,
    });
    await disk.upgrade("v2.0.0");
  });
  await upgrade(upgrading, { slots, installer: INSTALLER, healthyParts: HEALTHY_PARTS }).run(
    SIGNAL,
  );
  await disk.count();
  assert.deepEqual(await disk.booted("b").bootState(), { kind: "trial" });
});

Deno.test("upgrade() records a failure, and the running release stays permanent", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const { machine: upgrading } = machine(() => Promise.reject(new Error("the disk is full")));
  const options = { slots, installer: INSTALLER, healthyParts: HEALTHY_PARTS };
  await assert.rejects(
    Promise.resolve(upgrade(upgrading, options).run(SIGNAL)),
    /the disk is full/,
  );
  const { state, cause } = (await slots.record())!;
  assert.deepEqual([state, cause], ["failed", "the disk is full"]);
  assert.deepEqual(await slots.bootState(), { kind: "permanent" });
});

Deno.test("repair() runs the installer with the disk, and the platform and console of the command line", async () => {
  const calls: (readonly string[])[] = [];
  const { machine: repairing } = machine(async (args) => void calls.push(args));
  await repair(repairing, { disk: "/dev/vda", installer: INSTALLER }).run(SIGNAL);
  assert.deepEqual(calls, [
    ["repair", "--disk", "/dev/vda", "--platform", "metal", "--console", "ttyS0", MARKER],
  ]);
});

const STAGED = { image: "registry/installer:v2.0.0", preserve: true, healthyParts: HEALTHY_PARTS };
/** Runs a staged upgrade with short pauses. */
const staged = (machine: UpgradeDeps) =>
  Promise.resolve(upgradeStaged(machine, STAGED, [1, 1]).run(SIGNAL));

Deno.test("upgradeStaged() fetches and installs the image, and fails on a machine without boot slots", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const { machine: upgrading, fetched } = machine(() => disk.upgrade("v2.0.0"), { slots });
  await staged(upgrading);
  assert.deepEqual(fetched, ["registry/installer:v2.0.0"]);
  assert.equal((await slots.entries()).length, 2);
  assert.equal((await slots.record())?.state, "trying");
  const { machine: withoutSlots } = machine(() => disk.upgrade("v2.0.0"));
  await assert.rejects(staged(withoutSlots), /did not boot from its disk/);
});

Deno.test("upgradeStaged() retries the registry, and records the error", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  let failures = 2;
  const fetch = async () => {
    if (failures-- > 0) throw new Error("no route to the registry");
    return INSTALLER;
  };
  const { machine: unreachable } = machine(() => disk.upgrade("v2.0.0"), { slots, fetch });
  await staged(unreachable);
  assert.equal((await slots.record())?.version, "v2.0.0");
  failures = 9;
  await assert.rejects(staged(unreachable), /no route to the registry/);
  assert.deepEqual(await slots.record(), {
    version: "registry/installer:v2.0.0",
    slot: "b",
    from: "v1.0.0",
    state: "failed",
    cause: "no route to the registry",
    ...HEALTHY_PARTS,
  });
});

Deno.test("upgradeStaged() does not retry an untrusted image", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("a");
  const fetch = () => Promise.reject(new UntrustedImageError("signed by another key"));
  const { machine: upgrading, fetched } = machine(() => disk.upgrade("v2.0.0"), { slots, fetch });
  await assert.rejects(staged(upgrading), /signed by another key/);
  assert.equal(fetched.length, 1);
  assert.equal((await slots.record())?.state, "failed");
});

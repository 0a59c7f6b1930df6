import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { SavedConfig } from "../config/store.ts";
import type { Disks } from "./disks.ts";
import type { Encryption, EncryptionDeps } from "./encryption.ts";
import {
  encryptState,
  planState,
  prepareState,
  reportStateFault,
  type StateFacts,
} from "./state.ts";

const A = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "a" } }] };
const B = { provider: "luks2", keys: [{ slot: 0, nodeID: {} }] };
const NONE: StateFacts = { wanted: undefined, encrypted: false, stored: [], hasConfig: false };

for (
  const [what, facts, kind] of [
    ["changes nothing without encryption", NONE, "nothing"],
    ["forgets the key of a volume that is gone", { ...NONE, stored: [A] }, "forget"],
    ["encrypts a volume without a configuration", { ...NONE, wanted: A }, "encrypt"],
    ["continues an interrupted encryption", { ...NONE, wanted: A, stored: [A] }, "encrypt"],
    [
      "does not encrypt a volume that has a configuration",
      { ...NONE, wanted: A, hasConfig: true },
      "leave",
    ],
    [
      "does not change an encrypted volume if no key is configured",
      { ...NONE, encrypted: true, stored: [A], hasConfig: true },
      "leave",
    ],
    ["changes nothing if META and the configuration match", {
      ...NONE,
      encrypted: true,
      wanted: A,
      stored: [A],
    }, "nothing"],
    [
      "changes keys",
      { ...NONE, encrypted: true, wanted: B, stored: [A], hasConfig: true },
      "changeKeys",
    ],
    [
      "completes an interrupted change of keys",
      { ...NONE, encrypted: true, wanted: B, stored: [A, B] },
      "changeKeys",
    ],
    ["restores keys that META has lost", { ...NONE, encrypted: true, wanted: B }, "changeKeys"],
  ] as const
) {
  Deno.test(`planState() ${what}`, () => {
    assert.equal(planState(facts).kind, kind);
  });
}

Deno.test("planState() names the configuration field when it cannot apply it to the volume", () => {
  const { encrypted, ...rest } = NONE;
  for (
    const facts of [{ ...rest, encrypted: !encrypted }, { ...NONE, wanted: A, hasConfig: true }]
  ) {
    const plan = planState(facts);
    assert.match(plan.kind === "leave" ? plan.why : "", /machine\.systemDiskEncryption\.state/);
  }
});

/** Calls `run` with an empty STATE volume that is mounted. */
async function withEmptyState(run: (savedConfig: SavedConfig) => Promise<void>): Promise<void> {
  await using directory = await tempDir("state-");
  const savedConfig = new SavedConfig(directory.path);
  await savedConfig.open("/dev/vda3");
  await run(savedConfig);
}

/** Encrypts the volume on a machine without a UUID, whose disk has an I/O error. */
function prepare(savedConfig: SavedConfig, state: Encryption, done: string[]): Promise<void> {
  const device = { name: "vda3", volumeName: "STATE", readOnly: false, sizeBytes: 100 << 20 };
  const disks = {
    savedConfig,
    log: () => {},
    blockDevices: () => Promise.resolve([{ ...device, blank: false, xfsLabel: "STATE" }]),
    modules: { load: () => Promise.resolve() },
    releases: {
      slots: {
        deps: {
          meta: {
            read: () => Promise.resolve(undefined),
            write: (name: string) => Promise.resolve(void done.push(name)),
          },
        },
      },
    },
  } as unknown as Disks;
  const config = { machine: { systemDiskEncryption: { state } } } as unknown as MachineConfig;
  const encryption = {
    machineId: () => Promise.reject(new Error("this machine has no UUID")),
    openDevice: () => Promise.reject(new Error("I/O error")),
  } as unknown as EncryptionDeps;
  return prepareState(disks, config, new AbortController().signal, encryption);
}

Deno.test("prepareState() leaves STATE mounted if a key cannot be used, so that the next attempt can succeed", () =>
  withEmptyState(async (savedConfig) => {
    const done: string[] = [];
    await assert.rejects(prepare(savedConfig, B, done), {
      message: "Cannot encrypt STATE as configured: this machine has no UUID",
    });
    assert.deepEqual([savedConfig.available, savedConfig.fault, done], [true, undefined, []]);
  }));

Deno.test("prepareState() records why STATE is not mounted after a failed encryption", () =>
  withEmptyState(async (savedConfig) => {
    await assert.rejects(prepare(savedConfig, A, []), /^Error: Cannot encrypt STATE: .*I\/O error/);
    assert.equal(savedConfig.available, false);
    assert.match(savedConfig.fault ?? "", /I\/O error; restart the machine to try again$/);
  }));

Deno.test("encryptState() fails if the configured encryption is invalid, so that nothing is saved", async () => {
  const path = ["machine", "systemDiskEncryption", "state", "keys"];
  const invalid = [{ path, message: "no encryption keys provided" }];
  const value = { config: { machine: {} }, invalid };
  const task = encryptState({ config: { running: { value } } } as unknown as Disks);
  await assert.rejects(async () => await task.run(new AbortController().signal), {
    message: "Cannot encrypt STATE: no encryption keys provided",
  });
});

for (
  const [what, text, problem] of [
    ["saves nothing unencrypted", "", "no UUID; the configuration was not saved"],
    ["still uses a volume that has a configuration", "version: v1alpha1\n", "no UUID"],
  ] as const
) {
  Deno.test(`reportStateFault() marks the encryption field as ignored, continues and ${what}`, () =>
    withEmptyState(async (savedConfig) => {
      if (text !== "") await savedConfig.save(text);
      const ignored: unknown[] = [];
      const task = { name: "encryptState", run: () => Promise.reject(new Error("no UUID")) };
      await reportStateFault(task, {
        savedConfig,
        config: { refuseDisk: (path, reason) => void ignored.push(path.join("."), reason) },
      }).run(new AbortController().signal);
      assert.deepEqual(ignored, ["machine.systemDiskEncryption.state", problem]);
      assert.equal(savedConfig.available, text !== "");
    }));
}

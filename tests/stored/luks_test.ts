/** Unlocks a saved LUKS2 volume with each kind of key. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram, testUnless } from "$ffi/testing.ts";
import type { EncryptionKey } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { startTpm } from "$lib/tpm/testing.ts";
import { testVolume } from "../../cmd/machined/config/testing.ts";
import { type EncryptionDeps, openEncrypted } from "../../cmd/machined/disk/encryption.ts";
import { hostKeys } from "../../cmd/machined/disk/keys.ts";
import { MACHINE_UUID, sampleCopy, sampleDisk, samplePath, SIGNAL } from "./samples.ts";

const STATIC = { static: { passphrase: "throwaway passphrase" } };
const VOLUME_KEY = Uint8Array.from({ length: 64 }, (_, i) => i).toHex();

/** The volume is mapped with its key, and neither its header nor its filesystem is replaced. */
const UNLOCKED = {
  table: { sectors: 2048n, parameters: `aes-xts-plain64 ${VOLUME_KEY} 0 /dev/test 32768` },
  isWritten: false,
  isFormatted: false,
};

async function unlock(
  sample: string,
  label: string,
  key: Omit<EncryptionKey, "slot">,
  openTpm: EncryptionDeps["openTpm"] = () => Promise.reject(new Error("this test has no TPM")),
): Promise<typeof UNLOCKED> {
  await using state = await sampleCopy("state");
  const disk = await sampleDisk(`luks/${sample}`);
  const result = { table: { sectors: 0n, parameters: "" }, isFormatted: false };
  const deps: EncryptionDeps = {
    ...hostKeys(testVolume(state.path)),
    machineId: async () => MACHINE_UUID,
    openTpm,
    openDevice: async () => disk,
    map(_name, table) {
      result.table = table;
      return "dm-0";
    },
    async format() {
      result.isFormatted = true;
    },
    log() {},
  };
  const device = { name: "test", sizeBytes: disk.sizeBytes, readOnly: false, blank: false };
  const encryption = { provider: "luks2", keys: [{ slot: 1, ...key }] };
  await openEncrypted(device, { label, format: false, encryption }, deps, SIGNAL);
  return { ...result, isWritten: disk.writes.length > 0 };
}

for (
  const [sample, label, key] of [
    ["static", "u-data", STATIC],
    ["static-locked", "u-data", { ...STATIC, lockToState: true }],
    ["node-id", "STATE", { nodeID: {} }],
    ["node-id-locked", "EPHEMERAL", { nodeID: {}, lockToState: true }],
  ] as const
) {
  Deno.test(`openEncrypted() unlocks the saved volume "${sample}"`, async () => {
    assert.deepEqual(await unlock(sample, label, key), UNLOCKED);
  });
}

Deno.test("openEncrypted() finishes a saved volume that has no filesystem yet", async () => {
  const expected = { ...UNLOCKED, isWritten: true, isFormatted: true };
  assert.deepEqual(await unlock("unformatted", "u-data", STATIC), expected);
});

// This one also runs where swtpm is missing.
Deno.test("openEncrypted() asks the TPM to unseal a saved token", async () => {
  await assert.rejects(unlock("tpm", "STATE", { tpm: {} }), /this test has no TPM/);
});

testUnless(lacksProgram("swtpm"), "openEncrypted() unlocks the saved TPM volumes", async () => {
  await using chip = await tempDir();
  await Deno.copyFile(samplePath("luks/tpm2-00.permall"), join(chip.path, "tpm2-00.permall"));
  const openTpm = () => startTpm(chip.path);
  assert.deepEqual(await unlock("tpm", "STATE", { tpm: {} }, openTpm), UNLOCKED);
  const locked = { tpm: {}, lockToState: true };
  assert.deepEqual(await unlock("tpm-locked", "EPHEMERAL", locked, openTpm), UNLOCKED);
});

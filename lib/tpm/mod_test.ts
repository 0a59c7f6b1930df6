import assert from "node:assert/strict";
import { seal, unseal } from "./mod.ts";
import { extendPcr, keepBank, startTpm } from "./testing.ts";

const SECRET = crypto.getRandomValues(new Uint8Array(32));
const hasSwtpm = await new Deno.Command("sh", { args: ["-c", "command -v swtpm"] }).output()
  .then(({ success }) => success, () => false);

function tpmTest(name: string, fn: (directory: string) => Promise<void>): void {
  Deno.test(hasSwtpm ? name : `${name} (skipped: needs swtpm)`, { ignore: !hasSwtpm }, async () => {
    const directory = await Deno.makeTempDir({ prefix: "tpm-" });
    await fn(directory).finally(() => Deno.remove(directory, { recursive: true }));
  });
}

async function sealIn(directory: string, pcrs: number[]) {
  await using tpm = await startTpm(directory);
  return await seal(tpm, SECRET, pcrs);
}

tpmTest("unseal() returns the secret after a restart until its register changes", async (own) => {
  const sealed = await sealIn(own, [7]);
  assert.ok(!Uint8Array.fromBase64(sealed.blob).toHex().includes(SECRET.toHex()));
  await using tpm = await startTpm(own);
  for (const pcr of [4, 9, 11, 12]) {
    await extendPcr(tpm, pcr);
    assert.deepEqual(await unseal(tpm, sealed), SECRET);
  }
  await extendPcr(tpm, 7);
  await assert.rejects(unseal(tpm, sealed), /the Secure Boot or firmware state has changed/);
  await assert.rejects(unseal(tpm, { ...sealed, pcrs: [] }), /has changed/);
});

tpmTest("unseal() fails with another TPM, also without registers", async (directory) => {
  const sealed = await sealIn(`${directory}/own`, []);
  await using other = await startTpm(`${directory}/other`);
  await assert.rejects(unseal(other, sealed), /sealed by another TPM/);
  await using own = await startTpm(`${directory}/own`);
  await extendPcr(own, 7);
  assert.deepEqual(await unseal(own, sealed), SECRET);
});

tpmTest("seal() refuses a TPM whose registers for SHA-256 are disabled", async (directory) => {
  {
    await using tpm = await startTpm(directory);
    await keepBank(tpm, "sha384");
  }
  await assert.rejects(sealIn(directory, [7]), /no SHA-256 PCR bank/);
});

import assert from "node:assert/strict";
import { join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { sha256 } from "./files.ts";
import { isOnPath, run } from "./tools.ts";
import { BLOCK_BYTES, padToBlock, verityTree } from "./verity.ts";

const SALT = "0123456789abcdef".repeat(4);
const UUID = "00112233-4455-6677-8899-aabbccddeeff";

function sample(blocks: number): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(blocks * BLOCK_BYTES);
  for (let i = 0; i < bytes.length; i++) bytes[i] = i * 31 + (i >> 12);
  return bytes;
}

// A hash block holds 128 hashes, so 129 data blocks need two levels and 16,385 need three.
for (const blocks of [1, 2, 128, 129, 16_385]) {
  Deno.test({
    name: `verityTree() of ${blocks} blocks equals that of veritysetup (needs veritysetup)`,
    ignore: !await isOnPath("veritysetup"),
    async fn() {
      await using scratch = await tempDir();
      const file = join(scratch.path, "image");
      const data = sample(blocks);
      await Deno.writeFile(file, data);
      const output = await run("/usr/sbin/veritysetup", [
        ...["format", file, file, "--hash-offset", String(data.length), "--salt", SALT],
        ...["--uuid", UUID, "--data-blocks", String(blocks)],
      ]);
      const { appendix, verity } = verityTree(data, { saltHex: SALT, uuidHex: UUID });
      assert.equal(verity.rootHash, /Root hash:\s+(\S+)/.exec(output)?.[1]);
      assert.equal(sha256(await Deno.readFile(file)), sha256(concatBytes([data, appendix])));
    },
  });
}

Deno.test("verityTree() returns a different root hash when a byte of any block changes", () => {
  const data = sample(3);
  const root = () => verityTree(data, { saltHex: SALT, uuidHex: UUID }).verity.rootHash;
  const before = root();
  for (const at of [0, BLOCK_BYTES, data.length - 1]) {
    data[at] = data[at]! ^ 1;
    assert.notEqual(root(), before);
    data[at] = data[at]! ^ 1;
  }
  assert.equal(root(), before);
});

Deno.test("verityTree() throws for incomplete blocks", () => {
  const options = { saltHex: SALT, uuidHex: UUID };
  assert.throws(() => verityTree(new Uint8Array(5), options), /not a multiple of the block size/);
  assert.throws(() => verityTree(new Uint8Array(0), options), RangeError);
});

Deno.test("padToBlock() adds zeros only to an incomplete block", () => {
  assert.deepEqual(padToBlock(Uint8Array.of(7)), new Uint8Array(BLOCK_BYTES).fill(7, 0, 1));
  assert.deepEqual(padToBlock(sample(1)), sample(1));
});

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { tempDir } from "$lib/files/mod.ts";
import { rewriteDatabase, sortCacheEntries } from "./bundle.ts";
import { sha256 } from "./files.ts";

const ROWS: [string, number, bigint, Uint8Array][] = [
  ["file:///b", 1, -9007199254740993n, new Uint8Array([1, 2])],
  ["file:///a", 1, 5n, new Uint8Array(5000)],
];

function fill(path: string, rows: typeof ROWS): void {
  using database = new DatabaseSync(path);
  database.exec("PRAGMA journal_mode=WAL; CREATE TABLE c (s TEXT, t INTEGER, h INTEGER, d BLOB)");
  for (const row of rows) database.prepare("INSERT INTO c VALUES (?, ?, ?, ?)").run(...row);
}

Deno.test("rewriteDatabase() gives equal bytes for rows in a different order", async () => {
  await using scratch = await tempDir();
  const one = join(scratch.path, "1");
  const two = join(scratch.path, "2");
  fill(one, ROWS);
  fill(two, ROWS.toReversed());
  rewriteDatabase(one, `${one}.new`);
  rewriteDatabase(two, `${two}.new`);
  const bytes = await Deno.readFile(`${one}.new`);
  assert.equal(sha256(bytes), sha256(await Deno.readFile(`${two}.new`)));
  using database = new DatabaseSync(`${one}.new`, { readOnly: true });
  const statement = database.prepare("SELECT h, length(d) AS n FROM c ORDER BY s");
  statement.setReadBigInts(true);
  const rows = statement.all().map(({ h, n }) => [h, n]);
  assert.deepEqual(rows, [[5n, 5000n], [-9007199254740993n, 2n]]);
  assert.ok(database.prepare("SELECT count(*) AS n FROM sqlite_stat1").get());
});

/** Returns the code cache of a compiled program with these entries. */
function cacheFile(...entries: string[]): Uint8Array {
  const header = Buffer.alloc(12 + 8 * entries.length).fill("k", 0, 8);
  header.writeUInt32LE(entries.length, 8);
  entries.forEach(({ length }, index) => header.writeUInt32LE(length, 12 + 8 * index));
  return new Uint8Array(Buffer.concat([header, Buffer.from(entries.join(""))]));
}

Deno.test("sortCacheEntries() sorts the entries together with their sizes", () => {
  assert.deepEqual(sortCacheEntries(cacheFile("cc", "aaa", "b")), cacheFile("aaa", "b", "cc"));
});

Deno.test("sortCacheEntries() throws when the sizes do not add up", () => {
  const file = cacheFile("cc", "aaa");
  for (const damaged of [file.subarray(0, -1), Uint8Array.of(...file, 0)]) {
    assert.throws(() => sortCacheEntries(damaged), /denort has changed its format/);
  }
});

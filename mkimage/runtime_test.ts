import assert from "node:assert/strict";
import { join } from "node:path";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir } from "$lib/files/mod.ts";
import { withoutLanguages, withoutTools } from "./runtime.ts";
import { isOnPath, run } from "./tools.ts";
import { zstd } from "./zstd.ts";

Deno.test({
  name: "withoutTools() erases the frames that follow their size, and nothing else (needs zstd)",
  ignore: !await isOnPath("zstd"),
  async fn() {
    const code = new TextEncoder().encode("(the code of the runtime)");
    const program: Uint8Array[] = [code];
    const expected: Uint8Array[] = [code];
    for (const [size, claimed] of [[100, 100], [5_000, 5_000], [400_000, 400_000], [100, 7]]) {
      const frame = await zstd(Uint8Array.from({ length: size! }, (_, i) => i * i >> 7), 3);
      const prefix = new Uint8Array(Uint32Array.of(claimed!).buffer);
      program.push(prefix, frame, code);
      expected.push(prefix, size === claimed ? new Uint8Array(frame.length) : frame, code);
    }
    assert.deepEqual(withoutTools(concatBytes(program), 3), concatBytes(expected));
    assert.throws(
      () => withoutTools(concatBytes(program), 2),
      /embeds 3 compressed files instead of 2/,
    );
  },
});

const TEXTS = `console.log(JSON.stringify([
  (1234.5).toLocaleString(),
  new Date(0).toLocaleString("en-US", { timeZone: "Asia/Tokyo", timeZoneName: "long" }),
  new Date(0).toString(),
  ["b", "Ä", "a"].sort((a, b) => a.localeCompare(b)),
  "é".normalize("NFD").toLocaleUpperCase(),
  [...new Intl.Segmenter().segment("日本é")].length,
  /\\p{Script=Han}/u.test("日"),
  new URL("http://bücher.example").host,
  new TextDecoder("shift_jis").decode(Uint8Array.of(0x93, 0xfa)),
]))`;

Deno.test({
  name: "withoutLanguages() erases megabytes, and Deno still handles English and Unicode",
  ignore: Deno.build.os !== "linux",
  async fn() {
    await using scratch = await tempDir();
    const deno = await Deno.readFile(Deno.execPath());
    const changed = withoutLanguages(deno);
    let erased = 0;
    for (let at = 0; at < deno.length; at++) if (deno[at] !== changed[at]) erased++;
    assert.ok(erased > 5e6, `${erased} bytes`);
    await Deno.writeFile(join(scratch.path, "deno"), changed, { mode: 0o755 });
    const texts = (path: string) =>
      run(path, ["eval", "--no-config", TEXTS], { env: { LC_ALL: "C" } });
    assert.equal(await texts(join(scratch.path, "deno")), await texts(Deno.execPath()));
  },
});

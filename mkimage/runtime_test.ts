import assert from "node:assert/strict";
import { withoutTools } from "./runtime.ts";
import { isOnPath } from "./tools.ts";
import { concat } from "./verity.ts";
import { zstd } from "./zstd.ts";

Deno.test({
  name: "withoutTools() erases the frames that follow their size, and nothing else (needs zstd)",
  ignore: !await isOnPath("zstd"),
  async fn() {
    const code = new TextEncoder().encode("(the code of the runtime)");
    const [program, expected]: [Uint8Array[], Uint8Array[]] = [[code], [code]];
    for (const [size, claimed] of [[100, 100], [5_000, 5_000], [400_000, 400_000], [100, 7]]) {
      const frame = await zstd(Uint8Array.from({ length: size! }, (_, i) => i * i >> 7), 3);
      const prefix = new Uint8Array(Uint32Array.of(claimed!).buffer);
      program.push(prefix, frame, code);
      expected.push(prefix, size === claimed ? new Uint8Array(frame.length) : frame, code);
    }
    assert.deepEqual(withoutTools(concat(program), 3), concat(expected));
    assert.throws(() => withoutTools(concat(program), 2), /embeds 3 compressed files instead of 2/);
  },
});

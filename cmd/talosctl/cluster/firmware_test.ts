import assert from "node:assert/strict";
import { join } from "node:path";
import { findFirmware } from "./qemu.ts";

Deno.test("findFirmware() returns the first complete pair of files, or says how to install OVMF", async () => {
  const directory = await Deno.makeTempDir({ prefix: "firmware-test-" });
  try {
    const place = (name: string) => ({
      code: join(directory, `${name}_code.fd`),
      variables: join(directory, `${name}_vars.fd`),
    });
    const [half, whole] = [place("half"), place("whole")];
    for (const path of [half.code, whole.code, whole.variables]) await Deno.writeTextFile(path, "");
    assert.equal(await findFirmware(Deno, [half, whole]), whole);
    await assert.rejects(findFirmware(Deno, [half]), /install OVMF \(Debian: apt-get install ovmf/);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { findFirmware } from "./hardware.ts";

Deno.test("findFirmware() returns the first complete pair, or names the package", async () => {
  await using directory = await tempDir("firmware-test-");
  const place = (name: string) => ({
    code: join(directory.path, `${name}_code.fd`),
    variables: join(directory.path, `${name}_vars.fd`),
  });
  const half = place("half");
  const whole = place("whole");
  for (const path of [half.code, whole.code, whole.variables]) await Deno.writeTextFile(path, "");
  assert.equal(await findFirmware("amd64", [half, whole]), whole);
  await assert.rejects(findFirmware("amd64", [half]), /apt-get install ovmf,/);
  await assert.rejects(findFirmware("arm64", [half]), /apt-get install qemu-efi-aarch64,/);
});

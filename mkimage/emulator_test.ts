import assert from "node:assert/strict";
import { isFastQemu } from "./emulator.ts";

Deno.test("isFastQemu() accepts QEMU 8.2 and later", () => {
  assert.equal(isFastQemu("QEMU emulator version 7.2.22 (Debian 1:7.2+dfsg-7+deb12u18+b3)"), false);
  assert.equal(isFastQemu("QEMU emulator version 8.1.5"), false);
  assert.equal(isFastQemu("QEMU emulator version 8.2.2 (Debian 1:8.2.2+ds-0ubuntu1)"), true);
  assert.equal(isFastQemu("QEMU emulator version 10.0.2"), true);
  assert.equal(isFastQemu(""), false);
});

import assert from "node:assert/strict";
import { readExtensions } from "./definition.ts";
import { refuseDrivers, sizeFault } from "./layout.ts";

Deno.test("refuseDrivers() refuses only drivers, for a kernel without modules", async () => {
  const without = "CONFIG_MODULES_USE_ELF_RELA=y\n# CONFIG_MODULES is not set\n";
  const drivers = await readExtensions(["i915", "iscsi-tools"]);
  assert.throws(() => refuseDrivers(drivers, without), /extension i915: it contains drivers/);
  refuseDrivers(drivers, "CONFIG_X86=y\nCONFIG_MODULES=y\n");
  refuseDrivers(await readExtensions(["intel-ucode", "iscsi-tools"]), without);
});

Deno.test("sizeFault() refuses a release of which three do not fit the EFI partition", () => {
  assert.equal(sizeFault(176e6), undefined);
  assert.match(sizeFault(177e6) ?? "", /the release 177\.0 MB, .* has room for 176\.2 MB/);
});

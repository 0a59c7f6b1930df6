import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { argumentStatus } from "./argument_status.ts";

const ENTRY = { options: ["ip=dhcp", "talos.args.configured", "a=1"] };
const no = () => false;

function host(cmdline: string, name = "metal") {
  return { cmdline: KernelCmdline.parse(cmdline), platform: { name } };
}

Deno.test("argumentStatus() reports the boot entry without the arguments of GRUB", () => {
  const grub = host(`BOOT_IMAGE=x talos.boot.slot=a ${ENTRY.options.join(" ")}`);
  assert.deepEqual(argumentStatus(grub, ENTRY, no), { inherited: ["ip=dhcp"], added: ["a=1"] });
});

Deno.test("argumentStatus() says why the arguments cannot change", () => {
  const fixed = { inherited: ["b"], added: [] };
  assert.deepEqual(argumentStatus(host("b"), ENTRY, () => true), {
    ...fixed,
    fixedBy: "secureBoot",
  });
  assert.deepEqual(argumentStatus(host("b"), undefined, no), { ...fixed, fixedBy: "bootMedia" });
  assert.equal(argumentStatus(host("b", "container"), undefined, no).fixedBy, "container");
});

Deno.test("argumentStatus() notices that the kernel has cut off its command line", () => {
  const options = [...ENTRY.options, `b=${"x".repeat(2100)}`];
  const line = options.join(" ");
  assert.equal(argumentStatus(host(line.slice(0, 2047)), { options }, no).truncated, true);
  assert.equal(argumentStatus(host(line), { options }, no).truncated, undefined);
});

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { efiVariables } from "$ffi/efi_variable.ts";
import { SystemdBoot, VARIABLES } from "$lib/bootloader/systemd_boot.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  chooseBootloader,
  detectBoard,
  fallbackFault,
  readFailure,
  saveFailure,
} from "./bootloader.ts";

const FROM_GRUB = "BOOT_IMAGE=(slotb)1+2 talos.boot.slot=b";

for (
  const [what, uefi, line, loader, name] of [
    ["UEFI", true, "panic=10 oops=panic talos.boot.slot=b", 0x21, "systemd-boot"],
    ["GRUB on a disk", false, FROM_GRUB, 0x72, "GRUB"],
    ["GRUB on UEFI", true, FROM_GRUB, undefined, "GRUB"],
    ["GRUB and built-in arguments", true, `ifb.numifbs=0 ${FROM_GRUB}`, undefined, "GRUB"],
    ["iPXE with a BIOS", false, "panic=10", 0x40, "GRUB"],
    ["a kernel that QEMU has loaded", false, "panic=10", 0xb0, undefined],
    ["a loader without an ID", false, "panic=10", 0xff, undefined],
    ["an unknown loader", false, "panic=10", undefined, undefined],
  ] as const
) {
  Deno.test(`chooseBootloader() returns ${name} for ${what}`, () => {
    const parameters = loader && new Uint8Array(4096).fill(loader, 0x210, 0x211);
    const cmdline = KernelCmdline.parse(line);
    assert.equal(chooseBootloader({ uefi, cmdline, parameters })?.name, name);
  });
}

Deno.test("chooseBootloader() returns GRUB for a board without systemd-boot", async () => {
  await using directory = await tempDir("variables-test-");
  const variables = efiVariables(directory.path);
  const starter = { cmdline: KernelCmdline.parse(""), parameters: undefined, board: "rpi_4" };
  const choose = (uefi: boolean) => chooseBootloader({ ...starter, uefi }, variables);
  assert.deepEqual([choose(true)?.name, choose(false)?.name], ["GRUB", "GRUB"]);
  assert.equal(fallbackFault(choose(true), "rpi_4"), undefined);
  variables.write(VARIABLES.selected, Buffer.from("slot-a.conf\0", "utf16le"));
  assert.equal(choose(true)?.name, "systemd-boot");
  assert.match(
    fallbackFault(choose(true), "rpi_4") ?? "",
    /failing release forever; .* --board rpi_4/,
  );
  assert.equal(fallbackFault(choose(true)), undefined);
});

Deno.test("detectBoard() finds a board only if U-Boot has started it", async () => {
  await using tree = await tempDir("device-tree-test-");
  await Deno.writeTextFile(`${tree.path}/compatible`, "raspberrypi,4-model-b\0brcm,bcm2711\0");
  assert.equal(await detectBoard(tree.path), undefined);
  await Deno.mkdir(`${tree.path}/chosen`);
  await Deno.writeTextFile(`${tree.path}/chosen/u-boot,version`, "2023.01\0");
  assert.equal(await detectBoard(tree.path), "rpi_4");
  await Deno.writeTextFile(`${tree.path}/compatible`, "linux,dummy-virt\0");
  assert.equal(await detectBoard(tree.path), "u-boot");
});

Deno.test("saveFailure() names the slot of a failed start, and only logs errors", async () => {
  const directory = await Deno.makeTempDir({ prefix: "failure-test-" });
  const logged: string[] = [];
  const log = (line: string) => void logged.push(line);
  const bootloader = new SystemdBoot(efiVariables(directory));
  try {
    bootloader.variables.write(VARIABLES.selected, Buffer.from("slot-b.conf\0", "utf16le"));
    for (const failure of ["reset failed", undefined]) {
      await saveFailure(failure, log, { bootloader });
      assert.equal(await readFailure(log, bootloader), failure);
    }
    await saveFailure("no driver", log, { ofStart: true, bootloader });
    assert.equal(await readFailure(log, bootloader), "no driver (start from slot B)");
    assert.deepEqual(logged, []);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
  await saveFailure("reset failed", log, { bootloader });
  assert.match(logged.join(), /^Cannot save the last failure: /);
});

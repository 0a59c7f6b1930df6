/** Tests that the next boot shows a kernel panic, which the kernel records in EFI variables. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { BOOTED } from "../support/disk_node.ts";
import { freshFirmware } from "../support/disk_image.ts";
import { makeStateDisk } from "../support/disks.ts";
import { faultMachine } from "../support/fault_image.ts";
import { FaultSerialPort } from "../support/fault_line.ts";
import { faultTest } from "../support/fault_node.ts";
import { BOOT_MS, startNode } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const PANIC = /kern: +emerg: \[\S+\]: Kernel panic - not syncing: sysrq triggered crash/;

faultTest("dmesg --boot -1 shows a kernel panic, and its EFI variables are freed", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = await Deno.makeTempDir({ prefix: "panic-test-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const state = join(directory, "state.img");
  const socket = join(directory, "fault.sock");
  await makeStateDisk(state);
  const { image, args } = await faultMachine(socket);
  const { code, variables } = await freshFirmware(directory);
  const flash = [`unit=0,readonly=on,file=${code}`, `unit=1,file=${variables}`]
    .flatMap((drive) => ["-drive", `if=pflash,format=raw,${drive}`]);
  const node = stack.use(
    await startNode({
      image,
      args: [...args, ...flash],
      arguments: ["panic=1"],
      memoryMib: 2048,
      disks: [{ path: state, serial: "STATE" }],
    }),
  );
  const line = stack.use(await FaultSerialPort.open(socket));
  const user = stack.use(await Talosctl.administrator(node));
  const bootAfter = async (end: () => unknown) => {
    const from = (await node.vm.console()).length;
    await end();
    await node.vm.until(/task setupNetwork.*: done/, BOOT_MS, from);
    await node.ready();
  };
  await node.vm.until(BOOTED, BOOT_MS);

  await bootAfter(() => line.send("panic"));
  const last = await user.print(["dmesg", "--boot", "-1"]);
  assert.match(last, /Linux version/);
  assert.match(last, PANIC);
  assert.equal(last.split("crashing the kernel on purpose").length, 2, last.slice(-12_000));
  assert.match(await user.print(["logs", "machined", "--boot", "-1"]), /task saveConfig/);
  assert.match(await user.print(["dmesg"]), /the kernel crashed before this boot/);

  await bootAfter(() => node.vm.monitor("system_reset"));
  assert.match(await user.print(["dmesg", "--boot", "-2"]), PANIC);
  assert.doesNotMatch(await user.print(["dmesg", "--boot", "-1"]), PANIC);
  assert.doesNotMatch(await user.print(["list", "/sys/firmware/efi/efivars"]), /dump-type/);
}, { size: "long" });

/** Blank machines that install themselves through `talosctl serve` and `sync`. */
// @size long
import assert from "node:assert/strict";
import { lacksProgram } from "$ffi/testing.ts";
import { eventually } from "$lib/clock/testing.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { signedFolder } from "$lib/release/testing.ts";
import { BootNetwork, MACHINE } from "../support/boot_network.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { releaseFolder } from "../support/release_folder.ts";

const STEP_MS = 20 * 60_000;
const unless = Deno.uid() !== 0 ? "needs root" : lacksProgram("dnsmasq") || await diskSkipReason();

const FIRMWARE = [
  ["bios", "boot-amd64.ipxe", /No bootable device/],
  ["uefi", "snponly.efi", /PXE-E\d+/],
] as const;

for (const [firmware, firstFile, givesUp] of FIRMWARE) {
  bootTest(
    `a blank machine with ${firmware} installs itself with an extension, and starts from its disk`,
    async () => {
      await using network = await BootNetwork.create();
      const { mac, ip } = MACHINE;
      const { directory } = await releaseFolder(network.user.home, { kubernetes: false });
      await network.user.print([
        "gen",
        "cluster",
        "demo",
        `https://${ip}:6443`,
        "-o",
        ".",
        `--control-planes=cp1=${ip}=${mac}`,
      ]);
      await network.user.print(["gen", "talosconfig"]);
      const script = (await Deno.readTextFile(`${directory}/boot-amd64.ipxe`)).replace(
        /^kernel .*/m,
        `$& ${EMULATED_ARGUMENTS.join(" ")}`,
      );
      const key = await network.user.file(
        "key",
        await signedFolder(directory, { "boot-amd64.ipxe": script }),
      );
      const install = {
        extraKernelArgs: EMULATED_ARGUMENTS,
        extensions: [{ image: "iscsi-tools" }],
      };
      await network.user.file("all/install.yaml", JSON.stringify({ machine: { install } }));
      await using serve = network.talosctl("serve", directory, "--key", key);
      await serve.prints(/network boot/);
      await using machine = await network.machine(firmware);
      {
        await using other = await network.machine(firmware, "52:54:00:aa:bb:02");
        await other.prints(givesUp, STEP_MS);
        await serve.prints(/bb:02 .* ignored +unknown MAC address/);
        assert.doesNotMatch(serve.log, /bb:02 .* offered/);
      }
      await serve.prints(new RegExp(`offered +${firstFile}`));
      await serve.prints(/cp1 +10.5.0.5 +waiting +\/dev\/sda 13 GB/, STEP_MS);
      // It would wait for Kubernetes, whose images this release lacks.
      await using _sync = network.talosctl("sync", "--new", "cp1", "--yes");
      await serve.prints(/boot request ignored so that the machine boots from disk/, STEP_MS);
      await machine.prints(/machined is starting[^]*machined is starting/, STEP_MS);
      const cmdline = await eventually(async () => {
        await using read = network.talosctl("read", "/proc/cmdline");
        return (await read.child.status).success && await read.end() && read.log;
      }, { limitMs: STEP_MS, pauseMs: 10_000 });
      assert.match(cmdline, /talos\.platform=metal/);
      assert.doesNotMatch(cmdline, /initrd=initramfs-amd64/);
      assert.equal(serve.log.match(/ loading/g)?.length, 1, serve.log);
      await eventually(async () => {
        await using services = network.talosctl("services");
        await services.child.status;
        await services.end();
        return /ext-iscsid +Running +OK/.test(services.log);
      }, { limitMs: STEP_MS, pauseMs: 10_000 });

      await serve.end();
      await using again = network.talosctl("serve", directory, "--key", key);
      await again.prints(/cp1 +10.5.0.5 +configured/);
    },
    { size: "long", unless },
  );
}

/**
 * A network in namespaces: a router with dnsmasq, and a computer with talosctl and blank machines.
 */
import { join } from "node:path";
import { eventually } from "$lib/clock/testing.ts";
import { Background, Cable } from "../../cmd/networkd/testing/namespaces.ts";
import { HARDWARE } from "../../cmd/talosctl/cluster/hardware.ts";
import { emulation } from "../../cmd/talosctl/cluster/qemu.ts";
import { freshFirmware } from "./disk_image.ts";
import { Talosctl } from "./talosctl.ts";

export const COMPUTER = "10.5.0.2";
/** dnsmasq has reserved the address. */
export const MACHINE = { mac: "52:54:00:aa:bb:01", ip: "10.5.0.5" };

/** A program whose `log` has both of its outputs. */
export class Program extends Background implements AsyncDisposable {
  async prints(pattern: RegExp, limitMs = 120_000): Promise<void> {
    await eventually(() => pattern.test(this.log), { limitMs, pauseMs: 100 }).catch(() => {
      throw new Error(`${pattern} is not in:\n${this.log.slice(-4_000)}`);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.end();
  }
}

export class BootNetwork implements AsyncDisposable {
  private constructor(readonly cable: Cable, readonly user: Talosctl) {}

  /** The computer is the node of the cable. It has no default route. */
  static async create(): Promise<BootNetwork> {
    const cable = await Cable.create();
    await cable.ipNode(
      "link",
      "add",
      "br0",
      "up",
      "address",
      "02:00:00:00:00:02",
      "type",
      "bridge",
    );
    await cable.ipNode("link", "set", "eth0", "up", "master", "br0");
    await cable.ipNode("link", "set", "lo", "up");
    await cable.ipNode("address", "add", `${COMPUTER}/24`, "dev", "br0");
    await cable.dnsmasq(
      "--dhcp-range=10.5.0.100,10.5.0.200",
      `--dhcp-host=${MACHINE.mac},${MACHINE.ip}`,
    );
    // A new bridge drops packets for up to a second.
    await eventually(async () => /state UP/.test(await cable.atNode("ip", "link", "show", "br0")));
    return new BootNetwork(cable, await Talosctl.make(""));
  }

  /** Starts a program in the user's directory, by default on the computer. */
  start(
    command: readonly string[],
    env: Record<string, string> = {},
    where = this.cable.node,
  ): Program {
    const shell = ["sh", "-c", 'cd "$0" && exec "$@" >&2', this.user.home];
    return new Program("ip", ["netns", "exec", where, ...shell, ...command], env);
  }

  talosctl(...args: string[]): Program {
    return this.start(...this.user.commandLine(args));
  }

  /** Starts a machine with an empty disk, which always tries the network first. */
  async machine(
    firmware: "bios" | "uefi",
    mac = MACHINE.mac,
    more: string[] = [],
  ): Promise<Program> {
    const directory = await Deno.makeTempDir({ dir: this.user.home });
    const disk = join(directory, "disk");
    const tap = `tap${directory.slice(-6)}`;
    await this.cable.atNode("truncate", "-s", "12G", disk);
    await this.cable.ipNode("tuntap", "add", tap, "mode", "tap");
    await this.cable.ipNode("link", "set", tap, "up", "master", "br0");
    const uefi = firmware === "uefi" && await freshFirmware(directory);
    return this.start([
      ...["qemu-system-x86_64", "-machine", "q35", "-nodefaults", "-nographic", "-serial", "stdio"],
      ...["-accel", emulation(), "-cpu", HARDWARE.amd64.emulatedCpu, "-m", "2048"],
      ...["-netdev", `tap,id=net,ifname=${tap},script=no,downscript=no`],
      // The ROM of the card is iPXE, which would hide the PXE client of OVMF.
      ...["-device", `virtio-net-pci,netdev=net,mac=${mac},bootindex=1${uefi ? ",romfile=" : ""}`],
      ...["-drive", `if=none,id=disk,format=raw,cache=unsafe,file=${disk}`],
      ...["-device", "virtio-scsi-pci", "-device", "scsi-hd,drive=disk,bootindex=2"],
      ...uefi ? ["-drive", `if=pflash,format=raw,readonly=on,file=${uefi.code}`] : [],
      ...uefi ? ["-drive", `if=pflash,format=raw,file=${uefi.variables}`] : [],
      // Otherwise OVMF tries IPv6 for minutes before the disk.
      ...["-fw_cfg", "name=opt/org.tianocore/IPv6PXESupport,string=n"],
      ...more,
    ]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.cable[Symbol.asyncDispose]();
    await this.user[Symbol.asyncDispose]();
  }
}

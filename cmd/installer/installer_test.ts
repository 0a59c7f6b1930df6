/** Runs the installer on a disk image and inspects the result with other tools. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { findBoard } from "$lib/board/mod.ts";
import { readDiskFailure } from "$lib/bootloader/boot_area.ts";
import {
  isInstallationInterrupted,
  META,
  openBlockFile,
  partitionDevice,
  readGpt,
  readMeta,
} from "$lib/disk/mod.ts";
import { mount, unmount } from "$ffi/mount.ts";
import { lacksProgram, rootTest, testUnless } from "$ffi/testing.ts";
import {
  type InstallerDeps,
  installRelease,
  type InstallRequest,
  readArguments,
} from "./installer.ts";

const MIB = 1 << 20;
const PI_FILES = Object.keys(findBoard("rpi_4").firmware);
const missing = lacksProgram("sgdisk", "mdir", "mcopy", "mkfs.fat");

async function output(program: string, args: readonly string[]): Promise<string> {
  const env = { MTOOLS_SKIP_CHECK: "1", PATH: `${Deno.env.get("PATH")}:/usr/sbin:/sbin` };
  const { code, stdout, stderr } = await new Deno.Command(program, { args: [...args], env })
    .output();
  const text = new TextDecoder().decode(stdout) + new TextDecoder().decode(stderr);
  assert.equal(code, 0, `${program}: ${text}`);
  return text;
}

/** The files of a release, and a disk image that stands for /dev/vda. */
class Fixture implements AsyncDisposable {
  readonly logged: string[] = [];

  private constructor(readonly directory: string) {}

  static async make(diskBytes: number): Promise<Fixture> {
    const fixture = new Fixture(await Deno.makeTempDir({ prefix: "installer-test-" }));
    await Deno.writeFile(fixture.disk, new Uint8Array());
    await Deno.truncate(fixture.disk, diskBytes);
    await fixture.release("v1.0.0");
    return fixture;
  }

  get disk(): string {
    return join(this.directory, "disk");
  }

  /** Replaces the files of the release with those of `version`. */
  async release(version: string, more: object = {}): Promise<void> {
    const verity = { rootHash: "0".repeat(64), salt: "", blockSizeBytes: 4096, dataBlocks: 1 };
    const manifest = { schema: 1, version, layout: "portable", kernel: "6.1", verity, parts: [] };
    const write = (name: string, text: string) =>
      Deno.writeTextFile(join(this.directory, name), text);
    await write("manifest.json", JSON.stringify({ ...manifest, ...more }));
    await write("boot.efi", `boot program of ${version}`);
    await write("systemd-bootx64.efi", "boot loader");
    await write("grubaa64.efi", `GRUB of ${version}`);
    for (const name of PI_FILES) await write(`rpi_4-${name}`, `${name} of ${version}`);
    await write("grub-i386-pc.img", "code".padEnd(512, ".") + "core");
  }

  run(command: string, ...args: string[]): Promise<void> {
    return installRelease(this.#request(command, args), this.#deps());
  }

  /** Runs an installation with the given dependencies replaced. */
  installWith(step: Partial<InstallerDeps>): Promise<void> {
    return installRelease(this.#request("install", []), { ...this.#deps(), ...step });
  }

  files(): Promise<string> {
    return output("mdir", ["-i", `${this.disk}@@1M`, "-/", "-b", "::/"]);
  }

  file(path: string): Promise<string> {
    return output("mtype", ["-i", `${this.disk}@@1M`, `::${path}`]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.directory, { recursive: true });
  }

  #request(command: string, args: readonly string[]): InstallRequest {
    return readArguments([
      ...[command, "--disk", "/dev/vda", "--platform", "metal", "--source", this.directory],
      ...args,
    ]);
  }

  #deps(): InstallerDeps {
    const { disk } = this;
    const esp = join(this.directory, "esp");
    return {
      openDisk: async () => ({
        ...await openBlockFile(disk, { writable: true }),
        name: "/dev/vda",
      }),
      async zero(_path, sizeBytes) {
        await Deno.truncate(disk, 0);
        await Deno.truncate(disk, sizeBytes);
      },
      showPartitions: () => Promise.resolve(),
      async makeFat(device, label) {
        assert.equal(device, partitionDevice("/dev/vda", 1));
        const size = String(512 * MIB / 1024);
        await output("mkfs.fat", ["-F", "32", "-n", label, "--offset", "2048", disk, size]);
      },
      // The kernel of the test host may lack FAT, so a directory is copied into the filesystem.
      async withEsp(_device, work) {
        await work(esp);
        await output("mkfs.fat", ["-F", "32", "--offset", "2048", disk, String(512 * 1024)]);
        const tops = [...Deno.readDirSync(esp)].map(({ name }) => join(esp, name));
        await output("mcopy", ["-i", `${disk}@@1M`, "-s", "-Q", ...tops, "::/"]);
      },
      log: (line) => void this.logged.push(line),
    };
  }
}

testUnless(missing, "installRelease() makes a blank disk bootable", async () => {
  await using fixture = await Fixture.make(640 * MIB);
  await fixture.run("install", "--console", "ttyS0", "--extra-kernel-arg", "quiet");
  const table = await output("sgdisk", ["-v", "-p", fixture.disk]);
  assert.match(table, /No problems found/);
  assert.deepEqual(table.match(/\w+$/gm)?.slice(-4), ["EFI", "META", "STATE", "EPHEMERAL"]);
  assert.deepEqual(
    (await fixture.files()).trim().split("\n").filter((name) => !name.endsWith("/")).sort(),
    [
      "::/EFI/BOOT/BOOTX64.EFI",
      "::/EFI/slots/a.efi",
      "::/loader/entries/slot-a.conf",
      "::/loader/grub.cfg",
      "::/loader/grub.env",
      "::/loader/loader.conf",
    ],
  );
  await using disk = await openBlockFile(fixture.disk);
  const text = async (offset: number) => new TextDecoder().decode(await disk.read(offset, 4));
  assert.deepEqual([await text(0), await text(34 * 512)], ["code", "core"]);
  const entry = await fixture.file("/loader/entries/slot-a.conf");
  assert.match(entry, /^title v1\.0\.0 \(slot A\)$/m);
  assert.match(entry, /^options .* talos\.platform=metal console=ttyS0 quiet$/m);
  assert.match(entry, /module\.sig_enforce=1/);
});

testUnless(
  missing,
  "installRelease() keeps ip= when a release passes only configured arguments",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    await fixture.run("install", "--console", "ttyS0", "--extra-kernel-arg", "ip=dhcp");
    await fixture.run("upgrade", "--console", "ttyS0", "--extra-kernel-arg", "quiet");
    const entry = await fixture.file("/loader/entries/slot-b+1.conf");
    assert.match(entry, /^options .*=metal console=ttyS0 ip=dhcp talos\.args\.configured quiet$/m);
  },
);

testUnless(missing, "installRelease() lets a release load its own modules", async () => {
  await using fixture = await Fixture.make(640 * MIB);
  await fixture.release("v1.0.0", { ownModules: ["/a.ko"] });
  await fixture.run("install");
  assert.doesNotMatch(await fixture.file("/loader/entries/slot-a.conf"), /sig_enforce/);
});

testUnless(
  missing,
  "installRelease() gives a board firmware and GRUB, and an upgrade keeps them",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    await fixture.run("install", "--board", "rpi_4");
    await fixture.release("v2.0.0");
    await fixture.run("upgrade", "--board", "rpi_4");
    for (const name of PI_FILES) assert.equal(await fixture.file(`/${name}`), `${name} of v1.0.0`);
    assert.equal(await fixture.file("/EFI/BOOT/BOOTAA64.EFI"), "GRUB of v1.0.0");
    for (const entry of ["slot-a.conf", "slot-b+1.conf"]) {
      assert.match(await fixture.file(`/loader/entries/${entry}`), / talos\.board=rpi_4\b/);
    }
    await using disk = await openBlockFile(fixture.disk);
    assert.equal(await readDiskFailure(disk), "");
  },
);

testUnless(
  missing,
  "installRelease() stores the URL of the configuration in META, not among the kernel arguments",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    const url = "http://10.0.0.1/config.yaml?uuid=";
    await fixture.run("install", "--config", url);
    assert.doesNotMatch(await fixture.file("/loader/entries/slot-a.conf"), /talos\.config/);
    await using blockFile = await openBlockFile(fixture.disk);
    const meta = (await readGpt(blockFile))?.gpt.partitions.find(({ name }) => name === "META");
    const start = meta!.firstSector * blockFile.sectorBytes;
    const { values, fault } = await readMeta({
      ...blockFile,
      sizeBytes: MIB,
      read: (offset, length) => blockFile.read(start + offset, length),
    });
    assert.equal(fault, undefined);
    assert.equal(new TextDecoder().decode(values.get(META.configUrl)), JSON.stringify(url));
    await fixture.run("install", "--wipe", "--config", "metal-iso");
    assert.match(await fixture.file("/loader/entries/slot-a.conf"), / talos\.config=metal-iso$/m);
  },
);

testUnless(
  missing,
  "installRelease() upgrades the other slot and keeps the running one",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    await fixture.run("install");
    await fixture.release("v2.0.0");
    await fixture.run("upgrade", "--running", "a");
    const files = await fixture.files();
    for (const name of ["slots/a.efi", "slots/b.efi", "slot-a.conf", "slot-b+1.conf"]) {
      assert.ok(files.includes(name), `${name} in ${files}`);
    }
    assert.equal(await fixture.file("/EFI/slots/a.efi"), "boot program of v1.0.0");
    assert.equal(await fixture.file("/EFI/slots/b.efi"), "boot program of v2.0.0");
    assert.match(await fixture.file("/loader/entries/slot-b+1.conf"), /^version 2$/m);
    assert.equal(fixture.logged.at(-1), "v2.0.0 is installed on /dev/vda");
    assert.match(fixture.logged.join(), /is only [\d.]+ GB, .* at least 10 GB/);
  },
);

testUnless(
  missing,
  "installRelease() repairs a damaged EFI partition and keeps the others",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    await fixture.run("install");
    const before = await output("sgdisk", ["-p", fixture.disk]);
    {
      await using disk = await openBlockFile(fixture.disk, { writable: true });
      await disk.write(MIB, new Uint8Array(MIB).fill(0xff));
      await disk.write(600 * MIB, new TextEncoder().encode("data of /var"));
    }
    await Deno.remove(join(fixture.directory, "esp"), { recursive: true });
    await fixture.release("v2.0.0");
    await fixture.run("repair");
    assert.equal(await fixture.file("/EFI/BOOT/BOOTX64.EFI"), "boot loader");
    assert.match(await fixture.file("/loader/entries/slot-a.conf"), /^title v2\.0\.0 \(slot A\)$/m);
    assert.equal(await output("sgdisk", ["-p", fixture.disk]), before);
    await using disk = await openBlockFile(fixture.disk);
    assert.equal(new TextDecoder().decode(await disk.read(600 * MIB, 12)), "data of /var");
  },
);

rootTest(
  "installRelease() keeps both slots when there is no space for a release",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    const esp = join(fixture.directory, "esp");
    await Deno.mkdir(esp);
    mount({ source: "esp", target: esp, type: "tmpfs", data: "size=1m" });
    try {
      await fixture.run("install");
      await fixture.release("v2.0.0");
      await fixture.run("upgrade", "--running", "a");
      const before = await fixture.files();
      await fixture.release("v3.0.0");
      const program = join(fixture.directory, "boot.efi");
      await Deno.writeFile(program, new Uint8Array(2 * MIB).fill(3));
      await assert.rejects(fixture.run("upgrade", "--running", "a"), {
        message: /^Cannot write the release to the EFI system partition: No space left/,
      });
      const left = async () =>
        (await Array.fromAsync(Deno.readDir(join(esp, "EFI/slots"))))
          .map(({ name }) => name).sort();
      assert.deepEqual(await left(), ["a.efi", "b.efi"]);
      assert.equal(await Deno.readTextFile(join(esp, "EFI/slots/b.efi")), "boot program of v2.0.0");
      assert.equal(await fixture.files(), before);
      await fixture.release("v3.0.0");
      await fixture.run("upgrade", "--running", "a");
      assert.equal(await fixture.file("/EFI/slots/b.efi"), "boot program of v3.0.0");
    } finally {
      unmount(esp);
    }
  },
  missing,
);

testUnless(missing, "installRelease() overwrites a disk only with the wipe option", async () => {
  await using fixture = await Fixture.make(640 * MIB);
  await fixture.run("install");
  const before = await output("sgdisk", ["-p", fixture.disk]);
  await assert.rejects(fixture.run("install"), {
    message:
      /^Cannot install to \/dev\/vda: it is not blank; .*"dd .* set machine\.install\.wipe to true to erase/,
  });
  assert.equal(await output("sgdisk", ["-p", fixture.disk]), before);
  await fixture.run("install", "--wipe");
  assert.notEqual(await output("sgdisk", ["-p", fixture.disk]), before);
});

Deno.test("installRelease() writes no boot loader when it cannot write the release", async () => {
  await using fixture = await Fixture.make(640 * MIB);
  await Deno.mkdir(join(fixture.directory, "esp/EFI"), { recursive: true });
  await Deno.writeTextFile(join(fixture.directory, "esp/EFI/slots"), "not a directory");
  const install = fixture.installWith({ makeFat: () => Promise.resolve() });
  await assert.rejects(install, /^Error: Cannot write the release to the EFI system partition/);
  for (const path of ["esp/EFI/BOOT/BOOTX64.EFI", "esp/loader/grub.cfg"]) {
    await assert.rejects(Deno.stat(join(fixture.directory, path)), Deno.errors.NotFound);
  }
});

testUnless(
  missing,
  "installRelease() restarts an interrupted installation, but refuses to overwrite a finished one",
  async () => {
    await using fixture = await Fixture.make(640 * MIB);
    for (const step of ["makeFat", "withEsp"] as const) {
      const cut = { [step]: () => Promise.reject(new Error("no power")) };
      await assert.rejects(fixture.installWith(cut), /no power/);
      await using disk = await openBlockFile(fixture.disk);
      assert.equal(await isInstallationInterrupted(disk), true, step);
    }
    await fixture.run("install");
    assert.equal(await fixture.file("/EFI/BOOT/BOOTX64.EFI"), "boot loader");
    await assert.rejects(fixture.run("install"), /it is not blank/);
  },
);

testUnless(
  missing,
  "installRelease() rejects a small disk, keeps its data and names the size needed",
  async () => {
    await using fixture = await Fixture.make(300 * MIB);
    const data = new TextEncoder().encode("data of the user");
    {
      await using disk = await openBlockFile(fixture.disk, { writable: true });
      await disk.write(0, data);
    }
    await assert.rejects(fixture.run("install", "--wipe"), {
      message:
        /^Cannot install to \/dev\/vda: Cannot partition the disk: it has 300 MiB, but the partitions .* need \d+ MiB$/,
    });
    const bytes = await Deno.readFile(fixture.disk);
    assert.deepEqual(bytes.slice(0, data.length), data);
    const rest = bytes.subarray(data.length);
    assert.ok(Buffer.alloc(rest.length).equals(rest));
  },
);

Deno.test("installRelease() names the disk when it cannot be upgraded", async () => {
  await using fixture = await Fixture.make(MIB);
  await assert.rejects(fixture.run("upgrade"), {
    message: "Cannot upgrade /dev/vda: it has no EFI partition",
  });
});

testUnless(missing, "installRelease() adds the layers that --extension names", async () => {
  await using fixture = await Fixture.make(640 * MIB);
  await Deno.writeTextFile(join(fixture.directory, "ext-i915.raw"), "layer");
  await assert.rejects(fixture.run("install", "--extension=xe"), /Cannot add the extension xe/);
  await fixture.run("install", "--extension=i915");
  assert.equal(await fixture.file("/EFI/slots/a.efi.extra.d/i915.raw"), "layer");
});

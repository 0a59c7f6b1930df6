/**
 * Tests that our ISO leaves Talos' disks unchanged, and that Talos' data volumes keep their files
 * through an installation. The test creates these disks with Talos' layouts; Talos does not run.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing/skip.ts";
import { applyPatch, parsePatch } from "$lib/config/mod.ts";
import {
  encryptLikeTalos,
  fillPartition,
  makeFatWith,
  partitionImage,
  resetLikeTalos,
  TALOS_BOOT_FILES,
  TALOS_LAYOUTS,
} from "$lib/disk/testing/talos.ts";
import { run } from "../../mkimage/tools.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason, makeCd } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, startNode, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const long = {
  unless: await diskSkipReason() ?? lacksProgram("mkfs.xfs", "mke2fs", "cryptsetup"),
  size: "long",
} as const;

const CONTENT = "written before the move\n";
const PASSPHRASE = "the right passphrase";

const VOLUMES_PATCH = `
machine:
  disks:
    - device: /dev/vdc
      partitions: [{ mountpoint: /var/mnt/legacy }]
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: data
provisioning: { diskSelector: { match: "!system_disk" }, minSize: 100MiB }
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: media
provisioning: { diskSelector: { match: "!system_disk" }, minSize: 50MiB, grow: true }
filesystem: { type: ext4 }
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: secret
provisioning: { diskSelector: { match: "!system_disk" }, minSize: 20MiB }
encryption: { provider: luks2, keys: [{ slot: 0, static: { passphrase: ${PASSPHRASE} } }] }
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: new
provisioning: { diskSelector: { match: "disk.serial == 'image'" }, minSize: 100MiB }
`;

let directory: string;
let machine: CdNode;
let configFile: string;
let original: Readonly<Record<string, string>>;

/** The disks in the order /dev/vda to /dev/vdd. */
const SERIALS = ["system", "volumes", "legacy", "image"];
const pathOf = (serial: string) => join(directory, `${serial}.raw`);
const disks = () => SERIALS.map((serial) => ({ path: pathOf(serial), serial }));

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "talos-disks-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

async function makeDisks(): Promise<void> {
  const files = join(directory, "files");
  await Deno.mkdir(files);
  await Deno.writeTextFile(join(files, "file"), CONTENT);
  const prototype = join(directory, "prototype");
  await Deno.writeTextFile(prototype, `/\n0 0\nd--755 0 0\nfile ---644 0 0 ${files}/file\n$\n`);
  const xfs = (label: string) => (file: string) =>
    run("/sbin/mkfs.xfs", ["-q", "--unsupported", "-L", label, "-p", prototype, file]);

  // The hardest case: our four partition names, and a blank META.
  const system = pathOf("system");
  await partitionImage(system, TALOS_LAYOUTS["systemd-boot"]);
  await fillPartition(system, "EFI", (file) => makeFatWith(file, TALOS_BOOT_FILES));
  for (const name of ["STATE", "EPHEMERAL"]) await fillPartition(system, name, xfs(name));

  const volumes = pathOf("volumes");
  await partitionImage(volumes, [["u-secret", 32], ["u-data", 128], ["u-media", 64]]);
  await fillPartition(volumes, "u-secret", (file) => encryptLikeTalos(file, PASSPHRASE));
  await fillPartition(volumes, "u-data", xfs(""));
  const ext4 = (file: string) => run("/sbin/mke2fs", ["-qt", "ext4", "-d", files, file]);
  await fillPartition(volumes, "u-media", ext4);

  // Talos doesn't name the partitions of machine.disks.
  await partitionImage(pathOf("legacy"), [["", 128]]);
  await fillPartition(pathOf("legacy"), "", xfs(""));

  // An image on a larger disk has free space, and a misplaced backup table that invites a repair.
  await partitionImage(pathOf("image"), TALOS_LAYOUTS["a GRUB image"]);
  await Deno.truncate(pathOf("image"), 1500 * 2 ** 20);
}

/** Returns the checksums of the disks, and the encrypted partition's checksum as `secret`. */
async function checksums(): Promise<Record<string, string>> {
  const sums: Record<string, string> = {};
  for (const serial of SERIALS) sums[serial] = await run("cksum", [pathOf(serial)]);
  const encrypted = (await Deno.readFile(pathOf("volumes"))).subarray(1 << 20, 33 << 20);
  const secret = new Uint8Array(await crypto.subtle.digest("SHA-256", encrypted)).toHex();
  return { ...sums, secret };
}

function eventually(check: () => Promise<unknown>, { vm } = machine.node): Promise<void> {
  return until(async () => void await check(), EVENT_MS, vm, 2_000);
}

bootTest("a fetched configuration does not install over Talos, with a BIOS", async () => {
  await makeDisks();
  original = await checksums();
  let config = "";
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    () => new Response(config),
  );
  const cdDirectory = join(directory, "fetching");
  await Deno.mkdir(cdDirectory);
  await using node = await startNode({
    disks: disks(),
    cds: [await makeCd(cdDirectory, [`talos.config=http://10.0.2.2:${server.addr.port}/`])],
    firmware: "bios",
    memoryMib: 2048,
    config: (text) => config = text,
  });
  await using user = await Talosctl.administrator(node);
  await node.vm.until(/STATE: no volume found|\/system\/state is on/, BOOT_MS);
  assert.doesNotMatch(await node.vm.console(), /\/system\/state is on/);
  await node.vm.until(/\/var: no disk found, using memory/, BOOT_MS);
  await eventually(async () => {
    const invalid = await user.print(["get", "invalidsettings"]);
    assert.match(invalid, /machine\.install\.disk .*it contains Talos v1\.12\.6/);
  }, node);
  await user.print(["shutdown", "--wait=false"]);
  await node.vm.off(EVENT_MS);
  assert.deepEqual(await checksums(), original);
}, { ...long, startsMachine: true });

bootTest("the ISO reports Talos' disks, refuses to install, and writes nothing", async () => {
  machine = await startCdNode(directory, { disks: disks() });
  const { node, user } = machine;
  await node.vm.until(/disks +\/dev\/vda contains Talos v1\.12\.6 /, EVENT_MS);
  assert.match(await node.vm.console(), /\/dev\/vdd contains Talos and is not used as the system/);
  const insecure = ["--insecure", "--nodes", node.address];
  await eventually(async () => {
    const table = await user.print(["disks", ...insecure]);
    assert.match(table, /\/dev\/vda .* Talos v1\.12\.6\n.*\/dev\/vdb .* MB *\n/);
  });
  const config = applyPatch(machine.config, parsePatch(VOLUMES_PATCH));
  configFile = await user.file("volumes.yaml", config);
  const byLink = config.replace("disk: /dev/vda", "disk: /dev/disk/by-id/virtio-system");
  assert.notEqual(byLink, config);
  for (const file of [configFile, await user.file("link.yaml", byLink)]) {
    const { stderr } = await user.run(["apply-config", ...insecure, "--file", file]);
    assert.match(
      stderr,
      /Cannot install to \/dev\/vda: it contains Talos v1\.12\.6; .*install\.wipe/,
    );
  }
  assert.deepEqual(await checksums(), original);
}, { ...long, startsMachine: true });

bootTest("after Talos' reset, the same file installs, and volumes keep their files", async () => {
  const { node, user } = machine;
  const from = (await node.vm.console()).length;
  await resetLikeTalos(pathOf("system"), "1.12");
  await node.vm.monitor("system_reset");
  await node.vm.until(/maintenance mode: talos\.config does not point to/, BOOT_MS, from);
  const insecure = ["--insecure", "--nodes", node.address];
  await eventually(() => user.print(["disks", ...insecure]));
  await user.print(["apply-config", ...insecure, "--file", configFile]);
  const { index } = await node.vm.until(/reboot requested by installation/, BOOT_MS);
  await node.vm.until(BOOTED, BOOT_MS, index);
  await node.ready(EVENT_MS);
  for (const name of ["data", "media", "legacy"]) {
    assert.equal(await user.print(["read", `/var/mnt/${name}/file`]), CONTENT, name);
  }
}, long);

bootTest(
  "the node reports the encrypted volume and the Talos disk, and changes neither",
  async () => {
    const { node, user } = machine;
    await eventually(async () => {
      const { stdout } = await user.run(["why", "--all"]);
      assert.match(stdout, /u-secret: cannot decrypt \/dev\/vdb1: its key slots use argon2id/);
      assert.match(stdout, /u-new: \/dev\/vdd contains Talos/);
    });
    await user.print(["shutdown", "--wait=false"]);
    await node.vm.off(EVENT_MS);
    const { secret, image } = await checksums();
    assert.deepEqual({ secret, image }, { secret: original.secret, image: original.image });
  },
  long,
);

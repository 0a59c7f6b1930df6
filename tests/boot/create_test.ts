/**
 * Tests `talosctl cluster create` with machines that boot from a CD, from a disk image and over the
 * network, each until it runs from its own disk, and with a machine whose kernel is loaded by QEMU.
 */
// @size all, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { buildDisk } from "../../mkimage/assets/disk.ts";
import { buildIso } from "../../mkimage/assets/iso.ts";
import { buildPxe } from "../../mkimage/assets/release.ts";
import { readLock } from "../../mkimage/lock.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import {
  installerOf,
  REGISTRY,
  REPOSITORY,
  type ServedInstallers,
  serveInstallers,
} from "../support/installers.ts";
import { builtManifest, DIST, EVENT_MS, KERNEL_FLAGS, until } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const unless = await diskSkipReason();
const SUSPENDED_MS = 20_000;
const CREATE = ["cluster", "create", "--skip-kubernetes", "--accelerator", "tcg"];

let directory: string;
let user: Talosctl;
let registry: ServedInstallers | undefined;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "create-test-" });
  user = await Talosctl.make("");
});

Deno.test.afterEach(async () => {
  await user.run(["cluster", "destroy"]);
});

Deno.test.afterAll(async () => {
  await registry?.[Symbol.asyncDispose]();
  await user[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

async function buildOptions(name: string) {
  return {
    image: DIST,
    output: join(directory, name),
    cache: CACHE,
    say: () => {},
    extraArguments: EMULATED_ARGUMENTS,
    lock: await readLock(),
  };
}

/** Returns the flags that make machines use this release's installer from this host. */
async function installerFlags(): Promise<string[]> {
  const { version: tag } = await builtManifest();
  const images: Record<string, BuiltImage> = {
    [tag]: await installerOf(DIST, join(directory, "installer")),
  };
  registry ??= serveInstallers(images);
  return [
    ...["--install-image", `${REPOSITORY}:${tag}`],
    ...["--registry-mirror", `${REGISTRY}=${registry.endpoint}`],
  ];
}

async function assertHostIsFiltered(): Promise<void> {
  await until(async () => {
    assert.match(await user.print(["logs", "machined"]), /pods cannot reach the host/);
  }, EVENT_MS);
}

/** Checks that the created machine runs from slot A of its disk, and destroys it. */
async function runsFromDisk(): Promise<void> {
  const { version } = await builtManifest();
  const status = await user.print(["get", "upgradestatus"]);
  assert.match(status, new RegExp(`${version} +A +permanent`));
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "talos-default-master-1\n");
  assert.match(await user.print(["read", "/proc/mounts"]), /^\/dev\/vda3 \/system\/state xfs /m);
  await assertHostIsFiltered();
  await user.print(["cluster", "destroy"]);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(join(user.home, ".talos/clusters"))), []);
}

bootTest(
  "cluster create adds user disks, encrypts the system disk and applies the configuration",
  async () => {
    await user.print([
      ...[...CREATE, ...KERNEL_FLAGS, "--skip-injecting-config", "--with-apply-config"],
      ...["--encrypt-state", "--encrypt-ephemeral", "--user-disk", "/var/mnt/data:200MB"],
    ]);
    assert.doesNotMatch(await user.print(["read", "/proc/cmdline"]), /talos\.config/);
    await assertHostIsFiltered();
    // The API responds before everything is mounted.
    await until(async () => {
      const mounts = await user.print(["read", "/proc/mounts"]);
      assert.match(mounts, /^\/dev\/dm-\d+ \/system\/state xfs /m);
      assert.match(mounts, /^\/dev\/dm-\d+ \/var xfs /m);
      assert.match(mounts, /^\/dev\/vdc1 \/var\/mnt\/data xfs rw,/m);
    }, EVENT_MS);
  },
  { unless },
);

bootTest("cluster start resumes a machine that cluster stop has suspended", async () => {
  await user.print([...CREATE, ...KERNEL_FLAGS]);
  const bootId = () => user.print(["read", "/proc/sys/kernel/random/boot_id"]);
  const before = await bootId();
  await user.print(["cluster", "stop"]);
  await new Promise((resolve) => setTimeout(resolve, SUSPENDED_MS));
  await user.print(["cluster", "start"]);
  assert.equal(await bootId(), before);
  // The machine's clock stopped during the suspension and must catch up.
  await until(async () => {
    const bootedAt = /^btime (\d+)$/m.exec(await user.print(["read", "/proc/stat"]))?.[1];
    const uptime = (await user.print(["read", "/proc/uptime"])).split(" ")[0];
    const behindMs = Date.now() - (Number(bootedAt) + Number(uptime)) * 1_000;
    assert.ok(Math.abs(behindMs) < SUSPENDED_MS / 2, `${behindMs} ms`);
  }, EVENT_MS);
}, { unless, size: "long" });

bootTest("cluster create starts the API of a worker without Kubernetes", async () => {
  await user.print([...CREATE, ...KERNEL_FLAGS, "--workers", "1"]);
  const both = ["--nodes", "10.0.2.15,10.0.2.16"];
  const types = await user.print([...both, "get", "machinetype"]);
  assert.match(types, /^10\.0\.2\.15 .* controlplane$/m);
  assert.match(types, /^10\.0\.2\.16 .* join$/m);
}, { unless, size: "long" });

bootTest("cluster create boots a disk image and enlarges it to the size in --disk", async () => {
  const options = { ...await buildOptions("disk.qcow2"), sizeBytes: 1280 * 2 ** 20 };
  await buildDisk({ ...options, format: "qcow2" });
  await user.print([...CREATE, "--disk-image-path", options.output, "--disk", "4096"]);
  assert.match(await user.print(["disks"]), /\/dev\/vda .* 4\.3 GB\n/);
  await runsFromDisk();
}, { unless, size: "long" });

bootTest("cluster create installs from a CD", async () => {
  const options = await buildOptions("node.iso");
  await buildIso(options);
  await user.print([...CREATE, "--iso-path", options.output, ...await installerFlags()]);
  await runsFromDisk();
}, { unless, size: "long" });

for (const uefi of [true, false]) {
  bootTest(`cluster create installs over the network with --with-uefi=${uefi}`, async () => {
    const options = await buildOptions("pxe");
    await buildPxe(options);
    const source = ["--pxe", options.output, `--with-uefi=${uefi}`];
    await user.print([...CREATE, ...source, ...await installerFlags()]);
    await runsFromDisk();
  }, { unless, size: "long" });
}

for (
  const { name, asset, build, source, without } of [
    {
      name: "iPXE on machines with a BIOS",
      asset: "pxe",
      build: buildPxe,
      source: "--pxe",
      without: ["--with-uefi=false", "--with-bootloader=false"],
    },
    {
      name: "a CD on machines without a boot loader",
      asset: "node.iso",
      build: buildIso,
      source: "--iso-path",
      without: ["--with-bootloader=false"],
    },
  ]
) {
  bootTest(`cluster create runs a node from memory when it boots from ${name}`, async () => {
    const options = await buildOptions(asset);
    await build(options);
    await user.print([...CREATE, source, options.output, ...without]);
    assert.doesNotMatch(await user.print(["get", "upgradestatus"]), /permanent/);
    const mounts = await user.print(["read", "/proc/mounts"]);
    assert.match(mounts, /^\/dev\/vdb \/system\/state xfs /m);
  }, { unless, size: "long" });
}

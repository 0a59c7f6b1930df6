/**
 * Tests the storage settings of Talos 1.x on a machine with three disks and a TPM: the first disk
 * has other data, the second is the only large one, and the third is blank.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing/skip.ts";
import { applyPatch, parsePatch } from "$lib/config/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason, freshFirmware } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk } from "../support/disks.ts";
import { REPOSITORY } from "../support/installers.ts";
import { newTpm } from "../support/machine_tpm.ts";
import { BOOT_MS, EVENT_MS, startNode, until } from "../support/node.ts";

const NEXT_TAG = "v0.6.2";
const GIB = 2 ** 30;
const long = { unless: await diskSkipReason() ?? lacksProgram("swtpm"), size: "long" } as const;

const FIRST_PATCH = `
machine:
  install:
    diskSelector: { size: ">= 8GB" }
  kernel:
    modules: [{ name: iscsi_tcp }, { name: dm_crypt }]
  kubelet:
    extraMounts:
      - source: /var/mnt/replicas
        destination: /var/mnt/replicas
        type: bind
        options: [bind, rshared, rw]
---
apiVersion: v1alpha1
kind: VolumeConfig
name: STATE
encryption: { provider: luks2, keys: [{ slot: 0, tpm: {} }] }
---
apiVersion: v1alpha1
kind: VolumeConfig
name: EPHEMERAL
provisioning: { maxSize: 6GiB }
encryption:
  provider: luks2
  keys: [{ slot: 0, tpm: {}, lockToState: true }]
  options: [no_read_workqueue, no_write_workqueue]
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: replicas
provisioning:
  diskSelector: { match: "!system_disk && disk.size >= 1u * GiB" }
  minSize: 512MiB
  grow: true
`;

const LIVE_PATCH = `
machine:
  kernel:
    modules: [{ name: nbd, parameters: [nbds_max=3] }, { name: tpm_tis }, { name: zfs }]
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: sealed
provisioning: { diskSelector: { match: system_disk }, maxSize: 10%, grow: true }
filesystem: { type: ext4 }
encryption: { provider: luks2, keys: [{ slot: 0, tpm: {} }] }
---
apiVersion: v1alpha1
kind: RawVolumeConfig
name: osd
provisioning:
  diskSelector: { match: "'/dev/disk/by-id/virtio-large' in disk.symlinks" }
  maxSize: 100MiB
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: fast
provisioning: { diskSelector: { match: "disk.transport == 'nvme'" }, minSize: 1GiB }
`;

const started = new AsyncDisposableStack();
let directory: string;
let machine: CdNode;
let config: string;
let otherData: string;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "volumes-test-" });
});

Deno.test.afterAll(async () => {
  await started.disposeAsync();
  await Deno.remove(directory, { recursive: true });
});

const diskPath = (serial: string) => join(directory, `${serial}.raw`);
const disks = () =>
  ["other", "large", "blank"].map((serial) => ({ path: diskPath(serial), serial }));

/** Retries `check`, and shows the console if it keeps failing. */
function eventually(check: () => Promise<unknown>): Promise<void> {
  return until(async () => void await check(), 120_000, machine.node.vm, 3_000);
}

async function assertPrints(args: readonly string[], ...patterns: RegExp[]): Promise<void> {
  await eventually(async () => {
    const text = await machine.user.print(args);
    for (const pattern of patterns) assert.match(text, pattern);
  });
}

const MOUNTS = [
  /^\/dev\/dm-\d+ \/system\/state xfs rw,/m,
  /^\/dev\/dm-\d+ \/var xfs rw,/m,
  /^\/dev\/vdc1 \/var\/mnt\/replicas xfs rw,nosuid,nodev/m,
];
const SEALED = /^\/dev\/dm-\d+ \/var\/mnt\/sealed ext4 rw,/m;

bootTest("a machine installs itself to the selected disk, with keys in its TPM", async () => {
  for (const [serial, gib] of Object.entries({ other: 1, large: 10, blank: 2 })) {
    await blankDisk(diskPath(serial), gib * GIB);
  }
  await run("/sbin/mke2fs", ["-q", diskPath("other")]);
  otherData = await run("cksum", [diskPath("other")]);
  machine = started.use(
    await startCdNode(directory, {
      disks: disks(),
      args: await newTpm(started, join(directory, "own")),
    }),
  );
  const { node, user } = machine;
  const insecure = ["--insecure", "--nodes", node.address];
  await eventually(() => user.print(["disks", ...insecure]));
  config = applyPatch(machine.config, parsePatch(FIRST_PATCH));
  const tooLarge = await user.file("too-large.yaml", config.replace("8GB", "80GB"));
  const refused = await user.run(["apply-config", ...insecure, "--file", tooLarge]);
  assert.match(refused.stderr, /no disk matches machine\.install\.diskSelector/);
  await user.print(["apply-config", ...insecure, "--file", await user.file("first.yaml", config)]);
  const { index } = await node.vm.until(/reboot requested by installation/, BOOT_MS);
  await node.vm.until(BOOTED, BOOT_MS, index);
  await node.ready(EVENT_MS);
}, { ...long, startsMachine: true });

bootTest(
  "/var has its maxSize, the user volume is mounted, and the modules are loaded",
  async () => {
    await assertPrints(["read", "/proc/mounts"], ...MOUNTS);
    await assertPrints(
      ["get", "volumestatus"],
      /EPHEMERAL .* ready +\/dev\/vdb4 +6\.4 GB/,
      /u-replicas .* ready +\/dev\/vdc1 +2\.1 GB/,
    );
    await assertPrints(["list", "/dev/disk/by-partlabel"], /u-replicas/);
    await assertPrints(["read", "/proc/modules"], /^iscsi_tcp /m, /^dm_crypt /m);
  },
  long,
);

bootTest("volumes and modules are added live, and missing ones are reported", async () => {
  const { user } = machine;
  config = applyPatch(config, parsePatch(LIVE_PATCH));
  const file = await user.file("live.yaml", config);
  await user.print(["apply-config", "--mode", "no-reboot", "--file", file]);
  await assertPrints(["read", "/proc/mounts"], SEALED);
  await assertPrints(["get", "volumestatus"], /r-osd .* ready +\/dev\/vdb5/, /u-fast .* waiting/);
  await assertPrints(["read", "/sys/module/nbd/parameters/nbds_max"], /^3$/m);
  const { stdout } = await user.run(["why", "--all"]);
  assert.match(stdout, /u-fast: no disk matches its selector/);
  await assertPrints(["get", "problems"], /config\.moduleRefused\/zfs/);
  assert.doesNotMatch(await user.print(["get", "problems"]), /tpm_tis|nbd|notAsConfigured/);
}, long);

bootTest("the volumes open after an upgrade and after a rollback", async () => {
  const { node: { vm }, user, tag, images } = machine;
  images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory, "next"));
  const assertRuns = async (release: string, from: number) => {
    await vm.until(BOOTED, BOOT_MS, from);
    await assertPrints(["get", "upgradestatus"], new RegExp(`${release} +perman`));
    await assertPrints(["read", "/proc/mounts"], ...MOUNTS, SEALED);
  };
  // The filesystem of an encrypted volume grows when it is opened again.
  const larger = await user.file("larger.yaml", config.replace("maxSize: 10%", "maxSize: 50%"));
  await user.print(["apply-config", "--mode", "no-reboot", "--file", larger]);
  const upgrade = (await vm.console()).length;
  await user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`]);
  await vm.until(/slot B is healthy and now permanent/, BOOT_MS, upgrade);
  await assertRuns(`${NEXT_TAG} +B`, upgrade);
  await assertPrints(["mounts"], /\/dev\/dm-\d+ +1\.\d+ .* \/var\/mnt\/sealed$/m);
  const rollback = (await vm.console()).length;
  await user.print(["rollback", "--wait=false"]);
  await assertRuns(`${tag} +A`, rollback);
  assert.doesNotMatch(
    (await vm.console()).slice(upgrade),
    /creating the (\S+ )?volume|is now \d+ MB|Cannot close luks2-u-/,
  );
}, long);

bootTest("the disk does not open with another TPM, and the first disk is unchanged", async () => {
  const { node, user } = machine;
  await user.print(["shutdown", "--wait=false"]);
  await node.vm.off(EVENT_MS);
  await using other = await startNode({
    disks: disks(),
    firmware: await freshFirmware(directory),
    args: await newTpm(started, join(directory, "another")),
    memoryMib: 2048,
  });
  await other.vm.until(/Cannot open the STATE volume with .*sealed by another TPM/, BOOT_MS);
  assert.equal(await run("cksum", [diskPath("other")]), otherData);
}, long);

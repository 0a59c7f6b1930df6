/**
 * The `talosctl` of Talos 1.12 installs, upgrades and resets a virtual machine. It is the worker of
 * a control plane in a container. Each test continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { brokenInstaller, renamedInstaller } from "../support/altered_releases.ts";
import { diskSkipReason, makeCd } from "../support/disk_image.ts";
import { blankDisk } from "../support/disks.ts";
import { NEXT_TAG, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, builtManifest } from "../support/node.ts";
import type { Vm } from "../support/vm.ts";
import { installClient } from "../api/talos_client.ts";
import { containerTest } from "./containers.ts";
import { GettingStarted } from "./getting_started.ts";
import { MACHINE, MACHINE_ADDRESS, startInNetwork } from "./joined_machine.ts";

const NEEDS = { size: "long", unless: await diskSkipReason() ?? await installClient() } as const;
const BROKEN_TAG = "v0.6.2";
/** The network has no DHCP server. */
const ADDRESS = `apiVersion: v1alpha1
kind: LinkConfig
name: eth0
addresses: [{address: ${MACHINE.ip}/24}]
routes: [{gateway: 10.0.2.2}]
`;

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let guide: GettingStarted;
let vm: Vm;

Deno.test.afterAll(() => all.disposeAsync());

function step(title: string, work: () => Promise<void>): void {
  containerTest(`talosctl 1.12: ${title}`, () => guide.step(work), NEEDS);
}

function upgrade(tag: string): Promise<string> {
  const command = `upgrade --nodes ${MACHINE.ip} --image ${IMAGE_PREFIX}/installer:${tag}`;
  return guide.talosctl(command, /post check passed/);
}

containerTest("talosctl 1.12: a machine installs itself from the generated file", async () => {
  guide = all.use(
    await GettingStarted.prepare({
      worker: MACHINE.ip,
      isContainer: false,
      limitMs: BOOT_MS,
      installers: all.use(serveInstallers(installers)).endpoint,
    }),
  );
  const directory = guide.cluster.user.home;
  const disk = join(directory, "disk.raw");
  const cd = await makeCd(directory, [MACHINE_ADDRESS]);
  await blankDisk(disk, 6 * 2 ** 30);
  vm = all.use(await startInNetwork(guide.cluster, { directory, disks: [disk], cds: [cd] }));
  guide.machineConsole = () => vm.console();
  const { version } = await builtManifest();
  installers[version] = await renamedInstaller(version, join(directory, "first"));
  await guide.step(async () => {
    await guide.generate(/vda +\d+ +6\.4 GB/, ADDRESS);
    await guide.configure();
    await vm.until(/is installed on \/dev\/vda/, BOOT_MS);
    await guide.health();
  });
}, { ...NEEDS, startsMachine: true });

step("get shows the volumes and the disks", async () => {
  await guide.talosctl(`get volumestatus -n ${MACHINE.ip}`, /EPHEMERAL .*ready +\/dev\/vda4/);
  await guide.talosctl(`get systemdisk -n ${MACHINE.ip}`, / vda\n/);
  await guide.talosctl(`dmesg -n ${MACHINE.ip}`, /Linux version/);
});

step("patch and reboot", () => guide.patchAndReboot(MACHINE.ip));

step("upgrade ends when the new release is permanent", async () => {
  installers[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(vm.directory, NEXT_TAG));
  await upgrade(NEXT_TAG);
  const permanent = new RegExp(`${NEXT_TAG} +B +permanent`);
  await guide.talosctl(`get upgradestatus -n ${MACHINE.ip}`, permanent);
});

step("upgrade fails when the node returns to its old release", async () => {
  const directory = join(vm.directory, BROKEN_TAG);
  installers[BROKEN_TAG] = await brokenInstaller("panic", BROKEN_TAG, directory);
  await assert.rejects(
    upgrade(BROKEN_TAG),
    /gave 1:.*rolled back to v\S+ v0\.6\.2 failed its trial/s,
  );
});

step("etcd snapshot and reset", async () => {
  await guide.snapshot();
  await guide.eventually(() =>
    guide.talosctl(`get machinestatus -n ${MACHINE.ip}`, /running +true/)
  );
  await guide.resetWorker();
  await vm.off(BOOT_MS);
});

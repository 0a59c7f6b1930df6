/**
 * Tests NFS, SCSI, LUKS and LVM volumes across reboots and an upgrade, also without the NFS server.
 * The pods are static and the cluster is never bootstrapped, so the machine runs no control plane.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksPath, lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { layerFile } from "$lib/image/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { HOST_TOOLS, TOOLS, toolsImage } from "../addons/images.ts";
import { installerWithLayers } from "../support/altered_releases.ts";
import { lacksModules } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { blankDisk } from "../support/disks.ts";
import { REPOSITORY } from "../support/installers.ts";
import { clusterConfig, clusterTest, LONG_TRIAL } from "../support/kubernetes.ts";
import {
  NFS_ADDRESS,
  type NfsNetwork,
  startNfsNetwork,
  STORAGE_INTERFACE,
  STORAGE_NIC,
} from "../support/nfs_network.ts";
import { BOOT_MS, builtManifest, DIST, EVENT_MS, textOf, until } from "../support/node.ts";
import { serveClusterImages } from "../support/served_images.ts";

const unless = await diskSkipReason() ?? lacksModules() ?? lacksPath("/dev/net/tun") ??
  lacksProgram(...HOST_TOOLS) ?? (Deno.uid() === 0 ? undefined : "it needs root");

const EXTENSIONS = ["lvm2", "util-linux-tools"];
/** Modules that Talos users name. The first three are for Longhorn's v2 engine. */
const MODULES = ["nvme_tcp", "vfio_pci", "uio_pci_generic", "ublk_drv", "drivetemp", "sg"];
const BOOT_ID = "/proc/sys/kernel/random/boot_id";
const RESULTS = "/var/log/storage";
const MOUNTS = "/var/lib/driver";
const DISKS = ["plain", "luks", "lvm"];
/** The volumes that the driver's pod mounts in `MOUNTS`. */
const DRIVER_VOLUMES = ["plain", "luks", "linear", "thin", "loop", "nfs"];

const linkOf = (disk: string) => `/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_${disk}`;

/** Sets up volumes with the host's programs, as Longhorn, Rook and TopoLVM do. */
const DRIVER_SCRIPT = `
host() { /usr/bin/nsenter -t 1 -m -u -i -n -p -- "$@"; }
attach() {
  host blkid -p $1 || host mkfs.$2 -q $1
  mkdir -p ${MOUNTS}/$3
  host mount $1 ${MOUNTS}/$3
}
attach ${linkOf("plain")} xfs plain

luks=${linkOf("luks")}
host cryptsetup isLuks $luks || echo secret | host cryptsetup -q luksFormat --type luks2 \\
  --cipher aes-xts-plain64 --pbkdf argon2i --pbkdf-memory 32 --pbkdf-force-iterations 4 $luks -d -
echo secret | host cryptsetup luksOpen $luks secret -d -
attach /dev/mapper/secret ext4 luks

if ! host /sbin/lvm vgs pool; then
  host vgcreate pool ${linkOf("lvm")}
  host /sbin/lvm lvcreate -y -n linear -L 32m pool
  host /sbin/lvm lvcreate -y -n thin -V 32m -L 64m -T pool/thinpool
fi
host vgchange -ay pool
attach /dev/pool/linear ext4 linear
attach /dev/pool/thin ext4 thin

# A loop device keeps /var busy until it's detached, and so does a mapping on top of it.
truncate -s 32M ${MOUNTS}/file
loop=$(host losetup --find --show ${MOUNTS}/file)
host dmsetup create stacked --table "0 65536 linear $loop 0"
host dmsetup mknodes stacked
attach /dev/mapper/stacked ext4 loop

mkdir -p ${MOUNTS}/nfs
host mount -t nfs ${NFS_ADDRESS}:/driver ${MOUNTS}/nfs

# The kubelet runs these for block volumes, and Longhorn reads the kernel's configuration.
kubelet="/usr/bin/nsenter -t $(pidof kubelet) -m --"
$kubelet losetup --list
$kubelet blockdev --getro $loop
grep -x CONFIG_NFS_V4=m /proc/1/root/boot/config-$(uname -r)
cd ${MOUNTS}
`;

/**
 * Returns a pod that runs `setup`, appends the boot ID to a file in each of `directories`, and
 * prints those files. Then it keeps writing to open files, so each volume has unwritten data.
 */
function writerPod(name: string, setup: string, directories: readonly string[], volume: object) {
  const script = `exec >/results/${name} 2>&1
    trap 'echo "failed $(cat ${BOOT_ID})"' EXIT
    set -ex; ${setup}
    set +x
    for directory in ${directories.join(" ")}; do
      cat ${BOOT_ID} >> $directory/${name}-boots
      echo "$directory has" $(cat $directory/${name}-boots)
      while echo busy; do sleep 1; done >> $directory/${name}-busy &
    done
    echo "finished $(cat ${BOOT_ID})"
    trap exit TERM; wait`;
  const volumeMounts = [
    { name: "data", mountPath: MOUNTS, mountPropagation: "HostToContainer" },
    { name: "results", mountPath: "/results" },
  ];
  const privileged = name === "driver";
  const command = ["sh", "-c", script];
  return {
    metadata: { name, namespace: "kube-system" },
    spec: {
      hostNetwork: true,
      hostPID: privileged,
      terminationGracePeriodSeconds: 2,
      containers: [
        { name, image: TOOLS, command, securityContext: { privileged }, volumeMounts },
      ],
      volumes: [
        { name: "data", ...volume },
        { name: "results", hostPath: { path: RESULTS, type: "DirectoryOrCreate" } },
      ],
    },
  };
}

const PODS = [
  writerPod("driver", DRIVER_SCRIPT, DRIVER_VOLUMES, {
    hostPath: { path: MOUNTS, type: "DirectoryOrCreate" },
  }),
  writerPod("app", `cd ${MOUNTS}`, ["."], { nfs: { server: NFS_ADDRESS, path: "/app" } }),
];

const all = new AsyncDisposableStack();
let machine: DiskNode;
let network: NfsNetwork;
let installer: string;
const boots: string[] = [];

Deno.test.afterAll(() => all.disposeAsync());

const read = (path: string) => textOf(machine.node.machine.read({ path }));

/** Creates the SCSI disks, and returns their QEMU arguments. */
async function scsiDisks(directory: string): Promise<string[]> {
  const args = ["-device", "virtio-scsi-pci"];
  for (const id of DISKS) {
    const path = join(directory, `${id}.raw`);
    await blankDisk(path, 512 << 20);
    args.push("-drive", `file=${path},format=raw,if=none,id=${id},cache=unsafe`);
    args.push("-device", `scsi-hd,drive=${id}`);
  }
  return args;
}

/** Copies the extensions to the first slot, which saves the upgrade that would add them. */
async function addExtensions(disk: string): Promise<void> {
  const mtools = (program: string, ...args: string[]) =>
    run(program, ["-i", `${disk}@@1M`, ...args], { env: { MTOOLS_SKIP_CHECK: "1" } });
  const directory = "::/EFI/slots/a.efi.extra.d";
  await mtools("mmd", directory);
  for (const name of EXTENSIONS) {
    await mtools("mcopy", join(DIST, layerFile(name)), `${directory}/${name}.raw`);
  }
}

/** Waits until a pod has finished or failed in this boot, and returns its output. */
async function outputOf(pod: string, boot: string): Promise<string> {
  let output = "";
  const hasEnded = async () => {
    output = await read(`${RESULTS}/${pod}`);
    assert.match(output, RegExp(`^(finished|failed) ${boot}`, "m"));
  };
  await until(hasEnded, BOOT_MS, machine.node.vm, 2_000).catch(async (cause) => {
    const log = await machine.user.print(["logs", "kubelet", "--tail", "30"]);
    throw new Error(`The pod ${pod} has no result:\n${log}`, { cause });
  });
  return output;
}

/** Checks that every volume has one line from each boot so far. */
async function assertVolumesHaveAllBoots(): Promise<void> {
  await machine.node.ready(EVENT_MS);
  const boot = (await read(BOOT_ID)).trim();
  boots.push(boot);
  for (const [pod, directories] of [["driver", DRIVER_VOLUMES], ["app", ["."]]] as const) {
    const output = await outputOf(pod, boot);
    const expected = directories.map((directory) => `${directory} has ${boots.join(" ")}`);
    assert.deepEqual(output.match(/^\S+ has .*/gm), expected, output);
  }
  const mounts = await read("/proc/mounts");
  for (const directory of DRIVER_VOLUMES) assert.ok(mounts.includes(`${MOUNTS}/${directory} `));
  assert.match(mounts, /:\/app \S+ nfs rw,\S*vers=3,\S*hard,nolock/);
}

/** Runs a command that reboots the machine. Returns the console output up to the restart. */
async function restart(...args: string[]): Promise<string> {
  const { vm } = machine.node;
  const from = await machine.consoleOffset();
  await machine.user.print(args);
  await vm.until(/reboot sequence: done/, BOOT_MS, from);
  // A sync that hangs is only abandoned after five minutes.
  const { index } = await vm.until(/reboot: Restarting system/, 60_000, from);
  return (await vm.console()).slice(from, from + index);
}

async function untilBooted(): Promise<void> {
  const { vm } = machine.node;
  await vm.until(BOOTED, BOOT_MS, (await vm.console()).lastIndexOf("reboot: Restarting system"));
}

/** Makes the NFS server unreachable, and gives the pods time to write more data. */
async function loseServer(): Promise<void> {
  await network.setReachable(false);
  await new Promise((resolve) => setTimeout(resolve, 3_000));
}

const DISCONNECTED = /NFS mounts from 192\.0\.2\.1 are still in use/;

clusterTest("pods write to NFS, SCSI, LUKS, LVM and loop volumes", async () => {
  const { path } = all.use(await tempDir());
  const served = all.use(
    await serveClusterImages(join(path, "registry"), [], [await toolsImage(path)]),
  );
  const { version } = await builtManifest();
  const built = await installerWithLayers(version, join(path, version));
  installer = `${REPOSITORY}:${version}`;
  network = await startNfsNetwork(all);
  const values = {
    "pods": PODS,
    "kernel": { modules: MODULES.map((name) => ({ name })) },
    // In JSON format, a kubelet without an API server logs ten errors per second.
    "kubelet/extraConfig": { logging: { format: "text" } },
    "install/extensions": EXTENSIONS.map((image) => ({ image })),
    "network/interfaces": [
      { deviceSelector: { hardwareAddr: "52:54:00:12:34:56" }, dhcp: true },
      STORAGE_INTERFACE,
    ],
  };
  const patch = Object.entries(values)
    .map(([key, value]) => ({ op: "add", path: `/machine/${key}`, value } as const));
  machine = all.use(
    await startDiskNode(path, {
      sizeBytes: 4 * 2 ** 30,
      memoryMib: 3072,
      kernelArguments: [LONG_TRIAL],
      args: [...STORAGE_NIC, ...await scsiDisks(path)],
      beforeBoot: addExtensions,
      config: (yaml) => clusterConfig(yaml, served, patch),
    }),
  );
  machine.images[version] = built;
  await assertVolumesHaveAllBoots();
  assert.equal(network.server.content("app-boots"), `${boots[0]}\n`);
  const loaded = await read("/proc/modules");
  for (const name of MODULES) assert.match(loaded, RegExp(`^${name} `, "m"));
}, { unless, startsMachine: true });

clusterTest("an upgrade succeeds while the NFS server is gone, and keeps the data", async () => {
  await loseServer();
  // --force skips the checks that need etcd and an API server.
  const output = await restart("upgrade", "--wait=false", "--force", "--image", installer);
  await network.setReachable(true);
  assert.match(output, DISCONNECTED);
  assert.match(output, /installer: \S+ is installed on /);
  await untilBooted();
  await assertVolumesHaveAllBoots();
  const { spec } = JSON.parse(await machine.user.print(["get", "upgradestatus", "-o", "json"]));
  assert.deepEqual([spec.slot, spec.state], ["B", "permanent"], spec.message);
}, { unless });

clusterTest("the boot activates the thin pool and all logical volumes", async () => {
  assert.match(await machine.node.vm.console(), /lvm: 3 logical volume.* "pool" now active/);
}, { unless });

clusterTest("a reboot doesn't hang while the NFS server is gone, and keeps the data", async () => {
  await loseServer();
  const output = await restart("reboot", "--wait=false");
  await network.setReachable(true);
  assert.match(output, DISCONNECTED);
  await untilBooted();
  await assertVolumesHaveAllBoots();
}, { unless });

clusterTest("a reboot unmounts all volumes cleanly while the NFS server responds", async () => {
  assert.doesNotMatch(
    await restart("reboot", "--wait=false"),
    /Cannot (unmount|release|stop)|still in use/,
  );
}, { unless });

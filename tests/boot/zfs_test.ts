/**
 * Tests ZFS from Debian's package for dkms. Its pods are static, and use the host's programs as
 * OpenEBS does. The first run compiles the modules, which takes half an hour.
 */
// @size long
import assert from "node:assert/strict";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { HOST_TOOLS, toolsImage } from "../addons/images.ts";
import { assertStepsPassed, hostPod, resultPath } from "../addons/requirements.ts";
import { BOOTED } from "../support/disk_node.ts";
import { imageWith } from "../support/extended_image.ts";
import { type Cluster, clusterTest, startCluster } from "../support/kubernetes.ts";
import { EVENT_MS, textOf } from "../support/node.ts";

const unless = lacksProgram("make", "gcc-12", ...HOST_TOOLS);
const ON_HOST = "nsenter -t 1 -m";
const MOUNT = "mkdir /data; mount -t zfs tank/data /data";

const WRITER = hostPod("writer", [
  `${ON_HOST} zpool create -m none tank /dev/disk/by-id/virtio-volume`,
  `${ON_HOST} zfs create -o mountpoint=legacy tank/data`,
  `${MOUNT}; echo from-the-first-boot > /data/file; sync`,
]);

const READER = hostPod("reader", [
  `${MOUNT}; grep -x from-the-first-boot /data/file`,
]);

const all = new AsyncDisposableStack();
let cluster: Cluster;

Deno.test.afterAll(() => all.disposeAsync());

const print = (...args: string[]) => cluster.talosctl.print(args);

async function setPods(...value: unknown[]): Promise<void> {
  const patch = JSON.stringify([{ op: "replace", path: "/machine/pods", value }]);
  await print("patch", "mc", "--skip-trial", "--patch", patch);
}

async function assertPodPasses(name: string): Promise<void> {
  const read = () => textOf(cluster.node.machine.read({ path: resultPath(name) }));
  await cluster.until(async () => void await read(), EVENT_MS * 2);
  assertStepsPassed(await read());
}

clusterTest("a node loads ZFS, and its service runs without a pool", async () => {
  const { path } = all.use(await tempDir());
  cluster = all.use(
    await startCluster({
      built: [await toolsImage(path)],
      keepsConfig: true,
      hasVolumeDisk: true,
      machine: { image: await imageWith("zfs", path), arguments: ["module.sig_enforce=0"] },
      patch: [{ op: "add", path: "/machine/pods", value: [] }],
    }),
  );
  await cluster.node.vm.until(BOOTED, EVENT_MS * 2);
  assert.match(await print("read", "/proc/modules"), /^zfs /m);
  assert.equal(await print("read", "/sys/module/module/parameters/sig_enforce"), "Y\n");
  await cluster.until(async () => {
    assert.match(await print("services"), /ext-zfs +Running +OK/, await print("logs", "ext-zfs"));
  }, EVENT_MS / 2);
}, { unless, startsMachine: true });

clusterTest("a pod creates a pool and writes a file to it", async () => {
  await setPods(WRITER);
  await assertPodPasses("writer");
}, { unless });

clusterTest("after a reboot, the pool is imported and has its file", async () => {
  const { vm } = cluster.node;
  await setPods();
  const from = (await vm.console()).length;
  await print("reboot", "--wait=false");
  await vm.until(BOOTED, EVENT_MS * 2, from);
  await cluster.until(async () => {
    assert.match(await print("logs", "ext-zfs"), /sysevent\.fs\.zfs\.pool_import/);
  }, EVENT_MS);
  await setPods(READER);
  await assertPodPasses("reader");
}, { unless });

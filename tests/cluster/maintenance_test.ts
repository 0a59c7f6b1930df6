/**
 * Tests that a database keeps its data in /opt, below /var and in a `subPath` on a data disk while
 * its cluster is maintained. It runs on a virtual machine, and the control plane in a container.
 * Each test continues with the cluster of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { assertDatabase, DATA_DISK, databaseObjects } from "../support/database.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { NEXT_TAG, REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { say } from "../support/served_images.ts";
import type { Vm } from "../support/vm.ts";
import { ContainerCluster, containerTest } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

/** Each attempt starts processes, which take CPU time from the machine. */
const PAUSE_MS = 5_000;
const NEEDS = { size: "long", unless: await diskSkipReason(), startsMachine: true } as const;

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let cluster: ContainerCluster;
let vm: Vm;

Deno.test.afterAll(() => all.disposeAsync());

function eventually(attempt: () => Promise<unknown>): Promise<void> {
  return until(async () => void await attempt(), BOOT_MS, vm, PAUSE_MS);
}

function talosctl(...args: string[]): Promise<string> {
  return cluster.user.print(["--nodes", MACHINE.ip, ...args]);
}

function read(path: string): Promise<string> {
  return talosctl("read", path);
}

/** Waits until the database runs after this number of stops, and the node is not cordoned. */
function untilDatabase(stops: number): Promise<void> {
  const { kubectl } = cluster;
  return eventually(async () => {
    assert.equal((await kubectl.get("node", MACHINE.name)).spec.unschedulable, undefined);
    await assertDatabase({ kubectl, read }, stops);
  });
}

containerTest("a database writes to /opt, to /var and to a subPath on a data disk", async () => {
  const endpoints = [all.use(serveInstallers(installers)).endpoint];
  cluster = all.use(
    await ContainerCluster.create({
      // Otherwise the endpoint of a single node is a loopback address.
      vip: true,
      patch: [{ op: "add", path: `/machine/registries/mirrors/${REGISTRY}`, value: { endpoints } }],
    }),
  );
  const disks = [{ device: "/dev/vdb", partitions: [{ mountpoint: DATA_DISK }] }];
  vm = all.use(
    await joinMachine(cluster, cluster.user.home, [
      { op: "add", path: "/machine/disks", value: disks },
      { op: "add", path: "/machine/sysctls", value: { "kernel.panic": "7" } },
    ]),
  );
  await cluster.kubectl.apply(...databaseObjects(MACHINE.name));
  await untilDatabase(0);
  assert.match(await read("/proc/mounts"), new RegExp(`^/dev/vdb1 ${DATA_DISK} xfs rw,`, "m"));
}, NEEDS);

containerTest("the kubelet runs, and the configured kernel.panic is in effect", async () => {
  await eventually(async () => assert.equal(await read("/proc/sys/kernel/panic"), "7\n"));
}, NEEDS);

containerTest("the database keeps running during three rotations of the CAs", async () => {
  const { user, kubectl } = cluster;
  const cas = new Set([await read("/etc/kubernetes/pki/ca.crt")]);
  for (const round of [1, 2, 3]) {
    const flags = ["--with-secrets", join(user.home, `secrets-${round}.yaml`), "--token-reload=0s"];
    say(await user.print(["rotate-ca", ...flags, "--wait-timeout", "30m", "--dry-run=false"]));
    cas.add(await read("/etc/kubernetes/pki/ca.crt"));
  }
  assert.equal(cas.size, 4);
  await user.print(["kubeconfig", "--merge=false", "--force", kubectl.kubeconfig]);
  await untilDatabase(0);
  const cgroups = (await read("/proc/mounts")).match(/ \/sys\/fs\/cgroup /g);
  assert.equal(cgroups?.length, 1);
}, NEEDS);

containerTest("a forced reboot stops the pods in order, and keeps the data", async () => {
  const from = (await vm.console()).length;
  // The budget of the database allows no stop.
  await talosctl("reboot", "--wait=false", "--force");
  await vm.until(BOOTED, BOOT_MS, from);
  await untilDatabase(1);
}, NEEDS);

containerTest("an upgrade stops the pods in order, and keeps the data", async () => {
  await cluster.kubectl.print(["delete", "-n", "kube-system", "poddisruptionbudget", "database"]);
  installers[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(vm.directory, NEXT_TAG));
  const from = (await vm.console()).length;
  await talosctl("upgrade", "--wait=false", "--preserve", "--image", `${REPOSITORY}:${NEXT_TAG}`);
  await vm.until(/slot B is healthy and now permanent/, UPGRADE_MS, from);
  assert.doesNotMatch((await vm.console()).slice(from), /Cannot unmount|Cannot stop pod/);
  await untilDatabase(2);
  const { spec } = JSON.parse(await talosctl("get", "upgradestatus", "--output", "json"));
  assert.deepEqual([spec.version, spec.state], [NEXT_TAG, "permanent"]);
}, NEEDS);

/**
 * Tests upgrades of one of three control planes, by the Talos Controller Manager and by hand. It is
 * a virtual machine, and the others are containers. Each test continues with the cluster of the
 * previous one.
 *
 * The order of several nodes is tested in fleet_test.ts, and the lock in upgrade_lock_test.ts.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { type Pool, POOLS, type PoolStatus } from "$lib/pool/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { brokenInstaller, renamedInstaller } from "../support/altered_releases.ts";
import { ClusterClients } from "../support/cluster_clients.ts";
import { deployManager, managerImage } from "../support/controller_manager.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import {
  installerOf,
  NEXT_TAG,
  nextImage,
  REGISTRY,
  REPOSITORY,
  serveInstallers,
} from "../support/installers.ts";
import { CLUSTER_MS } from "../support/kubernetes.ts";
import { until } from "../support/node.ts";
import type { Vm } from "../support/vm.ts";
import { ContainerCluster, containerTest } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

const BROKEN_TAG = "v0.6.2";
const LAST_TAG = "v0.6.3";
/** Each attempt starts processes, which take CPU time from the machine. */
const PAUSE_MS = 5_000;
const NEEDS = { size: "long", unless: await diskSkipReason(), startsMachine: true } as const;

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let containers: ContainerCluster;
let cluster: ClusterClients;
let vm: Vm;
let members: Map<string, string>;
let marker: string;

Deno.test.afterAll(() => all.disposeAsync());

function eventually(attempt: () => Promise<unknown>): Promise<void> {
  return until(async () => void await attempt(), CLUSTER_MS, vm, PAUSE_MS);
}

function talosctl(...args: string[]): Promise<string> {
  return cluster.user.print(["--nodes", MACHINE.ip, ...args]);
}

/** Waits until the machine has this `<version> <slot> <state>`, and is back in the cluster. */
function untilBack(release: string): Promise<void> {
  return eventually(async () => {
    const { spec } = JSON.parse(await talosctl("get", "upgradestatus", "--output", "json"));
    assert.equal(`${spec.version} ${spec.slot} ${spec.state}`, release);
    const names = [MACHINE.name, ...containers.names];
    assert.deepEqual(await cluster.readyNodes(), names);
    assert.deepEqual(await cluster.memberNames(), names);
    assert.equal((await cluster.kubectl.get("node", MACHINE.name)).spec.unschedulable, undefined);
    assert.equal((await cluster.readMarker()).uid, marker);
  });
}

/** Sets the release of the machine's pool, and waits until its status is final. */
async function upgradePool(
  version: string,
  isFinal: (status: Partial<PoolStatus>) => boolean,
): Promise<Partial<PoolStatus>> {
  const nodeSelector = { matchLabels: { "kubernetes.io/hostname": MACHINE.name } };
  await cluster.kubectl.apply({
    apiVersion: POOLS.apiVersion,
    kind: "Pool",
    metadata: { name: "machines" },
    spec: { nodeSelector, version, repository: REPOSITORY },
  });
  let status: Partial<PoolStatus> = {};
  await eventually(async () => {
    const pool: Pool = await cluster.kubectl.get("pool", "machines");
    status = pool.status ?? {};
    assert.ok(isFinal(status), JSON.stringify(status));
  });
  return status;
}

containerTest("a machine joins two control planes", async () => {
  const directory = all.use(await tempDir()).path;
  const image = await managerImage(directory);
  const endpoints = [all.use(serveInstallers(installers)).endpoint];
  containers = all.use(
    await ContainerCluster.create({
      masters: 2,
      built: [image],
      patch: [{ op: "add", path: `/machine/registries/mirrors/${REGISTRY}`, value: { endpoints } }],
    }),
  );
  const { masters, user, kubectl, served } = containers;
  await deployManager(image, { kubectl, user, served: served! });
  cluster = new ClusterClients([...masters, MACHINE.ip], user, kubectl);
  marker = await cluster.writeMarker("before");
  vm = all.use(await joinMachine(containers, directory, [], { role: "controlplane" }));
  await untilBack(`${VERSION} A permanent`);
  await eventually(async () => members = await cluster.members());
}, NEEDS);

containerTest("a pool reports a release that does not boot, and its node returns", async () => {
  const directory = join(vm.directory, BROKEN_TAG);
  installers[BROKEN_TAG] = await brokenInstaller("panic", BROKEN_TAG, directory);
  const { nodes } = await upgradePool(BROKEN_TAG, ({ failed }) => failed === 1);
  const outcomes = nodes?.map(({ phase, reason }) => [phase, reason]);
  assert.deepEqual(outcomes, [["Failed", "RolledBack"]], JSON.stringify(nodes));
  await untilBack(`${VERSION} A rolledBack`);
}, NEEDS);

containerTest("a pool upgrades a control plane, which keeps its etcd member", async () => {
  // The kubelet reports the release from the root filesystem, so the image must contain the new
  // tag.
  installers[NEXT_TAG] = await installerOf(await nextImage(), join(vm.directory, NEXT_TAG));
  const { size, upToDate, failed } = await upgradePool(
    NEXT_TAG,
    ({ conditions }) => conditions?.find(({ type }) => type === "Ready")?.status === "True",
  );
  assert.deepEqual([size, upToDate, failed], [1, 1, 0]);
  await untilBack(`${NEXT_TAG} B permanent`);
  assert.deepEqual(await cluster.members(), members);
  // While these pods start, the emulated etcd is too slow to leave the cluster in the next test.
  await eventually(async () => {
    const pods = await talosctl("get", "staticpodstatus");
    assert.equal(pods.match(/ True$/gm)?.length, 3, pods);
  });
}, NEEDS);

containerTest("a control plane rejoins etcd after an upgrade without preserve", async () => {
  await cluster.kubectl.print(["delete", "pool", "machines"]);
  installers[LAST_TAG] = await renamedInstaller(LAST_TAG, join(vm.directory, LAST_TAG));
  const from = (await vm.console()).length;
  await talosctl(
    "upgrade",
    "--wait=false",
    "--preserve=false",
    "--image",
    `${REPOSITORY}:${LAST_TAG}`,
  );
  const end = /reboot requested by upgrade|upgrade failed: .*\s/;
  assert.equal((await vm.until(end, CLUSTER_MS, from))[0], "reboot requested by upgrade");
  assert.deepEqual(await containers.memberNames(), containers.names);
  await cluster.writeMarker("meanwhile");
  await untilBack(`${LAST_TAG} A permanent`);
  for (const [address, id] of await cluster.members()) {
    assert.equal(id === members.get(address), address !== MACHINE.ip, address);
  }
}, NEEDS);

containerTest("an upgrade is refused while another control plane is down", async () => {
  const [first, second] = containers.masters;
  await containers.kill(second!);
  const endpoint = ["--endpoints", containers.node(first!).address];
  await assert.rejects(
    talosctl(...endpoint, "upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`),
    /etcd member \w+ is unhealthy, and .* requires every member/,
  );
}, NEEDS);

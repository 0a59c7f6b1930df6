/**
 * Tests upgrades by the Talos Controller Manager in a cluster with three control planes: it stops at a
 * release that does not boot, and upgrades all nodes to the next one. After that all nodes are upgraded
 * manually at the same time. Each test continues with the cluster of the previous one.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { VERSION } from "$lib/version/mod.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { Fleet, NODE_UPGRADE_MS, SOON_MS } from "../support/fleet.ts";
import { NEXT_TAG, REPOSITORY } from "../support/installers.ts";
import { clusterTest } from "../support/kubernetes.ts";
import { until } from "../support/node.ts";
import { say } from "../support/served_images.ts";
import { eventually, MASTERS, type SeveralMachines } from "../support/several_machines.ts";

/** Tag of a release that boots: the built image under another tag. */
const LAST_TAG = "v0.3.3";
const PAUSE_MS = 10_000;
/**
 * Time for a leader election in etcd, for the load balancer to switch to another API server, and for a call
 * to end.
 */
const QUORUM_MS = 5 * 60_000;
const unless = await diskSkipReason();

let directory: string;
let fleet: Fleet;
let cluster: SeveralMachines;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "rolling-upgrade-" });
});

Deno.test.afterAll(async () => {
  await fleet?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

clusterTest(
  "three control planes form a cluster and run the controller manager",
  async () => {
    fleet = await Fleet.start(directory, { workers: 0 });
    cluster = fleet.cluster;
    assert.deepEqual(await fleet.releases(), MASTERS.map(() => `${VERSION} A permanent`));
  },
  { startsMachine: true, unless },
);

clusterTest(
  "a release that does not boot stops the upgrade at the first node",
  () => fleet.upgradeToBrokenRelease(),
  { unless },
);

clusterTest(
  "all nodes are upgraded to the next release, one after the other",
  () => fleet.upgradeToNextRelease(),
  { unless },
);

clusterTest(
  "of three simultaneous upgrades without preserve, one runs and its node rejoins etcd",
  async () => {
    fleet.installers[LAST_TAG] = await renamedInstaller(LAST_TAG, join(directory, "last"));
    const before = await cluster.members();
    // Delay reboots: a fast machine would rejoin etcd before its upgrade lock expires, and allow a second upgrade.
    const finishReboots = await cluster.delayReboots();
    let finished = false;
    const upgrading = cluster.user.run([
      ...["-n", MASTERS.join(), "upgrade", "--parallel", "--preserve=false", "--wait=false"],
      ...["--image", `${REPOSITORY}:${LAST_TAG}`],
    ]).finally(() => finished = true);
    // The remaining members must accept writes, whichever one is missing.
    let [written, longestMs] = [performance.now(), 0];
    while (!finished) {
      await until(async () => void await cluster.writeMarker("meanwhile"), QUORUM_MS);
      const now = performance.now();
      [written, longestMs] = [now, Math.max(longestMs, now - written)];
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
    }
    const { code, stderr } = await upgrading;
    await finishReboots();
    say(`${stderr}the longest time without a write: ${Math.round(longestMs / 1_000)} s`);
    assert.equal(code, 1);
    // The upgraded node has left etcd, so the other two must stay.
    const refused = /\* (\S+): .*etcd member count\(2\) is insufficient to maintain quorum/g;
    const others = [...stderr.matchAll(refused)].map(([, address]) => address!);
    const [upgraded, ...none] = MASTERS.filter((address) => !others.includes(address));
    assert.deepEqual([others.length, none], [MASTERS.length - 1, []]);
    await eventually(
      async () => {
        assert.deepEqual(
          await fleet.releases(),
          MASTERS.map((one) =>
            one === upgraded ? `${LAST_TAG} A permanent` : `${NEXT_TAG} B permanent`
          ),
        );
        for (const [address, id] of await cluster.members()) {
          assert.equal(id === before.get(address), address !== upgraded, address);
        }
        assert.deepEqual(await cluster.readyNodes(), cluster.names);
      },
      NODE_UPGRADE_MS,
    );
    assert.deepEqual(await cluster.memberNames(), cluster.masterNames);
    assert.equal((await cluster.readMarker()).uid, fleet.marker.uid);
  },
  { unless },
);

clusterTest(
  "a machine that loses power during its upgrade does not keep the upgrade lock",
  async () => {
    const [first, second] = MASTERS;
    const upgrade = ["upgrade", "--wait=false", "--image", `${REPOSITORY}:${NEXT_TAG}`];
    const from = (await cluster.console(cluster.masterNames[0]!)).length;
    await cluster.user.print(["-n", first, ...upgrade]);
    await until(async () => {
      const console = await cluster.console(cluster.masterNames[0]!);
      assert.match(console.slice(from), /upgrade sequence: \d+ phase/);
    }, SOON_MS);
    await cluster.kill(cluster.masterNames[0]!);
    const began = performance.now();
    const { code, stderr } = await cluster.user.run(["-n", second, ...upgrade]);
    say(`answered after ${Math.round((performance.now() - began) / 1_000)} s: ${stderr}`);
    assert.equal(code, 1);
    // The second node checks etcd's health only after it has acquired the lock.
    assert.match(stderr, /etcd member \w+ is not healthy; all members must be healthy/);
  },
  { unless },
);

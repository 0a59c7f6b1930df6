/**
 * Tests a machine that can reach its network only through a tagged VLAN on a bond: it downloads its
 * configuration, installs itself, runs Kubernetes and is upgraded.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { renamedInstaller } from "../support/altered_releases.ts";
import { type CdNode, startCdNode } from "../support/cd_node.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { Kubectl } from "../support/kubectl.ts";
import {
  bootstrap,
  CLUSTER_MS,
  clusterConfig,
  clusterTest,
  type ClusterUsers,
  LONG_TRIAL,
  untilHealthy,
} from "../support/kubernetes.ts";
import { BOOT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { serveClusterImages, type ServedImages } from "../support/served_images.ts";
import { addTag, removeTag, type TaggedNetwork, taggedNetwork } from "../support/tagged_network.ts";

const VLAN = 7;
const NEXT_TAG = "v0.3.2";
const unless = await diskSkipReason();

let directory: string;
let network: TaggedNetwork;
let served: ServedImages;
let machine: CdNode;
let cluster: ClusterUsers;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "vlan-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await network?.[Symbol.asyncDispose]();
  await served?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

Deno.test("removeTag() reverts addTag(), and returns undefined for other VLANs", () => {
  const packet = Uint8Array.from([0, 0, 0, 15, ...Array(12).fill(1), 8, 0, 9]);
  const tagged = addTag(packet, VLAN);
  assert.deepEqual([...tagged.subarray(0, 4)], [0, 0, 0, 19]);
  assert.deepEqual(removeTag(tagged, VLAN), packet);
  assert.equal(removeTag(tagged, VLAN + 1), undefined);
  assert.equal(removeTag(packet, VLAN), undefined);
});

clusterTest(
  "a machine behind a tagged VLAN on a bond installs itself and becomes Ready",
  async () => {
    network = await taggedNetwork(directory, VLAN);
    served = await serveClusterImages(join(directory, "registry"));
    const bond = { interfaces: ["eth0", "eth1"], mode: "active-backup", miimon: 100 };
    machine = await startCdNode(directory, {
      adapters: network.adapters,
      kernelArguments: [LONG_TRIAL],
      cdArguments: [
        "bond=bond0:eth0,eth1:mode=active-backup,miimon=100",
        `vlan=bond0.${VLAN}:bond0`,
      ],
      sizeBytes: 12 * 2 ** 30,
      memoryMib: 4096,
      ports: [6443],
      config: (yaml) => clusterConfig(yaml, served),
      change: (document) =>
        document.setIn(["machine", "network", "interfaces"], [
          { interface: "bond0", bond, vlans: [{ vlanId: VLAN, dhcp: true }] },
        ]),
    });
    const { node, user } = machine;
    cluster = {
      node,
      talosctl: user,
      kubectl: new Kubectl(served.kubectl, join(user.home, "kubeconfig")),
      until: (attempt, timeoutMs = CLUSTER_MS) => until(attempt, timeoutMs, node.vm, 3_000),
    };
    await machine.configure();
    const { index } = await node.vm.until(/reboot requested by installation/, UPGRADE_MS);
    await node.vm.until(BOOTED, BOOT_MS, index);
    await bootstrap(cluster);
    await untilHealthy(cluster);
  },
  { startsMachine: true, unless },
);

clusterTest(
  "an upgrade pulls the next release through the VLAN, and the node is Ready again",
  async () => {
    const { node, user, images } = machine;
    images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory, NEXT_TAG));
    const from = (await node.vm.console()).length;
    await user.print(["upgrade", "--image", `${REPOSITORY}:${NEXT_TAG}`, "--preserve"]);
    await node.vm.until(BOOTED, CLUSTER_MS, from);
    await cluster.until(async () => {
      const { spec } = JSON.parse(await user.print(["get", "upgradestatus", "-o", "json"]));
      assert.deepEqual([spec.version, spec.state], [NEXT_TAG, "permanent"]);
    });
    await untilHealthy(cluster);
  },
  { unless },
);

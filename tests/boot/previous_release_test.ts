/**
 * Tests the upgrade of a cluster from the previous release, which is built from its commit. Each
 * test continues with the machine of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { VERSION } from "$lib/version/mod.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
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
import { BOOT_MS, until } from "../support/node.ts";
import { PREVIOUS, previousImage } from "../support/previous_release.ts";
import { serveClusterImages, type ServedImages } from "../support/served_images.ts";
import { upgraded } from "../support/upgraded.ts";

const DATA_DISK = "/var/mnt/data";
const unless = await diskSkipReason();

let directory: string;
let served: ServedImages;
let machine: DiskNode;
let cluster: ClusterUsers;
let before: unknown;

Deno.test.beforeAll(async () => {
  directory = await Deno.makeTempDir({ prefix: "previous-release-test-" });
});

Deno.test.afterAll(async () => {
  await machine?.[Symbol.asyncDispose]();
  await served?.[Symbol.asyncDispose]();
  await Deno.remove(directory, { recursive: true });
});

/** Returns what the upgrade must not change: the configuration, objects, and files of a pod. */
async function snapshot(): Promise<unknown> {
  const { kubectl, talosctl } = cluster;
  const { items } = await kubectl.get("-A", "nodes,namespaces,secrets");
  const read = (path: string) => talosctl.print(["read", path]);
  return {
    uids: items.map(({ metadata }: { metadata: { uid: string } }) => metadata.uid),
    secret: (await kubectl.get("secret", "kept")).data,
    config: await read("/system/state/config.yaml"),
    files: [await read("/var/lib/kept/file"), await read(`${DATA_DISK}/file`)],
    kubelet: (await kubectl.get("node", "kept")).status.nodeInfo.kubeletVersion,
  };
}

/** Returns a pod that writes a random text to /var and to the data disk, once. */
function writer(image: string): unknown {
  const paths = { var: "/var/lib/kept", disk: DATA_DISK };
  const script =
    "read id < /proc/sys/kernel/random/uuid; echo $id > /var-0/file; echo $id > /disk-0/file";
  const volumeMounts = Object.keys(paths).map((name) => ({ name, mountPath: `/${name}-0` }));
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "writer", namespace: "kube-system" },
    spec: {
      restartPolicy: "Never",
      containers: [{ name: "writer", image, command: ["sh", "-c", script], volumeMounts }],
      volumes: Object.entries(paths)
        .map(([name, path]) => ({ name, hostPath: { path, type: "DirectoryOrCreate" } })),
    },
  };
}

clusterTest("a node with the previous release runs a cluster with data", async () => {
  const image = await previousImage();
  served = await serveClusterImages(join(directory, "registry"));
  const disks = [{ device: "/dev/vdb", partitions: [{ mountpoint: DATA_DISK }] }];
  const patch = [
    { op: "add", path: "/machine/disks", value: disks },
  ] as const;
  machine = await startDiskNode(directory, {
    image,
    sizeBytes: 12 * 2 ** 30,
    kernelArguments: [LONG_TRIAL],
    moreDisks: [join(directory, "data.raw")],
    memoryMib: 4096,
    ports: [6443],
    config: (yaml) => clusterConfig(yaml, served, patch),
  });
  const { node, user } = machine;
  assert.ok((await user.print(["read", "/etc/os-release"])).includes(PREVIOUS.tag));
  const kubectl = new Kubectl(served.kubectl, join(user.home, "kubeconfig"));
  cluster = {
    node,
    kubectl,
    talosctl: user,
    until: (attempt, timeoutMs = CLUSTER_MS) => until(attempt, timeoutMs, node.vm, 5_000),
  };
  await bootstrap(cluster);
  await untilHealthy(cluster);
  const { items } = await kubectl.get("-n", "kube-system", "daemonsets");
  const images: string[] = JSON.stringify(items).match(/[^"]+\/flannel:[^"\\]+/g) ?? [];
  await kubectl.apply(writer(images[0]!));
  await kubectl.print(["create", "secret", "generic", "kept", "--from-literal=key=value"]);
  await cluster.until(async () => {
    assert.equal(
      (await kubectl.get("-n", "kube-system", "pod", "writer")).status.phase,
      "Succeeded",
    );
  }, BOOT_MS);
  before = await snapshot();
}, { startsMachine: true, unless });

clusterTest("the upgrade keeps the configuration, the cluster and the data of pods", async () => {
  await upgraded(machine, directory, { tag: VERSION, slot: "B" });
  await untilHealthy(cluster);
  assert.deepEqual(await snapshot(), before);
  assert.doesNotMatch(await machine.user.print(["get", "invalidsettings"]), /InvalidSetting/);
}, { unless });

clusterTest("a rollback to the previous release keeps them, too", async () => {
  const from = await machine.consoleOffset();
  await machine.user.print(["rollback", "--wait=false"]);
  await machine.node.vm.until(BOOTED, BOOT_MS, from);
  assert.ok((await machine.user.print(["read", "/etc/os-release"])).includes(PREVIOUS.tag));
  await untilHealthy(cluster);
  assert.deepEqual(await snapshot(), before);
}, { unless });

/**
 * Tests the upgrade of a cluster from the previous release, which is built from its commit. Each
 * test continues with the machine of the previous one.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGE_PREFIX, VERSION } from "$lib/version/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { OciLayout } from "../../mkimage/oci/image.ts";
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
import { evalInPrevious, PREVIOUS, previousImage } from "../support/previous_release.ts";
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

/** Builds the kubelet's image of the previous release. Its other images are those of this one. */
async function previousKubelet(): Promise<BuiltImage> {
  const build = `import { readLock } from "./mkimage/lock.ts";
    import { buildImages } from "./mkimage/oci/build.ts";
    import { chooseRecipes } from "./mkimage/oci/recipes.ts";
    import { CACHE } from "./mkimage/paths.ts";
    import { KUBERNETES_VERSION } from "./lib/config/mod.ts";
    const recipes = chooseRecipes(["/kubelet:v" + KUBERNETES_VERSION]);
    const [image] = await buildImages(recipes, { lock: await readLock(), cache: CACHE, say() {} });
    console.log(JSON.stringify(image));`;
  const image = JSON.parse(await evalInPrevious(build));
  return { ...image, layout: new OciLayout(image.layout.directory) };
}

/** Returns the images that the previous release writes into a configuration, as a patch. */
async function previousImages() {
  const print = `import * as images from "./lib/config/generate/images.ts";
    console.log(JSON.stringify(images.kubernetesImages(images.KUBERNETES_VERSION)));`;
  const images = JSON.parse(await evalInPrevious(print));
  return Object.entries<string>(images).map(([name, value]) => {
    const section = name === "kubelet" ? "machine" : "cluster";
    return { op: "add", path: `/${section}/${name}/image`, value } as const;
  });
}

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
  served = await serveClusterImages(join(directory, "registry"), [], [await previousKubelet()]);
  const disks = [{ device: "/dev/vdb", partitions: [{ mountpoint: DATA_DISK }] }];
  const patch = [
    ...await previousImages(),
    { op: "add", path: "/machine/disks", value: disks } as const,
  ];
  // A file of the previous release has no mirror for the prefix of this one.
  const mirrored = served.images.filter(({ name }) => !name.startsWith(`${IMAGE_PREFIX}/`));
  machine = await startDiskNode(directory, {
    image,
    sizeBytes: 12 * 2 ** 30,
    kernelArguments: [LONG_TRIAL],
    moreDisks: [join(directory, "data.raw")],
    memoryMib: 4096,
    ports: [6443],
    config: (yaml) => clusterConfig(yaml, { ...served, images: mirrored }, patch),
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

clusterTest("the node refuses to return to the previous release, and can reboot", async () => {
  const { stderr } = await machine.user.run(["rollback"]);
  assert.ok(stderr.includes(`${PREVIOUS.tag} has known security holes`), stderr);
  const from = await machine.consoleOffset();
  await machine.user.print(["reboot"]);
  await machine.node.vm.until(BOOTED, BOOT_MS, from);
  await untilHealthy(cluster);
  assert.deepEqual(await snapshot(), before);
}, { unless });

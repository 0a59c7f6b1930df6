/**
 * Tests that a worker with the previous release keeps images and pods' data through an upgrade and
 * a rollback. Each test continues with the machine of the previous one.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import type { ImageManifest } from "../../mkimage/image.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { DIST } from "../support/node.ts";
import { previousImage } from "../support/previous_release.ts";
import type { Vm } from "../support/vm.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

const NEEDS = { size: "long", unless: await diskSkipReason() } as const;

/** Nothing but this test pulls these names, and its pods never pull. */
const ownName = (image: string) => image.replace(/:[^:]+$/, ":kept");
/** The previous release pulls this image, which has a shell. */
const PULLED_BEFORE = ownName(IMAGES.flannel);
/** The new release pulls this one. */
const PULLED_AFTER = ownName(IMAGES.coreDns);

/** Writes a random text to each volume once, and reports the boot ID and these texts. */
const SCRIPT = `
  read boot < /proc/sys/kernel/random/boot_id
  echo $boot > /dev/termination-log
  for file in /scratch/kept /host/kept; do
    read new < /proc/sys/kernel/random/uuid
    test -f $file || echo $new > $file
    read kept < $file
    echo $kept >> /dev/termination-log
  done`;

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let cluster: ContainerCluster;
let vm: Vm;
let previous: string;
let data: PodData;

Deno.test.afterAll(() => all.disposeAsync());

interface PodData {
  readonly uid: string;
  readonly texts: readonly string[];
}

function talosctl(...args: string[]): Promise<string> {
  return cluster.user.print(["--nodes", MACHINE.ip, ...args]);
}

/** Returns a pod on the machine. It has no controller, so a drain leaves it there. */
function pod(name: string, spec: object): unknown {
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace: "kube-system" },
    spec: { nodeName: MACHINE.name, terminationGracePeriodSeconds: 1, ...spec },
  };
}

/** Its init container runs again after each boot. */
function keeper(): unknown {
  const container = { image: PULLED_BEFORE, imagePullPolicy: "Never" };
  const volumeMounts = ["scratch", "host"].map((name) => ({ name, mountPath: `/${name}` }));
  return pod("keeper", {
    // Kubernetes deletes other pods after 300 s without a Ready node. An emulated upgrade can take
    // longer than that.
    tolerations: [{ operator: "Exists", effect: "NoExecute" }],
    initContainers: [{ ...container, name: "report", command: ["sh", "-c", SCRIPT], volumeMounts }],
    containers: [{ ...container, name: "wait", command: ["sleep", "1d"] }],
    volumes: [
      { name: "scratch", emptyDir: {} },
      { name: "host", hostPath: { path: "/var/lib/kept", type: "DirectoryOrCreate" } },
    ],
  });
}

/** Waits until the pod has run in the present boot, and returns what it has found. */
async function podData(): Promise<PodData> {
  const bootId = (await talosctl("read", "/proc/sys/kernel/random/boot_id")).trim();
  const read = async () => {
    const { metadata, status } = await cluster.kubectl.get("-n", "kube-system", "pod", "keeper");
    const report: string = status.initContainerStatuses?.[0].state.terminated?.message ?? "";
    const [reportedBoot, ...texts] = report.trim().split("\n");
    assert.equal(reportedBoot, bootId, JSON.stringify(status));
    return { uid: metadata.uid, texts };
  };
  await eventually(read);
  return await read();
}

/** Waits until Kubernetes reports the release and the containerd of a built image. */
async function untilRuns(image: string): Promise<void> {
  const manifest: ImageManifest = JSON.parse(await Deno.readTextFile(join(image, "manifest.json")));
  const containerd = manifest.components["containerd"]!.slice(1);
  await eventually(async () => {
    const { nodeInfo } = (await cluster.kubectl.get("node", MACHINE.name)).status;
    assert.equal(nodeInfo.osImage, `Talos (${manifest.version})`);
    assert.ok(nodeInfo.containerRuntimeVersion.endsWith(containerd), JSON.stringify(nodeInfo));
    assert.ok((await cluster.readyNodes()).includes(MACHINE.name));
  });
}

async function imageNames(): Promise<string[]> {
  const [_header, ...rows] = (await talosctl("image", "list")).trim().split("\n");
  return rows.map((row) => row.split(/\s+/)[1]!);
}

async function assertHasImages(names: readonly string[]): Promise<void> {
  const present = await imageNames();
  assert.deepEqual(names.filter((name) => !present.includes(name)), []);
}

containerTest("a worker with the previous release runs a pod with data", async () => {
  previous = await previousImage();
  const { endpoint } = all.use(serveInstallers(installers));
  cluster = all.use(
    await ContainerCluster.create({
      // Otherwise the endpoint of a single node is a loopback address.
      vip: true,
      alias: (name) => name === IMAGES.flannel || name === IMAGES.coreDns ? ownName(name) : name,
      patch: [set(`/machine/registries/mirrors/${REGISTRY}`, { endpoints: [endpoint] })],
    }),
  );
  const patch = [set("/machine/network/nameservers", ["10.0.2.3"])];
  vm = all.use(await joinMachine(cluster, cluster.user.home, patch, { image: previous }));
  await untilRuns(previous);
  await talosctl("image", "pull", PULLED_BEFORE);
  await cluster.kubectl.apply(keeper());
  data = await podData();
  assert.equal(new Set(data.texts).size, 2);
}, { ...NEEDS, startsMachine: true });

containerTest("the upgrade keeps the images and the data of the pod", async () => {
  const images = await imageNames();
  assert.ok(images.includes(PULLED_BEFORE), images.join());
  installers[VERSION] = await renamedInstaller(VERSION, join(vm.directory, VERSION));
  await talosctl("upgrade", "--image", `${REPOSITORY}:${VERSION}`, "--wait");
  await untilRuns(DIST);
  await assertHasImages(images);
  assert.deepEqual(await podData(), data);
}, NEEDS);

containerTest("a rollback keeps them, and runs an image that the new release pulled", async () => {
  await talosctl("image", "pull", PULLED_AFTER);
  const images = await imageNames();
  await talosctl("rollback", "--wait=false");
  await untilRuns(previous);
  await assertHasImages(images);
  assert.deepEqual(await podData(), data);
  const container = { name: "dns", image: PULLED_AFTER, imagePullPolicy: "Never" };
  const containers = [{ ...container, args: ["-version"] }];
  await cluster.kubectl.apply(pod("later", { restartPolicy: "Never", containers }));
  await eventually(async () => {
    const { status } = await cluster.kubectl.get("-n", "kube-system", "pod", "later");
    assert.equal(status.phase, "Succeeded", JSON.stringify(status));
  });
}, NEEDS);

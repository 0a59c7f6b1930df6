/** Creates a cluster from the `talosctl serve` registry, and reboots its nodes without it. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { imageList, IMAGES } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { hashFile } from "../../mkimage/files.ts";
import { hostsOf } from "../../mkimage/registry/client.ts";
import { releaseFolder } from "../support/release_folder.ts";
import { mirrored, serveRelease, skopeoCopy } from "../support/served_release.ts";
import { Talosctl } from "../support/talosctl.ts";
import { bootWith, set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const LONG = { size: "long" } as const;
const MASTER = "10.0.2.15";
const WORKER = "10.0.2.16";
/** The kubelet removes all unused images every five minutes. */
const FULL_DISK = { imageGCHighThresholdPercent: 1, imageGCLowThresholdPercent: 0 };
/**
 * Its first attempt after a boot can fail. The second then finds the images, the third removes
 * them.
 */
const REMOVAL_MS = 12 * 60_000;

const all = new AsyncDisposableStack();
let server: Awaited<ReturnType<typeof serveRelease>>;
let cluster: ContainerCluster;
Deno.test.afterAll(() => all.disposeAsync());

const system = (...args: string[]) => cluster.kubectl.print(["-n", "kube-system", ...args]);
const workerHas = async (image: string) =>
  (await cluster.talosctl(WORKER, "image", "list")).includes(image);

async function runDnsOnWorker(replicas: number): Promise<void> {
  const template = { spec: { nodeName: cluster.node(WORKER).name } };
  await system("patch", "deploy/coredns", "-p", JSON.stringify({ spec: { replicas, template } }));
  await eventually(async () => {
    const pods = await system("get", "pods", "-l", "k8s-app=kube-dns", "--no-headers");
    assert.deepEqual(pods.match(/\d\/1/g) ?? [], Array(replicas).fill("1/1"));
  });
}

containerTest("skopeo copies each image of a cluster from serve", async () => {
  const user = all.use(await Talosctl.make(""));
  const release = await releaseFolder(user.home);
  server = all.use(await serveRelease(user.commandLine([]), release));
  const { images } = JSON.parse(await Deno.readTextFile(join(release.directory, "release.json")));
  for (const image of imageList()) {
    await using copy = await tempDir();
    await skopeoCopy(mirrored(image, server.port), `dir:${copy.path}`);
    const { sha256 } = await hashFile(join(copy.path, "manifest.json"));
    assert.ok(images.includes(`${image}@sha256:${sha256}`), image);
  }
}, { ...LONG, startsMachine: true });

containerTest("containers become a healthy cluster with serve as the only registry", async () => {
  const mirror = { endpoints: [`https://10.0.2.2:${server.port}`], skipFallback: true };
  const config = { [`10.0.2.2:${server.port}`]: { tls: { ca: btoa(server.ca) } } };
  const mirrors = Object.fromEntries(hostsOf(imageList()).map((host) => [host, mirror]));
  const patch = [
    set("/machine/registries", { mirrors, config }),
    set("/machine/kubelet/extraConfig", FULL_DISK),
  ];
  cluster = all.use(await ContainerCluster.create({ name: "served", workers: 1, patch }));
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
}, { ...LONG, startsMachine: true });

containerTest("nodes reboot without serve, and the kubelet removes only other images", async () => {
  await cluster.talosctl(WORKER, "image", "pull", IMAGES.etcd);
  assert.ok(await workerHas(IMAGES.etcd));
  await runDnsOnWorker(0);
  await server.disposeAsync();
  const since = new Date().toISOString();
  await Promise.all(
    [MASTER, WORKER].map((node) => cluster.talosctl(node, "reboot", "--wait=false")),
  );
  await eventually(async () => {
    const { items } = await cluster.kubectl.get("-n", "kube-system", "pods");
    assert.equal(items.length, 7);
    for (const { metadata, status: { containerStatuses: [{ ready, state }] } } of items) {
      assert.ok(ready && state.running.startedAt > since, metadata.name);
    }
    assert.deepEqual(await cluster.readyNodes(), cluster.names);
  });
  await eventually(async () => assert.ok(!await workerHas(IMAGES.etcd)), REMOVAL_MS);
  assert.ok(await workerHas(IMAGES.coreDns));
  await runDnsOnWorker(1);
  await cluster.talosctl(MASTER, "health");
  const lastBoot = (await cluster.console(MASTER)).split("machined is starting").at(-1)!;
  assert.doesNotMatch(lastBoot, /Cannot (pre-)?pull/);
}, LONG);

containerTest("the kubelet removes an image that the configuration has replaced", async () => {
  await runDnsOnWorker(0);
  await bootWith(cluster, WORKER, [set("/cluster/coreDNS", { image: "other.test/dns:v1" })]);
  await eventually(async () => assert.ok(!await workerHas(IMAGES.coreDns)), REMOVAL_MS);
}, LONG);

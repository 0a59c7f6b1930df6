/**
 * Tests an arm64 machine that `talosctl cluster create` starts from the CD. Of Kubernetes it has
 * only etcd, the kubelet and pause, because the other programs would take too long to compile.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { readLock } from "../../mkimage/lock.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { serveImages } from "../../mkimage/registry/cluster_images.ts";
import { registryPatch, stopRegistry } from "../../mkimage/registry/server.ts";
import { brokenInstaller } from "../support/altered_releases.ts";
import { arm64Image, Arm64Machine, arm64SkipReason } from "../support/arm64.ts";
import { declareTest } from "../support/boot_test_case.ts";
import { makeCd } from "../support/disk_image.ts";
import { installerOf, REGISTRY, REPOSITORY, serveInstallers } from "../support/installers.ts";
import { BOOT_MS, builtManifest, EVENT_MS } from "../support/node.ts";
import { imagesSkipReason, say } from "../support/served_images.ts";

const needs = {
  size: "long",
  unless: await arm64SkipReason() ?? await imagesSkipReason(),
} as const;
const BAD_TAG = "v0.6.2";
const POD = {
  metadata: { name: "sleeper", namespace: "default" },
  spec: {
    hostNetwork: true,
    securityContext: { seccompProfile: { type: "RuntimeDefault" } },
    containers: [{ name: "pause", image: IMAGES.pause }],
  },
};

const all = new AsyncDisposableStack();
const installers: Record<string, BuiltImage> = {};
let directory: string;
let image: string;
let tag: string;
let machine: Arm64Machine;

Deno.test.afterAll(() => all.disposeAsync());

/** Serves the installers and the container images. Returns the patch for their registries. */
async function serveRegistries(): Promise<object[]> {
  // Not the registry of local clusters, which has the images for this host under the same names.
  const data = join(directory, "registry");
  all.defer(async () => void await stopRegistry(data));
  const names = [IMAGES.etcd, IMAGES.kubelet, IMAGES.pause];
  const { registry } = await serveImages(await readLock(ARCHS.arm64), names, data);
  installers[tag] = await installerOf(image, join(directory, "installer"));
  const { endpoint } = all.use(serveInstallers(installers));
  return [
    ...JSON.parse(registryPatch(registry, names)),
    {
      op: "add",
      path: `/machine/registries/mirrors/${REGISTRY}`,
      value: { endpoints: [endpoint] },
    },
  ];
}

async function untilHealthy(service: string): Promise<void> {
  await machine.untilPrints(["services"], RegExp(` ${service} +Running +OK`), BOOT_MS / 2);
}

declareTest("an arm64 machine installs itself from the CD, and its API responds", async () => {
  directory = all.use(await tempDir()).path;
  image = await arm64Image();
  tag = (await builtManifest(image)).version;
  const patch = [...await serveRegistries(), { op: "add", path: "/machine/pods", value: [POD] }];
  const cd = await makeCd(directory, [], image);
  machine = all.use(await Arm64Machine.make());
  say(`console: ${machine.consolePath}`);
  await machine.create([
    ...["--iso-path", cd, "--install-image", `${REPOSITORY}:${tag}`],
    ...["--config-patch", JSON.stringify(patch), "--memory", "3072"],
  ]);
  await machine.untilPrints(["version"], /Server:[^]*OS\/Arch: +linux\/arm64/, EVENT_MS);
  await machine.untilPrints(["get", "upgradestatus"], RegExp(`${tag} +A +permanent`), EVENT_MS);
  await machine.untilPrints(["read", "/proc/mounts"], /^\/dev\/vda4 \/var xfs rw,/m, EVENT_MS);
}, { ...needs, startsMachine: true });

declareTest("the kubelet is healthy on arm64, and runs a pod with a seccomp filter", async () => {
  await untilHealthy("kubelet");
  const running = /default\/sleeper\S*:pause\S* +\S+ +(\d+) +CONTAINER_RUNNING/;
  const [, pid] = await machine.untilPrints(["containers", "-k"], running, EVENT_MS);
  assert.match(await machine.user.print(["read", `/proc/${pid}/status`]), /^Seccomp:\s+2$/m);
}, needs);

declareTest("etcd is healthy on arm64 after the bootstrap", async () => {
  await machine.user.print(["bootstrap"]);
  await untilHealthy("etcd");
  await machine.untilPrints(["etcd", "members"], /talos-default-master-1/, EVENT_MS);
}, needs);

declareTest("an arm64 machine falls back from a release that panics, and says so", async () => {
  installers[BAD_TAG] = await brokenInstaller("panic", BAD_TAG, join(directory, "bad"), image);
  await machine.user.print(["upgrade", "--wait=false", "--image", `${REPOSITORY}:${BAD_TAG}`]);
  await machine.untilConsole(/Kernel panic - not syncing[^]*failed its trial/, BOOT_MS);
  const { input } = await machine.untilPrints(
    ["get", "upgradestatus", "-o", "json"],
    /./,
    EVENT_MS,
  );
  const { spec } = JSON.parse(input);
  assert.equal(spec.state, "rolledBack");
  assert.ok(spec.message.startsWith(`${BAD_TAG} failed its trial: it did not come up`), input);
  await untilHealthy("etcd");
  await untilHealthy("kubelet");
}, needs);

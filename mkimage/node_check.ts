/** Tries an image on this host: its node must become Ready, and install itself as an upgrade. */
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { KUBERNETES_VERSION, kubernetesImages } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { buildDisk } from "./assets/disk.ts";
import { packInstaller } from "./assets/installer.ts";
import { readRelease } from "./assets/release.ts";
import { readLock } from "./lock.ts";
import type { BuiltImage } from "./oci/build.ts";
import { ROOT } from "./paths.ts";
import { completeClusterImages, findClusterImages, serveBuilt } from "./registry/cluster_images.ts";
import { type LocalRegistry, registryPatch, stopRegistry } from "./registry/server.ts";
import { hostPath, run } from "./tools.ts";

export interface NodeCheckOptions {
  /** Path of the key that signed the image. A node refuses an installer with another one. */
  readonly privateKey: string;
  readonly cache: string;
  readonly say: (line: string) => void;
  /** The time for the node to become Ready, and again for its upgrade. Default: half an hour. */
  readonly limitSeconds?: number;
}

/** Runs talosctl for the cluster of the check, and returns its output. */
export type Talosctl = (...args: string[]) => Promise<string>;

/** The time limit is long enough for a host without KVM. */
const LIMIT_SECONDS = 1800;
/** The disk can be small, because `cluster create` enlarges it. */
const DISK_BYTES = 640 * 2 ** 20;

/**
 * Runs the image in the directory `image` as the only node of a cluster. It uses QEMU, because a
 * container skips the program in the initramfs, and cannot be upgraded.
 *
 * @throws {Error} with the step that failed
 */
export async function checkNode(image: string, options: NodeCheckOptions): Promise<void> {
  const { cache, say, limitSeconds = LIMIT_SECONDS } = options;
  await using cleanup = new AsyncDisposableStack();
  // The paths of the cluster's sockets must be short.
  const home = await Deno.makeTempDir({ dir: "/tmp", prefix: "check-" });
  cleanup.defer(() => Deno.remove(home, { recursive: true }));

  say("getting Kubernetes, to try the node");
  const sources = { lock: await readLock(), cache, say, mirrors: {} };
  const kubernetes = await completeClusterImages(await findClusterImages(sources), sources);
  const installer = await installerOf(image, join(home, "installer"), options);
  const images = [...kubernetes, installer];
  // The shared registry would keep a signed installer of a node that may fail the check.
  const registryDirectory = join(home, "registry");
  cleanup.defer(async () => void await stopRegistry(registryDirectory));
  const registry = await serveBuilt(images, () => {}, registryDirectory);

  const disk = join(home, "disk.raw");
  const extraArguments = [...EMULATED_ARGUMENTS, `talos.upgrade.trial=${limitSeconds}`];
  const asset = { image, output: disk, extraArguments, cache, say: () => {} };
  await buildDisk({ ...asset, format: "raw", sizeBytes: DISK_BYTES });
  const createFlags = [
    "--provisioner=qemu",
    "--skip-kubeconfig",
    `--disk-image-path=${disk}`,
    `--config-patch=${configPatch(registry, images, extraArguments)}`,
  ];
  const steps = { createFlags, installer: installer.name, limitSeconds, say };
  await startAndUpgrade(await talosctlIn(home), steps);
}

/** Creates the cluster, upgrades its node, and destroys it. @throws {Error} if a step fails */
export async function startAndUpgrade(
  talosctl: Talosctl,
  { createFlags, installer, limitSeconds, say }: {
    readonly createFlags: readonly string[];
    readonly installer: string;
    readonly limitSeconds: number;
    readonly say: (line: string) => void;
  },
): Promise<void> {
  try {
    say("waiting until the node is Ready");
    await talosctl("cluster", "create", ...createFlags, `--wait-timeout=${limitSeconds}s`)
      .catch(failedAs("it did not become Ready"));
    say("upgrading the node to its own release");
    await upgrade(talosctl, installer, limitSeconds)
      .catch(failedAs("it did not install itself as an upgrade"));
  } finally {
    // It fails if the cluster was never created.
    await talosctl("cluster", "destroy").catch(() => {});
  }
}

/** Upgrades the node. It makes a release permanent only when it is Ready again. */
async function upgrade(talosctl: Talosctl, installer: string, limitSeconds: number): Promise<void> {
  await talosctl("upgrade", `--image=${installer}`, "--wait", `--timeout=${limitSeconds}s`);
  // Both slots have the same version, so only the slot shows which one runs.
  const { spec } = JSON.parse(await talosctl("get", "upgradestatus", "--output=json"));
  if (spec.slot === "B" && spec.state === "permanent") return;
  throw new Error(`it runs slot ${spec.slot} in the state ${spec.state}`);
}

function failedAs(what: string): (cause: unknown) => never {
  return (cause) => {
    throw new Error(`${what}: ${messageOf(cause)}`, { cause });
  };
}

async function installerOf(
  image: string,
  output: string,
  { privateKey, cache }: NodeCheckOptions,
): Promise<BuiltImage> {
  const say = () => {};
  const release = await readRelease({ image, cache, say });
  return await packInstaller(release, { output, privateKey, extraArguments: [], say });
}

function configPatch(
  registry: LocalRegistry,
  images: readonly BuiltImage[],
  kernelArguments: readonly string[],
): string {
  const { kubelet } = kubernetesImages(KUBERNETES_VERSION);
  const { digest } = images.find(({ name }) => name === kubelet)!.manifest;
  return JSON.stringify([
    ...JSON.parse(registryPatch(registry, images.map(({ name }) => name))),
    // Without a digest, a release would take the kubelet from its registry, which is still empty.
    { op: "add", path: "/machine/kubelet/image", value: `${kubelet}@${digest}` },
    { op: "add", path: "/machine/install/extraKernelArgs", value: kernelArguments },
  ]);
}

/** Returns talosctl from this working copy, with all its files in `home`. */
async function talosctlIn(home: string): Promise<Talosctl> {
  const env = { PATH: await hostPath(), TALOSCONFIG: join(home, "config"), NO_COLOR: "1" };
  const program = ["run", "-A", "--quiet", join(ROOT, "cmd", "talosctl", "main.ts")];
  return (...args) => {
    const state = args[0] === "cluster" ? ["--name=check", `--state=${home}`] : [];
    return run(Deno.execPath(), [...program, ...args, ...state], { env });
  };
}

/**
 * Creates a disk with the unpacked images of a cluster. A machine that starts with a copy of it
 * does not have to download and unpack them, which takes a minute in emulation. On this host it
 * takes seconds.
 *
 * The node's containerd runs on this host and unpacks them into a filesystem like the one a node
 * creates.
 */
import { dirname, join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { retry } from "$lib/clock/mod.ts";
import {
  Containerd,
  criImages,
  pullImage,
  type Registries,
  registryHosts,
} from "$lib/containerd/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { filesystemBytes } from "$lib/disk/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { CONTAINERD_NAMESPACES, CONTAINERD_SOCKETS, POD_HOSTS_DIRECTORY } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { areBuilt, buildComponents } from "../components/build.ts";
import { chooseComponents } from "../components/catalog.ts";
import {
  C_LIBRARY,
  layOutLibraries,
  layOutLoader,
  layOutPrograms,
  libraryDirectory,
  MKFS_XFS,
  packagesOf,
} from "../debian_programs.ts";
import { criContainerdConfig } from "../rootfs.ts";
import { sha256, Tree } from "../files.ts";
import { fetchDebian, finder } from "../archives.ts";
import { type Lock, lockedPackage } from "../packages.ts";
import type { BuiltImage } from "../oci/build.ts";
import { run } from "../tools.ts";
import { hostsOf } from "./client.ts";
import type { LocalRegistry } from "./server.ts";

/** Part of the cache key. Increase it when the code below changes the content of the disk. */
const FORMAT = 1;
/** Size of the disk. A node extends the filesystem on a larger disk. */
const DISK_BYTES = 10 * 2 ** 30;
/** Number of disks to keep in the cache. Other working copies may have other images. */
const KEPT_DISKS = 2;
/** Time for containerd to start, and to pull one image. */
const START_MS = 30_000;
const PULL_MS = 5 * 60_000;
const POLL_MS = 50;

/** Returns an image's name without its tag, since the version of Kubernetes can be chosen. */
const repository = (name: string) => name.replace(/:[^:]*$/, "");
const CLUSTER_IMAGES: readonly string[] = Object.values(IMAGES).map(repository);
/** Images that machined runs itself. The others are for pods. */
const MACHINED_IMAGES: readonly string[] = [IMAGES.etcd, IMAGES.kubelet].map(repository);

/** Images, and the registry that serves them. */
export interface DiskTemplateOptions {
  readonly registry: Pick<LocalRegistry, "endpoint" | "ca">;
  readonly images: readonly BuiltImage[];
  readonly lock: Lock;
  readonly cache: string;
  readonly say: (line: string) => void;
}

/**
 * Returns the path of a disk with those of the images that every cluster needs. Creates it if it is
 * not in the cache. Returns undefined if this host cannot create it: machines also start without
 * it.
 */
export async function diskTemplate(options: DiskTemplateOptions): Promise<string | undefined> {
  const { cache, say } = options;
  const images = options.images.filter(({ name }) => CLUSTER_IMAGES.includes(repository(name)));
  try {
    if (Deno.build.os !== "linux" || Deno.uid() !== 0) throw new Error("this needs root on Linux");
    const lock = join(cache, "locks", "disks");
    return await exclusively(lock, () => findOrCreate({ ...options, images }));
  } catch (error) {
    say(`each machine will unpack the images itself, which is slower: ${messageOf(error)}`);
    return undefined;
  }
}

async function findOrCreate(options: DiskTemplateOptions): Promise<string> {
  const { cache, images, lock, say } = options;
  const components = chooseComponents(["containerd"]);
  if (!await areBuilt(components, cache)) throw new Error("containerd has not been built");
  const [containerd] = (await buildComponents(components, cache, say))[0]!.programs;
  // The name of the file is a hash of everything that determines its content.
  const inputs = [
    FORMAT,
    DISK_BYTES,
    containerd!.sha256,
    criContainerdConfig(),
    lockedPackage(lock, "debian", MKFS_XFS.package),
    images.map(({ name, manifest }) => `${name} ${manifest.digest}`).sort(),
  ];
  const directory = join(cache, "disks");
  const path = join(directory, `${sha256(JSON.stringify(inputs)).slice(0, 16)}.raw`);
  if (!await exists(path)) {
    say("unpacking the images onto a disk template for all machines");
    await Deno.mkdir(directory, { recursive: true });
    await create(path, containerd!.path, options);
  }
  await Deno.utime(path, new Date(), new Date());
  await removeOld(directory);
  return path;
}

async function create(
  path: string,
  containerd: string,
  options: DiskTemplateOptions,
): Promise<void> {
  const partial = `${path}.partial`;
  try {
    await Deno.writeFile(partial, new Uint8Array(), { mode: 0o600 });
    await Deno.truncate(partial, DISK_BYTES);
    await format(partial, options);
    await withContainerd({ ...options, containerd, disk: partial }, async (root) => {
      await Promise.all(options.images.map(({ name }) => pull(root, name)));
    });
    await Deno.rename(partial, path);
  } finally {
    await Deno.remove(partial).catch(() => {});
  }
}

/**
 * Creates the filesystem with the node's mkfs.xfs. The host's may be too new for the node's kernel.
 */
async function format(disk: string, { lock, cache }: DiskTemplateOptions): Promise<void> {
  await using work = await tempDir("mkfs-");
  const packages = ["libc6", ...packagesOf([MKFS_XFS])];
  const find = finder(await fetchDebian(packages, lock, cache, join(work.path, "in"), () => {}));
  const tree = new Tree(join(work.path, "root"));
  await layOutLoader(tree, find);
  await layOutLibraries(tree, C_LIBRARY, find);
  await layOutPrograms(tree, [MKFS_XFS], find);
  await run(tree.host(`/usr${lock.arch.loader}`), [
    ...["--library-path", tree.host(libraryDirectory(lock.arch)), tree.host(MKFS_XFS.path)],
    ...["-q", "-K", "-L", "EPHEMERAL", "-d", `size=${filesystemBytes(DISK_BYTES)}`, disk],
  ]);
}

/** Writes the configuration of containerd and its registry. */
async function writeSettings(
  root: string,
  { endpoint, ca }: DiskTemplateOptions["registry"],
  images: readonly BuiltImage[],
): Promise<void> {
  const registries: Registries = {
    mirrors: Object.fromEntries(
      hostsOf(images.map(({ name }) => name)).map((host) => [host, { endpoints: [endpoint] }]),
    ),
    config: { [new URL(endpoint).host]: { tls: { ca } } },
  };
  for (const { path, text } of registryHosts(registries, hostsDirectory(root)).files) {
    await Deno.mkdir(dirname(path), { recursive: true });
    await Deno.writeTextFile(path, text);
  }
  const tree = new Tree(root);
  // By default, this plugin creates directories in /opt of this host.
  const opt = `[plugins."io.containerd.internal.v1.opt"]\npath = "${root}/opt/containerd"\n`;
  await tree.write("/containerd.toml", `${criContainerdConfig(root)}\n${opt}`);
  await tree.directory("/var");
}

function hostsDirectory(root: string): string {
  return join(root, POD_HOSTS_DIRECTORY);
}

/**
 * Mounts the disk and runs containerd on it until the standard input ends, which also happens if
 * this process is killed. The mount is in a separate namespace, so it disappears with the last
 * process there.
 */
const SCRIPT = `
umask 022
exec 3<&0
mount -t xfs -o loop,noatime,nosuid,nodev "$2" "$3/var" || exit
mkdir -p -m 700 "$3/var/lib/containerd" || exit
"$1" --config "$3/containerd.toml" --log-level fatal &
pid=$!
{ read -r _; kill $pid; } <&3 &
wait $pid
umount "$3/var"
`;

/**
 * Calls `work` while containerd runs on a disk, configured as on a node. `root` is the directory
 * with the paths of a node.
 */
export async function withContainerd(
  { containerd, disk, registry, images }: Pick<DiskTemplateOptions, "registry" | "images"> & {
    /** Path of the program. */
    readonly containerd: string;
    readonly disk: string;
  },
  work: (root: string) => Promise<void>,
): Promise<void> {
  // Not in the cache, whose path may be too long for a socket.
  await using root = await tempDir("disk-");
  await writeSettings(root.path, registry, images);
  const shell = ["sh", "-c", SCRIPT, "sh", containerd, disk, root.path];
  const process = new Deno.Command("unshare", {
    args: ["--mount", "--propagation", "private", ...shell],
    stdin: "piped",
    stdout: "null",
    stderr: "piped",
  }).spawn();
  const errors = new Response(process.stderr).text();
  const over = new AbortController();
  const status = process.status.finally(() => over.abort());
  let fault: unknown;
  try {
    await untilServing(root.path, over.signal);
    await work(root.path);
  } catch (error) {
    fault = error;
  }
  await process.stdin.close();
  const { success } = await status;
  if (success && fault === undefined) return;
  // If the disk cannot be mounted, the other error is only that containerd does not respond.
  const reason = (await errors).trim().split("\n").at(-1);
  throw new Error(reason || messageOf(fault ?? "containerd failed"), { cause: fault });
}

async function untilServing(root: string, over: AbortSignal): Promise<void> {
  using client = new Containerd(join(root, CONTAINERD_SOCKETS.cri), CONTAINERD_NAMESPACES.system);
  const signal = AbortSignal.any([over, AbortSignal.timeout(START_MS)]);
  await retry(() => client.version.version({}, { signal }), { pauseMs: POLL_MS, signal }).catch(
    () => {
      throw new Error("containerd did not start");
    },
  );
}

/** Pulls an image in the same way as a node does. */
export async function pull(root: string, name: string): Promise<void> {
  const socket = join(root, CONTAINERD_SOCKETS.cri);
  const signal = AbortSignal.timeout(PULL_MS);
  if (MACHINED_IMAGES.includes(repository(name))) {
    using client = new Containerd(socket, CONTAINERD_NAMESPACES.system);
    const source = { hostsDirectory: hostsDirectory(root), architecture: HOST_ARCH.name };
    await pullImage(client, name, source, signal);
  } else {
    await criImages(socket).pullImage({ image: { image: name } }, { signal, timeoutMs: PULL_MS });
  }
}

/** Removes incomplete disks, and all others except the most recently used ones. */
async function removeOld(directory: string): Promise<void> {
  const disks = [];
  for await (const { name } of Deno.readDir(directory)) {
    const path = join(directory, name);
    const { mtime } = await Deno.stat(path);
    disks.push({ path, usedAt: name.endsWith(".raw") ? mtime?.getTime() ?? 0 : 0 });
  }
  for (const [index, { path, usedAt }] of disks.toSorted((a, b) => b.usedAt - a.usedAt).entries()) {
    if (index >= KEPT_DISKS || usedAt === 0) await Deno.remove(path);
  }
}

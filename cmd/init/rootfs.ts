/** The root filesystem: signature and dm-verity device, mounts, and the switch to the new root. */
import { attachLoop } from "$ffi/block_device.ts";
import { bindMount, mount, type MountRequest, moveMount, moveRoot, MS } from "$ffi/mount.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { type Manifest, ManifestError, verifyManifest } from "$lib/image/mod.ts";
import { mountVerified, openPart } from "./verity.ts";

const DEVICE_NAME = "rootfs";
/** How long to wait for the disk named by `talos.root`, in milliseconds. */
const DISK_WAIT_MS = 10_000;

/**
 * Mounts the signed root filesystem at `target`. The source is `/rootfs.sqsh` or the block device
 * named by the kernel argument `talos.root`. dm-verity checks both against the root hash in the
 * manifest.
 *
 * @throws {ManifestError} if the manifest or its signature is invalid
 * @throws {Error} if a part of the image cannot be opened
 */
export async function openImage(
  { cmdline, target }: { cmdline: KernelCmdline; target: string },
): Promise<Manifest> {
  const manifest = await readManifest();
  const root = cmdline.last("talos.root") || "/rootfs.sqsh";
  using source = root.startsWith("/dev/")
    ? await waitForDisk(root)
    : await attachImage(root, manifest);
  // The files of extensions are read late or rarely, and a changed byte would then cause a panic
  // when the release has already been confirmed.
  const checksAll = manifest.extensions !== undefined;
  const image = { ...manifest.verity, device: source.path };
  await mountVerified(image, { name: DEVICE_NAME, title: "root filesystem", target, checksAll });
  return manifest;
}

async function readManifest(): Promise<Manifest> {
  const [bytes, signature, key] = await Promise.all([
    Deno.readFile("/image/manifest.json"),
    Deno.readFile("/image/manifest.json.sig"),
    Deno.readTextFile("/image/signing.pub"),
  ]);
  return await verifyManifest(bytes, signature, key);
}

/** Attaches the image file to a loop device after checking its size. */
async function attachImage(
  path: string,
  manifest: Manifest,
): Promise<{ path: string } & Disposable> {
  const expected = manifest.parts.find((candidate) => candidate.name === "rootfs.sqsh")?.sizeBytes;
  const { size } = await Deno.stat(path);
  if (size !== expected) {
    throw new ManifestError(
      `Cannot open rootfs.sqsh: it is ${size} bytes, expected ${expected}; download the image ` +
        "again",
    );
  }
  return openPart("loop device", () => attachLoop(path, { readOnly: true, autoclear: true }));
}

async function waitForDisk(path: string): Promise<{ path: string } & Disposable> {
  const isPresent = () => Deno.stat(path).then(({ isBlockDevice }) => !!isBlockDevice, () => false);
  if (await pollUntil(isPresent, { pauseMs: 50, limitMs: DISK_WAIT_MS })) {
    return { path, [Symbol.dispose]: () => {} };
  }
  throw new Error(`Cannot find ${path}: the disk did not appear within ${DISK_WAIT_MS / 1000} s`);
}

const { NOSUID, NODEV, NOEXEC } = MS;

const PSEUDO: readonly MountRequest[] = [
  { source: "proc", target: "/proc", type: "proc", flags: NOSUID | NODEV | NOEXEC },
  { source: "sysfs", target: "/sys", type: "sysfs", flags: NOSUID | NODEV | NOEXEC },
  { source: "devtmpfs", target: "/dev", type: "devtmpfs", flags: NOSUID, data: "mode=0755" },
];

/** Writable directories. Their contents are lost on reboot. */
const TMPFS: readonly MountRequest[] = [
  { source: "tmpfs", target: "/run", type: "tmpfs", flags: NOSUID | NODEV, data: "mode=0755" },
  {
    source: "tmpfs",
    target: "/tmp",
    type: "tmpfs",
    flags: NOSUID | NODEV,
    data: "mode=1777,size=64M",
  },
  { source: "tmpfs", target: "/system", type: "tmpfs", flags: NOSUID | NODEV, data: "mode=0711" },
  { source: "tmpfs", target: "/var", type: "tmpfs", flags: NOSUID | NODEV, data: "mode=0755" },
];

/** Where the manifest of the running image stays readable after the initramfs is gone. */
const IMAGE_DIRECTORY = "/run/image";

export function mountPseudo(): void {
  for (const request of PSEUDO) {
    Deno.mkdirSync(request.target, { recursive: true });
    // If the kernel has mounted devtmpfs already, this mounts the same instance again.
    mount(request);
  }
}

/**
 * Makes `newRoot` the root directory: mounts tmpfs directories, moves the pseudo filesystems and
 * deletes the files of the initramfs to free their memory.
 *
 * @param runtime the path of the program that PID 1 executes next, the same in both roots
 */
export function switchRoot(newRoot: string, runtime: string): void {
  for (const request of TMPFS) mount({ ...request, target: newRoot + request.target });
  keepManifest(newRoot);
  keepRuntime(newRoot, runtime);
  for (const target of ["/proc", "/sys", "/dev"]) moveMount(target, newRoot + target);
  const initramfs = Deno.statSync("/").dev;
  unlinkAll("/", initramfs, runtime);
  moveRoot(newRoot);
}

function keepManifest(newRoot: string): void {
  const target = newRoot + IMAGE_DIRECTORY;
  Deno.mkdirSync(target, { mode: 0o755 });
  for (const name of ["manifest.json", "manifest.json.sig", "signing.pub"]) {
    Deno.copyFileSync(`/image/${name}`, `${target}/${name}`);
  }
}

/**
 * Mounts the runtime of the initramfs over the equal file of the image, which would have to be
 * decompressed again. dm-verity does not check this copy. But nobody can change it, not even
 * through a writable mount: open(2) fails with ETXTBSY as long as PID 1 executes the file.
 */
function keepRuntime(newRoot: string, runtime: string): void {
  bindMount(runtime, newRoot + runtime, { flags: MS.RDONLY | NOSUID | NODEV });
}

/**
 * Deletes the files on device `dev` below `directory`, without entering other mounts. The file
 * `kept` stays, because /proc/self/exe would otherwise end with " (deleted)".
 */
function unlinkAll(directory: string, dev: number, kept: string): void {
  for (const entry of Deno.readDirSync(directory)) {
    const path = directory === "/" ? `/${entry.name}` : `${directory}/${entry.name}`;
    const info = Deno.lstatSync(path);
    if (info.dev !== dev || path === kept) continue;
    if (info.isDirectory) unlinkAll(path, dev, kept);
    else Deno.removeSync(path);
  }
}

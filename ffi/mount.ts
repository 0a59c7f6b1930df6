/**
 * Mounting and unmounting filesystems, changing the root directory, free space, trimming, and
 * growing XFS.
 *
 * @module
 */
import { Fd } from "./fd.ts";
import { check, cString, keepAlive, libc } from "./libc.ts";

const c = libc({
  // int mount(const char *source, const char *target, const char *filesystemtype,
  //           unsigned long mountflags, const void *data)
  mount: { parameters: ["buffer", "buffer", "buffer", "u64", "buffer"], result: "i32" },
  mountOnThread: {
    name: "mount",
    parameters: ["buffer", "buffer", "buffer", "u64", "buffer"],
    result: "i32",
    nonblocking: true,
  },
  // int umount2(const char *target, int flags)
  umount2: { parameters: ["buffer", "i32"], result: "i32" },
  umountOnThread: {
    name: "umount2",
    parameters: ["buffer", "i32"],
    result: "i32",
    nonblocking: true,
  },
  // int chdir(const char *path)
  chdir: { parameters: ["buffer"], result: "i32" },
  // int chroot(const char *path)
  chroot: { parameters: ["buffer"], result: "i32" },
  // int statfs(const char *path, struct statfs *buf)
  statfs: { parameters: ["buffer", "buffer"], result: "i32" },
});

/** Mount flags of mount(2). */
export const MS = {
  RDONLY: 1,
  NOSUID: 2,
  NODEV: 4,
  NOEXEC: 8,
  REMOUNT: 32,
  NOSYMFOLLOW: 256,
  NOATIME: 1024,
  BIND: 4096,
  MOVE: 8192,
  REC: 16384,
  SILENT: 32768,
  UNBINDABLE: 1 << 17,
  PRIVATE: 1 << 18,
  SLAVE: 1 << 19,
  SHARED: 1 << 20,
  RELATIME: 1 << 21,
} as const;

/** Flags of umount2(2). */
export const UMOUNT = { FORCE: 1, DETACH: 2, EXPIRE: 4, NOFOLLOW: 8 } as const;

/** Arguments of mount(2). `flags` is a combination of MS, `data` the options of the filesystem. */
export interface MountRequest {
  source: string;
  target: string;
  type: string;
  flags?: number;
  data?: string;
}

/** How mounts and unmounts propagate to other mount namespaces. */
export type Propagation = "private" | "shared" | "slave" | "unbindable";

/** Mounts a filesystem. @throws {SyscallError} ENODEV for an unknown type, EBUSY, EIO, ENOENT … */
export function mount({ source, target, type, flags = 0, data = "" }: MountRequest): void {
  const result = c.symbols.mount(
    cString(source),
    cString(target),
    cString(type),
    BigInt(flags),
    cString(data),
  );
  check("mount", result, target);
}

/**
 * Like mount(), but waits on another thread. After a power failure, the kernel first replays
 * the journal of the filesystem, which can take minutes on a slow disk.
 *
 * @throws {SyscallError} as mount()
 */
export async function mountAsync(
  { source, target, type, flags = 0, data = "" }: MountRequest,
): Promise<void> {
  const from = cString(source);
  const to = cString(target);
  const kind = cString(type);
  const options = cString(data);
  const result = await c.symbols.mountOnThread(from, to, kind, BigInt(flags), options);
  keepAlive(from, to, kind, options);
  check("mount", result, target);
}

/**
 * Unmounts `target`. `flags` is a combination of UMOUNT. @throws {SyscallError} EBUSY, EINVAL if
 * not mounted.
 */
export function unmount(target: string, flags = 0): void {
  check("umount2", c.symbols.umount2(cString(target), flags), target);
}

/**
 * Like unmount(), but waits on another thread, because it blocks indefinitely when data is left to
 * write and the disk or the server does not answer. @throws {SyscallError} as unmount()
 */
export async function unmountAsync(target: string, flags = 0): Promise<void> {
  const path = cString(target);
  const result = await c.symbols.umountOnThread(path, flags);
  keepAlive(path);
  check("umount2", result, target);
}

/**
 * Mounts a filesystem, runs `work`, unmounts it and returns the result. If `work` fails, its error
 * is thrown even when unmounting fails too. Waits for the disk on another thread.
 */
export async function whileMounted<T>(request: MountRequest, work: () => Promise<T>): Promise<T> {
  await mountAsync(request);
  let result: T;
  try {
    result = await work();
  } catch (error) {
    await unmountAsync(request.target, UMOUNT.DETACH).catch(() => {});
    throw error;
  }
  await unmountAsync(request.target);
  return result;
}

/** Makes `source` also visible at `target`. With `recursive`, this includes mounts below it. */
export function bindMount(
  source: string,
  target: string,
  { recursive = false, flags = 0 }: { recursive?: boolean; flags?: number } = {},
): void {
  mount({ source, target, type: "", flags: MS.BIND | (recursive ? MS.REC : 0) });
  // A bind mount ignores other flags. They must be set by remounting.
  if (flags !== 0) remount(target, MS.BIND | flags);
}

/** Changes flags and data of the mount at `target`. */
export function remount(target: string, flags: number, data = ""): void {
  mount({ source: "", target, type: "", flags: MS.REMOUNT | flags, data });
}

/**
 * Sets the propagation of the mount at `target`. With `recursive`, this includes mounts below it.
 */
export function setPropagation(
  target: string,
  propagation: Propagation,
  { recursive = false }: { recursive?: boolean } = {},
): void {
  const kinds = {
    private: MS.PRIVATE,
    shared: MS.SHARED,
    slave: MS.SLAVE,
    unbindable: MS.UNBINDABLE,
  };
  const flags = kinds[propagation] | (recursive ? MS.REC : 0);
  mount({ source: "none", target, type: "", flags });
}

/** Moves the mount at `source`, including mounts below it, to `target`. */
export function moveMount(source: string, target: string): void {
  mount({ source, target, type: "", flags: MS.MOVE });
}

/**
 * Makes the mount at `newRoot` the root directory of this process. The old root becomes
 * inaccessible, so move /proc, /sys and /dev first.
 */
export function moveRoot(newRoot: string): void {
  changeDirectory(newRoot);
  mount({ source: ".", target: "/", type: "", flags: MS.MOVE });
  check("chroot", c.symbols.chroot(cString(".")), newRoot);
  changeDirectory("/");
}

/** Changes the working directory of the process. */
function changeDirectory(path: string): void {
  check("chdir", c.symbols.chdir(cString(path)), path);
}

/** Byte offsets in struct statfs on 64-bit Linux. */
export const STATFS = {
  size: 120,
  type: 0,
  blocks: 16,
  freeBlocks: 24,
  availableBlocks: 32,
  files: 40,
  freeFiles: 48,
  fragmentSize: 72,
  flags: 80,
} as const;

export interface FilesystemSpace {
  /** The filesystem's magic number. */
  type: number;
  sizeBytes: number;
  freeBytes: number;
  availableBytes: number;
  files: number;
  freeFiles: number;
  readOnly: boolean;
}

/** Returns size and free space of the filesystem at `path`. @throws {SyscallError} ENOENT. */
export function filesystemSpace(path: string): FilesystemSpace {
  const view = new DataView(new ArrayBuffer(STATFS.size));
  check("statfs", c.symbols.statfs(cString(path), view), path);
  const number = (offset: number) => Number(view.getBigUint64(offset, true));
  const unit = number(STATFS.fragmentSize);
  return {
    type: number(STATFS.type),
    sizeBytes: number(STATFS.blocks) * unit,
    freeBytes: number(STATFS.freeBlocks) * unit,
    availableBytes: number(STATFS.availableBlocks) * unit,
    files: number(STATFS.files),
    freeFiles: number(STATFS.freeFiles),
    readOnly: (number(STATFS.flags) & 1) !== 0,
  };
}

/** The request of linux/fs.h. Its struct has the start, the length and the smallest extent. */
const FITRIM = 0xc0185879;

/**
 * Discards the unused blocks in a range of the filesystem at `target`, and returns their size.
 *
 * @throws {SyscallError} EOPNOTSUPP if the device cannot discard blocks
 */
export async function trimRange(
  target: string,
  startBytes: number,
  lengthBytes: number,
): Promise<number> {
  using fd = Fd.open(target);
  const range = BigUint64Array.of(BigInt(startBytes), BigInt(lengthBytes), 0n);
  await fd.ioctlAsync("FITRIM", FITRIM, range);
  return Number(range[1]);
}

/** Requests of the kernel's xfs_fs.h, and byte offsets in their structs. */
const XFS = {
  GEOMETRY: 0x80705864,
  geometrySize: 112,
  blockSize: 0,
  maxInodePercent: 28,
  blocks: 32,
  GROW: 0x4010586e,
  growSize: 16,
  newBlocks: 0,
  newMaxInodePercent: 8,
} as const;

/**
 * Grows the XFS mounted at `target` to `deviceBytes`. Returns whether its size changed.
 *
 * @throws {SyscallError} ENOTTY for another filesystem
 */
export function growXfs(target: string, deviceBytes: number): boolean {
  using fd = Fd.open(target);
  const geometry = new Uint8Array(XFS.geometrySize);
  fd.ioctl("XFS_IOC_FSGEOMETRY", XFS.GEOMETRY, geometry);
  const view = new DataView(geometry.buffer);
  const blocks = BigInt(Math.floor(deviceBytes / view.getUint32(XFS.blockSize, true)));
  const before = view.getBigUint64(XFS.blocks, true);
  if (blocks <= before) return false;
  const request = new Uint8Array(XFS.growSize);
  const fields = new DataView(request.buffer);
  fields.setBigUint64(XFS.newBlocks, blocks, true);
  fields.setUint32(XFS.newMaxInodePercent, view.getUint32(XFS.maxInodePercent, true), true);
  fd.ioctl("XFS_IOC_FSGROWFSDATA", XFS.GROW, request);
  // The kernel ignores space that is too small for an allocation group.
  fd.ioctl("XFS_IOC_FSGEOMETRY", XFS.GEOMETRY, geometry);
  return view.getBigUint64(XFS.blocks, true) > before;
}

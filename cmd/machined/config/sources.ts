/**
 * Reads the machine configuration from the URL or volume in the kernel arguments.
 */
import { basename, dirname } from "node:path/posix";
import { MS } from "$ffi/mount.ts";
import { type Clock, retry } from "$lib/clock/mod.ts";
import { MAX_CONFIG_BYTES } from "$lib/config/mod.ts";
import { VOLUME_HEAD_BYTES, type VolumeLabel, volumeLabel } from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { reasonOf } from "$lib/http/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { readSome } from "../process/files.ts";
import type { KernelModules } from "../init/modules.ts";

/** Time limit for all attempts. */
const FETCH_LIMIT_MS = 70_000;
/** Time limit for one attempt. */
const ATTEMPT_LIMIT_MS = 10_000;
/** First pause between attempts. It doubles up to 5 s. */
const FIRST_WAIT_MS = 250;
const LONGEST_WAIT_MS = 5_000;

export interface FetchDeps {
  readonly fetch: typeof fetch;
  readonly clock: Clock;
  readonly log: (line: string) => void;
  /** SMBIOS UUID of the machine, for `?uuid=`. */
  readonly uuid: () => string | undefined;
  /** Called after each attempt that has failed and will be repeated. */
  readonly onRetry?: () => void;
}

/** A permanent error, which retries cannot fix. */
class RefusedError extends Error {}

/**
 * Fetches the configuration at `url`. Retries for up to 70 s, and decompresses gzip.
 *
 * @throws {Error} with the URL and the last error
 */
export async function fetchConfig(
  url: string,
  deps: FetchDeps,
  signal: AbortSignal,
): Promise<Uint8Array<ArrayBuffer>> {
  const target = withUuid(url, deps.uuid);
  if (URL.parse(target)?.searchParams.get("uuid") === "") {
    deps.log(
      "leaving uuid in talos.config empty: the machine's UUID is missing or is a placeholder",
    );
  }
  const logFault = logChanges(deps.log);
  signal.throwIfAborted();
  return await retry(() => fetchOnce(target, deps.fetch, signal), {
    isRetriable: (error) => !(error instanceof RefusedError),
    onRetry(error) {
      logFault(`configuration not fetched yet, trying again: ${reasonOf(error)}`);
      deps.onRetry?.();
    },
    pauseMs: (failures) => Math.min(FIRST_WAIT_MS * 2 ** (failures - 1), LONGEST_WAIT_MS),
    // The last pause ends within the limit.
    limitMs: FETCH_LIMIT_MS - LONGEST_WAIT_MS,
    signal,
    clock: deps.clock,
  }).catch((cause) => {
    signal.throwIfAborted();
    throw new Error(`Cannot fetch the configuration from "${target}": ${reasonOf(cause)}`, {
      cause,
    });
  });
}

/** Sets an empty `uuid` parameter of `url` to the UUID of the machine. */
export function withUuid(url: string, uuid: () => string | undefined): string {
  const parsed = URL.parse(url);
  if (!parsed || parsed.searchParams.get("uuid") !== "") return url;
  parsed.searchParams.set("uuid", uuid() ?? "");
  return parsed.href;
}

async function fetchOnce(
  url: string,
  get: typeof fetch,
  signal: AbortSignal,
): Promise<Uint8Array<ArrayBuffer>> {
  const response = await get(url, {
    signal: AbortSignal.any([signal, AbortSignal.timeout(ATTEMPT_LIMIT_MS)]),
  });
  if (!response.ok) {
    await response.body?.cancel();
    throw new Error(`the server returned HTTP ${response.status}`);
  }
  return await readConfigBytes(response.body);
}

/** Reads `stream` and decompresses gzip. @throws {Error} if the content is too large */
async function readConfigBytes(
  stream: ReadableStream<Uint8Array> | null,
): Promise<Uint8Array<ArrayBuffer>> {
  const bytes = await readBounded(stream);
  return bytes[0] === 0x1f && bytes[1] === 0x8b
    ? await readBounded(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip")))
    : bytes;
}

/** @throws {Error} if the content is larger than a configuration may be */
export async function readBounded(
  stream: ReadableStream<Uint8Array> | null,
): Promise<Uint8Array<ArrayBuffer>> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of stream ?? []) {
    size += chunk.length;
    if (size > MAX_CONFIG_BYTES) {
      throw new RefusedError(`the data is larger than ${MAX_CONFIG_BYTES >> 20} MiB`);
    }
    chunks.push(chunk);
  }
  const bytes = new Uint8Array(size);
  let at = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, at);
    at += chunk.length;
  }
  return bytes;
}

/** Label of the volume. On FAT it is in upper case. */
const LABEL = "metal-iso";
/** Name of the configuration file on the volume. */
const FILE = "config.yaml";
/** Kernel modules for optical drives and the supported filesystems. */
export const VOLUME_MODULES = [
  "sr_mod",
  "isofs",
  "vfat",
  "nls_cp437",
  "nls_iso8859_1",
  "nls_ascii",
];
/** How long, and how often, to look for the volume. */
const SEARCH_LIMIT_MS = 60_000;
const SEARCH_STEP_MS = 1_000;

/** A disk, drive or partition. */
export interface VolumeDevice {
  /** Its path, e.g. /dev/sr0. */
  readonly path: string;
  /** Name of its disk, or its own name. */
  readonly disk: string;
}

/**
 * Returns whether a device is a CD. A read-only disk is not as trustworthy, because the volume of a
 * pod can be attached that way.
 */
export function isCd({ disk }: VolumeDevice): boolean {
  return disk.startsWith("sr");
}

export interface Volumes {
  /** Lists the block devices that can contain the volume. */
  list(): Promise<VolumeDevice[]>;
  /** Reads the first bytes of a device. */
  head(device: string, bytes: number): Promise<Uint8Array>;
  /** Opens a file of the filesystem on a device. */
  open(device: string, type: string, file: string): Promise<ReadableStream<Uint8Array>>;
}

export interface ConfigVolumeDeps {
  readonly modules: Pick<KernelModules, "load" | "loadDrivers">;
  readonly volumes: Volumes;
  /** Whether an earlier boot may have run pods, which can put any label on their volumes. */
  readonly hasRun?: boolean;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/**
 * Reads the configuration from the volume with the label `metal-iso`. Waits for the volume to
 * appear.
 *
 * @throws {Error} if the volume or its configuration file is missing
 */
export async function readConfigVolume(
  deps: ConfigVolumeDeps,
  signal: AbortSignal,
): Promise<Uint8Array> {
  const { modules, volumes, clock, log } = deps;
  await modules.load(VOLUME_MODULES, signal);
  const deadline = clock.monotonic() + SEARCH_LIMIT_MS;
  for (;;) {
    // The kernel may have found more devices since the last attempt.
    await modules.loadDrivers(signal);
    const found = await findVolume(volumes, LABEL);
    if (found && deps.hasRun && !isCd(found)) {
      throw new Error(
        `Cannot use the configuration on ${found.path}: a pod could have written to that volume; ` +
          "put the configuration on a CD",
      );
    }
    if (found) {
      log(`found the configuration on ${found.path} (${found.type})`);
      return await readFrom(found, volumes);
    }
    if (clock.monotonic() + SEARCH_STEP_MS > deadline) {
      throw new Error(
        `Cannot read the configuration: no ISO 9660 or FAT volume with the label "${LABEL}" ` +
          `appeared within ${SEARCH_LIMIT_MS / 1000} s`,
      );
    }
    await clock.sleep(SEARCH_STEP_MS, signal);
    signal.throwIfAborted();
  }
}

interface Found extends VolumeLabel, VolumeDevice {}

/**
 * Returns the volume with the label. A pod of an earlier boot could have written the label to a
 * disk. Therefore CDs are preferred, and several volumes with the label are an error.
 */
export async function findVolume(volumes: Volumes, label: string): Promise<Found | undefined> {
  const found: Found[] = [];
  for (const device of await volumes.list()) {
    // Skip drives without a medium, and removed devices.
    const head = await volumes.head(device.path, VOLUME_HEAD_BYTES).catch(() => new Uint8Array());
    const volume = volumeLabel(head);
    // With a hybrid ISO image, both the disk and a partition have the label.
    const isSeen = found.some(({ disk }) => disk === device.disk);
    if (volume?.label.toLowerCase() === label && !isSeen) found.push({ ...volume, ...device });
  }
  const [volume, ...others] = found.some(isCd) ? found.filter(isCd) : found;
  if (others.length === 0) return volume;
  const paths = [volume!, ...others].map(({ path }) => path).join(" and ");
  throw new Error(
    `Cannot read the configuration: ${paths} have the same label "${label}"; detach all but one`,
  );
}

async function readFrom({ path, type }: Found, volumes: Volumes): Promise<Uint8Array> {
  try {
    return await readConfigBytes(await volumes.open(path, type, FILE));
  } catch (cause) {
    throw new Error(`Cannot read "${FILE}" on ${path}: ${messageOf(cause)}`, { cause });
  }
}

/** System calls for mounts. Implemented by `$ffi/mount.ts`. */
export interface VolumeMounter {
  /** May return a promise, which resolves when the volume is mounted. */
  mount(request: { source: string; target: string; type: string; flags?: number }): unknown;
  unmount(target: string): void | Promise<void>;
}

const FLAGS = MS.RDONLY | MS.NOSUID | MS.NODEV | MS.NOEXEC | MS.NOSYMFOLLOW;
/** Temporary mount point of the volume. */
const MOUNT_POINT = "/run/metal-iso";
/** Virtual devices, which are not searched. */
const NO_VOLUME = /^(ram|zram|loop|dm-|md|nbd)/;

/**
 * The volumes of this machine. `partitions` is the file in which the kernel lists block devices.
 */
export function hostVolumes(
  { mount, unmount }: VolumeMounter,
  partitions = "/proc/partitions",
): Volumes {
  return {
    async list() {
      const rows = (await Deno.readTextFile(partitions)).split("\n").slice(2);
      const names = rows.map((row) => row.trim().split(/\s+/)[3] ?? "")
        .filter((name) => name !== "" && !NO_VOLUME.test(name));
      // A device can be removed meanwhile, such as the virtual CD of a BMC that reconnects.
      const devices = names.map((name) => volumeDevice(name).catch(() => undefined));
      return (await Promise.all(devices)).filter((device) => device !== undefined);
    },
    head: (device, bytes) => readSome(device, bytes),
    async open(device, type, file) {
      await Deno.mkdir(MOUNT_POINT, { recursive: true });
      await mount({ source: device, target: MOUNT_POINT, type, flags: FLAGS });
      try {
        // One byte more than the limit, to detect a file that is too large.
        return new Blob([await readSome(`${MOUNT_POINT}/${file}`, MAX_CONFIG_BYTES + 1)]).stream();
      } finally {
        await unmount(MOUNT_POINT);
      }
    },
  };
}

async function volumeDevice(name: string): Promise<VolumeDevice> {
  const directory = await Deno.realPath(`/sys/class/block/${name}`);
  const isPartition = await exists(`${directory}/partition`);
  return {
    path: `/dev/${name}`,
    disk: basename(isPartition ? dirname(directory) : directory),
  };
}

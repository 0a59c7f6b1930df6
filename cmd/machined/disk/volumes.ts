/** Creates, opens and mounts the configured volumes. Closing one never erases its data. */
import { isDeepStrictEqual } from "node:util";
import { isBusy } from "$ffi/block_device.ts";
import { MS } from "$ffi/mount.ts";
import { SerialQueue } from "$lib/clock/mod.ts";
import { formatPath, type VolumeConfig } from "$lib/config/mod.ts";
import { type BlockDevice, clearEnds, markWiping, openBlockFile } from "$lib/disk/mod.ts";
import { ignoreAbsent } from "$lib/files/mod.ts";
import { readHeader, unsupportedEncryption } from "$lib/luks/mod.ts";
import { type Problem, ProblemError, problemIn } from "$lib/problems/mod.ts";
import type { VolumeStatusSpec } from "$lib/resources/mod.ts";
import { copyDevice, messageOf } from "$lib/text/mod.ts";
import type { StateFile } from "../config/state_volume.ts";
import type { Mounter } from "../init/rootfs.ts";
import { blockDevice, openDisk } from "./block_devices.ts";
import { prettySize } from "./disk_specs.ts";
import {
  changeKeys,
  closeEncrypted,
  type EncryptionDeps,
  mapperPath,
  openEncrypted,
} from "./encryption.ts";
import { type DiscoveredVolume, existingMountFlags, selectExisting } from "./existing_volumes.ts";
import {
  type Filesystem,
  filesystemLabel,
  filesystemOn,
  growFilesystem,
  makeFilesystem,
  type Run,
} from "./filesystems.ts";
import { unmountAll, type Unmounter } from "./unmount.ts";
import { makeDirectory, protectMountPoint } from "./user_disks.ts";
import {
  isSelected,
  noDisk,
  placeVolume,
  usePlace,
  type VolumeDisk,
  withSize,
} from "./volume_disks.ts";

export interface VolumesDeps {
  readonly log: (line: string) => void;
  readonly mounter: Mounter & Unmounter;
  readonly disks: () => Promise<readonly VolumeDisk[]>;
  readonly discover: () => Promise<readonly DiscoveredVolume[]>;
  readonly run: (...args: [...Parameters<Run>, signal: AbortSignal]) => Promise<unknown>;
  readonly encryption: Omit<EncryptionDeps, "format">;
  /** Remembers the partition or the filesystem of each volume. */
  readonly record: StateFile;
  /** Replaces the function that closes an encrypted volume, for tests. */
  readonly closeEncrypted?: typeof closeEncrypted;
}

/** A volume to provide. With a `fault`, its configuration is incomplete and must not be used. */
export interface WantedVolume extends VolumeConfig {
  readonly fault?: string;
}

/** A volume that is in use. */
interface OpenVolume {
  readonly config: WantedVolume;
  /** Its partition or disk. */
  readonly device: BlockDevice;
  /** The device with its data, which is that of dm-crypt if it is encrypted. */
  readonly plain: BlockDevice;
  /** Whether it is mounted, or for a raw volume, available. */
  readonly isReady: boolean;
}

/** What all volumes of one call of `apply` share. */
interface Pass {
  readonly deps: VolumesDeps;
  readonly signal: AbortSignal;
  readonly run: Run;
  /** By the ID of a volume: the GUID of its partition, or the record of an existing filesystem. */
  readonly known: Map<string, string>;
  /** The cached list of disks. It is cleared when a disk is changed. */
  disks?: readonly VolumeDisk[] | undefined;
}

function typeOf({ filesystem }: VolumeConfig): Filesystem {
  return filesystem?.type === "ext4" ? "ext4" : "xfs";
}

/** Returns whether an open volume can get another configuration without being closed. */
function staysOpen(before: VolumeConfig, after: VolumeConfig | undefined): boolean {
  const partsOf = (volume: VolumeConfig) => [
    ...[volume.volumeType || "partition", typeOf(volume)],
    ...[!volume.filesystem?.projectQuotaSupport, !volume.encryption],
    volume.discovery,
    existingMountFlags(volume),
  ];
  return after !== undefined && isDeepStrictEqual(partsOf(before), partsOf(after));
}

/**
 * Returns the order in which a volume is created. Whole disks are first. A volume without a size
 * limit takes all free space, so it is later. Existing volumes choose among what is left.
 */
function rankOf({ isExisting, volumeType, provisioning }: VolumeConfig): number {
  if (isExisting) return 4;
  if (volumeType === "disk") return 0;
  return !provisioning?.maxSize ? 3 : /[-%]/.test(provisioning.maxSize) ? 2 : 1;
}

/** The user volumes, raw volumes and existing volumes of a node. */
export class Volumes {
  readonly #open = new Map<string, OpenVolume>();
  /** The mount points that are read-only while their volumes are missing. */
  readonly #protected = new Set<string>();
  readonly #stopped = new AbortController();
  #statuses: Record<string, VolumeStatusSpec> = {};
  readonly #queue = new SerialQueue();

  constructor(readonly deps: () => VolumesDeps) {}

  /** The configured volumes by their IDs. */
  get statuses(): Readonly<Record<string, VolumeStatusSpec>> {
    return this.#statuses;
  }

  /** Provides these volumes, and closes all others. Calls run one after the other. */
  apply(wanted: readonly WantedVolume[], signal: AbortSignal): Promise<Problem[]> {
    const either = AbortSignal.any([signal, this.#stopped.signal]);
    return this.#queue.run(() => either.aborted ? [] : this.#apply(wanted, either));
  }

  /** Closes all volumes for the rest of this boot. */
  async stop(): Promise<void> {
    this.#stopped.abort();
    await this.#queue.idle();
    await this.#closeOthers([]);
  }

  async #apply(wanted: readonly WantedVolume[], signal: AbortSignal): Promise<Problem[]> {
    const deps = this.deps();
    const problems = await this.#closeOthers(wanted);
    const known = await readRecord(deps.record);
    const pass: Pass = { deps, signal, known, run: (path, args) => deps.run(path, args, signal) };
    if ([...known.keys()].some((id) => !wanted.some((one) => one.id === id))) {
      for (const id of known.keys()) if (!wanted.some((one) => one.id === id)) known.delete(id);
      await writeRecord(pass);
    }
    const statuses: Record<string, VolumeStatusSpec> = {};
    for (const volume of wanted.toSorted((a, b) => rankOf(a) - rankOf(b))) {
      const { id, mountPoint } = volume;
      const problem = await this.#provide(volume, pass).catch((error): Problem =>
        problemIn(error) ??
          { code: "volume.failed", subject: id, detail: `${id}: ${messageOf(error)}` }
      );
      if (signal.aborted) return [];
      const open = this.#open.get(id);
      statuses[id] = statusOf(open?.plain, problem);
      if (!problem) continue;
      problems.push(problem);
      if (problem.detail !== this.#statuses[id]?.errorMessage) deps.log(problem.detail);
      if (!mountPoint || open?.isReady || this.#protected.has(mountPoint)) continue;
      // The volume is later mounted on top of this, which also reaches the kubelet's extraMounts.
      await protectMountPoint(mountPoint, deps);
      this.#protected.add(mountPoint);
    }
    this.#statuses = statuses;
    return problems;
  }

  async #closeOthers(wanted: readonly WantedVolume[]): Promise<Problem[]> {
    const problems: Problem[] = [];
    const unmount = (path: string) =>
      unmountAll(this.deps(), (target) => `${target}/`.startsWith(`${path}/`));
    for (const path of this.#protected) {
      if (wanted.some((one) => one.mountPoint === path && one.volumeType !== "directory")) continue;
      await unmount(path);
      this.#protected.delete(path);
    }
    for (const [id, open] of this.#open) {
      const { mountPoint, encryption } = open.config;
      if (staysOpen(open.config, wanted.find((one) => one.id === id))) continue;
      if (mountPoint && open.isReady) await unmount(mountPoint);
      this.#protected.delete(mountPoint ?? "");
      this.#open.set(id, { ...open, isReady: false });
      const close = this.deps().closeEncrypted ?? closeEncrypted;
      if (encryption && !close(id, () => {})) {
        problems.push({ code: "volume.inUse", subject: id, detail: `${id} is still unlocked` });
        continue;
      }
      if (encryption) await Deno.remove(mapperPath(id)).catch(ignoreAbsent);
      this.#open.delete(id);
      this.deps().log(`${id} is closed; its data remains on /dev/${open.device.name}`);
    }
    return problems;
  }

  async #provide(volume: WantedVolume, pass: Pass): Promise<undefined> {
    const { id, mountPoint: target, encryption, provisioning } = volume;
    const before = this.#open.get(id);
    if (volume.fault !== undefined) throw new Error(volume.fault);
    if (before && !staysOpen(before.config, volume)) {
      throw new Error("the volume is still in use by a pod");
    }
    if (volume.isExisting) return void await this.#mountExisting(volume, pass);
    if (volume.volumeType === "directory") return void await makeDirectory(target!);
    if (before?.isReady && isDeepStrictEqual(before.config, volume)) return;
    const { device, mayFormat } = volume.volumeType === "disk"
      ? await this.#wholeDisk(volume, pass)
      : await partitionOf(volume, pass);
    let plain = before && encryption ? before.plain : device;
    if (!before) plain = await prepare(volume, device, mayFormat, pass);
    else if (encryption && !isDeepStrictEqual(before.config.encryption, encryption)) {
      const change = {
        label: id,
        current: [before.config.encryption!, encryption],
        next: encryption,
      };
      await changeKeys(device, change, pass.deps.encryption);
    }
    const open = { config: volume, device, plain, isReady: before?.isReady ?? false };
    this.#open.set(id, open);
    if (target && !open.isReady) await mount(volume, plain, target, pass);
    this.#open.set(id, { ...open, isReady: true });
    if (!target || !provisioning?.grow) return;
    await growFilesystem(typeOf(volume), plain, { target, run: pass.run })
      .catch((error) => pass.deps.log(`Cannot extend ${target}: ${messageOf(error)}`));
  }

  async #mountExisting(volume: VolumeConfig, pass: Pass): Promise<void> {
    const { deps, signal, known } = pass;
    const { id, mountPoint: target } = volume;
    if (!target || this.#open.has(id)) return;
    const taken = [...this.#open.values()].map(({ device }) => device.name);
    const unused = (await deps.discover()).filter(({ device }) => !taken.includes(device.name));
    const { device, type, record } = selectExisting(volume, unused, known.get(id));
    const source = `/dev/${device.name}`;
    await makeDirectory(target);
    signal.throwIfAborted();
    await deps.mounter.mount({ type, source, target, flags: existingMountFlags(volume) });
    this.#open.set(id, { config: volume, device, plain: device, isReady: true });
    deps.log(`${target} is on ${source}`);
    if (known.get(id) === record) return;
    known.set(id, record);
    await writeRecord(pass);
  }

  /**
   * Finds the disk of a volume that takes a whole disk. Such a disk has no partition name, so the
   * selector must match no other disk.
   */
  async #wholeDisk({ id, provisioning = {} }: VolumeConfig, pass: Pass): Promise<Found> {
    const own = this.#open.get(id)?.device;
    if (own) return { device: own, mayFormat: false };
    const disks = (await pass.deps.disks()).filter((one) => isSelected(provisioning, one));
    pass.disks = undefined;
    const [disk, ...others] = disks;
    if (!disk) throw noDisk(id, []);
    const paths = disks.map(({ spec }) => spec.dev_path).join(" and ");
    if (others.length > 0) {
      throw noDisk(id, [`the selector must match exactly one disk, but it matches ${paths}`]);
    }
    const isTaken = [...this.#open.values()].some(({ device }) => device.name === disk.spec.id);
    if (disk.isSystem || isTaken || !disk.table || disk.table.gpt.partitions.length > 0) {
      throw noDisk(id, [`${paths} ${disk.fault ?? "already contains other volumes"}`]);
    }
    const device = (await blockDevice(disk.spec.id))!;
    if (device.blank || disk.fault !== undefined) return { device, mayFormat: true };
    // The disk has an empty partition table, which `prepare()` only overwrites if it is marked.
    await using file = await openDisk(device.name);
    await markWiping(file);
    return { device: (await blockDevice(device.name))!, mayFormat: true };
  }
}

/** The device of a volume. `mayFormat` is false if its disk has other data. */
interface Found {
  readonly device: BlockDevice;
  readonly mayFormat: boolean;
}

async function partitionOf(volume: VolumeConfig, pass: Pass): Promise<Found> {
  const { id, provisioning = {}, mountPoint, encryption } = volume;
  const { deps, known } = pass;
  const found = placeVolume(id, provisioning, pass.disks ??= await deps.disks(), known.get(id));
  const { gpt, partition, disk } = found;
  pass.signal.throwIfAborted();
  const exists = gpt.partitions.includes(partition);
  if (!exists || provisioning.grow) pass.disks = undefined;
  let device = await usePlace(found, deps);
  // Another end would lose the marker of an interrupted format, or add old data to a blank volume.
  const needsFormat = (device.blank || device.unfinished) && (mountPoint || encryption);
  if (exists && provisioning.grow && !needsFormat) {
    device = await usePlace(withSize(found, provisioning), deps);
  }
  if (!known.has(id)) {
    known.set(id, partition.id);
    await writeRecord(pass);
  }
  return { device, mayFormat: disk.fault === undefined };
}

/** Formats a volume without data, and opens its encryption. Returns the device with its data. */
async function prepare(
  volume: VolumeConfig,
  device: BlockDevice,
  mayFormat: boolean,
  { deps, run, signal }: Pass,
): Promise<BlockDevice> {
  const { id, encryption, mountPoint } = volume;
  if (!encryption && !mountPoint) return device;
  const { blank, unfinished, luksLabel } = device;
  const path = `/dev/${device.name}`;
  const isInterrupted = unfinished?.work === "wipe" ||
    unfinished?.work === "format" && unfinished.label === filesystemLabel(id);
  const format = mayFormat && (blank || isInterrupted) && !isBusy(path);
  if (format) deps.log(`${path} contains no data: creating the volume ${id}`);
  if (format && isInterrupted) {
    await using file = await deps.encryption.openDevice(device);
    await clearEnds(file);
  }
  const make = async (on: BlockDevice) => {
    if (mountPoint) await makeFilesystem(typeOf(volume), on, { id, run });
  };
  if (!format && luksLabel !== undefined) await refuseUnsupportedEncryption(id, device);
  if (!format && !encryption !== (luksLabel === undefined)) {
    const state = encryption ? "is not encrypted" : "is encrypted, but the volume has no key";
    throw new Error(
      `${path} ${state}; restore the volume's previous configuration, or use another volume name`,
    );
  }
  if (!encryption) {
    if (format) await make(device);
    return device;
  }
  const field = formatPath([...volume.path, "encryption"]);
  const options = { label: id, format, encryption, field };
  const plain = await openEncrypted(device, options, { ...deps.encryption, format: make }, signal);
  await Deno.symlink(`../${plain.name}`, mapperPath(id))
    .catch((error) => deps.log(`Cannot create the device link for ${id}: ${messageOf(error)}`));
  return plain;
}

/** @throws {ProblemError} if no key could open the device, such as one that Talos encrypted */
async function refuseUnsupportedEncryption(id: string, device: BlockDevice): Promise<void> {
  await using file = await openBlockFile(`/dev/${device.name}`, { sizeBytes: device.sizeBytes });
  const reason = unsupportedEncryption(await readHeader(file));
  if (reason === undefined) return;
  const detail = `${id}: cannot decrypt ${file.name}: ${reason}`;
  throw new ProblemError({ code: "volume.unsupportedEncryption", subject: id, detail });
}

async function mount(
  volume: VolumeConfig,
  device: BlockDevice,
  target: string,
  { deps: { mounter, log }, signal }: Pass,
): Promise<void> {
  const type = typeOf(volume);
  const source = `/dev/${device.name}`;
  const found = await filesystemOn(device);
  if (found !== type) {
    const remedy = `fix filesystem.type or the selector, or ${copyDevice(source)} and then ` +
      "wipe the device";
    throw new Error(`${source} contains ${found ?? "unrecognized data"}, not ${type}; ${remedy}`);
  }
  await makeDirectory(target);
  signal.throwIfAborted();
  const data = type === "xfs" && volume.filesystem?.projectQuotaSupport ? "prjquota" : "";
  await mounter.mount({ type, source, target, flags: MS.NOATIME | MS.NOSUID | MS.NODEV, data });
  log(`${target} is on ${source}`);
}

function statusOf(device: BlockDevice | undefined, problem: Problem | undefined): VolumeStatusSpec {
  return {
    phase: !problem ? "ready" : problem.code === "volume.noDisk" ? "waiting" : "failed",
    location: device ? `/dev/${device.name}` : "",
    size: device?.sizeBytes ?? 0,
    prettySize: device ? prettySize(device.sizeBytes) : "",
    ...problem ? { errorMessage: problem.detail } : {},
  };
}

async function readRecord(file: StateFile): Promise<Map<string, string>> {
  return new Map(Object.entries(JSON.parse(await file.read() || "{}")));
}

async function writeRecord({ deps, known }: Pass): Promise<void> {
  if (!deps.record.available) return;
  // A full STATE must not keep the volumes from working.
  await deps.record.write(JSON.stringify(Object.fromEntries(known)))
    .catch((error) =>
      deps.log(`Cannot record which partitions the volumes use: ${messageOf(error)}`)
    );
}

/** The disk and the size of EPHEMERAL. They can be chosen only while it has no filesystem. */
import { matchesDisk } from "$lib/cel/mod.ts";
import type { Clock } from "$lib/clock/mod.ts";
import type { Provisioning } from "$lib/config/mod.ts";
import { type BlockDevice, clearEnds, markMoved, openBlockFile } from "$lib/disk/mod.ts";
import { copyDevice, messageOf } from "$lib/text/mod.ts";
import type { Task } from "../init/sequencer.ts";
import { prettySize, type SelectableDisk } from "./disk_specs.ts";
import { systemDisk } from "./system_disk.ts";
import {
  isSelected,
  type Place,
  placeVolume,
  readVolumeDisks,
  sizeLimit,
  usePlace,
  type VolumeDisk,
  withSize,
} from "./volume_disks.ts";

const EPHEMERAL = "EPHEMERAL";
/** Size of the partition on the system disk when the volume is on another one. */
const MARKER_SIZE = "8MiB";
/**
 * How long to wait for the disk. Hard disks and RAID controllers can take half a minute to start.
 */
const APPEAR = { times: 30, ms: 2_000 } as const;

export interface EphemeralPlaceDeps {
  readonly log: (line: string) => void;
  readonly blockDevices: () => Promise<readonly BlockDevice[]>;
  /** Returns the disks. Their links need a read of each device, so only selectors get them. */
  readonly diskSpecs: (withLinks: boolean) => Promise<readonly SelectableDisk[]>;
  /** Returns `machine.volumes.ephemeral`. */
  readonly provisioning: () => Provisioning;
  /** Returns why a part of that section is missing. */
  readonly provisioningFault: () => string | undefined;
}

/**
 * Gives a blank EPHEMERAL its configured disk and size, and extends one that is in use. On another
 * disk, it is known by the GUID in a marker on the system disk.
 */
export function placeEphemeral(deps: EphemeralPlaceDeps, clock: Pick<Clock, "sleep">): Task {
  return {
    name: "placeEphemeral",
    async run(signal) {
      const devices = await untilAttached(deps, clock, signal);
      const { EPHEMERAL: own, EFI } = systemDisk(devices)?.partitions ?? {};
      // The marker of an interrupted format is at the end of the partition, so it must not move.
      if (!own || !EFI || own.unfinished) return;
      const wanted = deps.provisioning();
      const fault = deps.provisioningFault();
      if (fault !== undefined) {
        if (own.blank) throw new Error(`Cannot create /var as configured: ${fault}`);
        return;
      }
      const chooses = own.blank && (Boolean(wanted.diskSelector?.match) || own.disk !== EFI.disk);
      const specs = (await deps.diskSpecs(chooses)).filter(({ id }) => chooses || id === own.disk);
      const disks = await readVolumeDisks(specs, devices, "ephemeral");
      const current = disks.find(({ spec }) => spec.id === own.disk);
      if (chooses && !(current && isSelected(wanted, current))) {
        return await move(wanted, disks, deps).catch((cause) => {
          throw new Error(`Cannot create /var on the selected disk: ${messageOf(cause)}`, {
            cause,
          });
        });
      }
      if (!own.blank && wanted.grow === false) return;
      try {
        const before = placeOn(current);
        const place = withSize(before, wanted, own.blank);
        if (place.partition.lastSector === before.partition.lastSector) return;
        await usePlace(place, { log: deps.log, isBlank: own.blank });
      } catch (error) {
        // The boot continues if the partition table cannot be written.
        deps.log(`Cannot resize /dev/${own.name}: ${messageOf(error)}`);
      }
    },
  };
}

/** Returns the devices once the disk of EPHEMERAL is among them. */
async function untilAttached(
  deps: EphemeralPlaceDeps,
  clock: Pick<Clock, "sleep">,
  signal: AbortSignal,
): Promise<readonly BlockDevice[]> {
  for (let attempt = 0; attempt < APPEAR.times; attempt++) {
    const devices = await deps.blockDevices();
    if (!systemDisk(devices)?.partitions.EPHEMERAL.movedTo) return devices;
    await clock.sleep(APPEAR.ms, signal);
    signal.throwIfAborted();
  }
  throw new Error(
    "Cannot mount /var: it is on a separate disk, which is missing or has a damaged partition " +
      "table; attach that disk, or repair its table",
  );
}

function placeOn(disk: VolumeDisk | undefined): Place {
  const gpt = disk?.table?.gpt;
  const partition = gpt?.partitions.find(({ name }) => name === EPHEMERAL);
  if (!disk || !gpt || !partition) throw new Error(`its disk ${disk?.fault ?? "is missing"}`);
  return { disk, gpt, partition };
}

/** Moves the blank volume. Writing the marker is the last step, so an interruption repeats it. */
async function move(
  wanted: Provisioning,
  disks: readonly VolumeDisk[],
  { log }: EphemeralPlaceDeps,
): Promise<void> {
  const home = placeOn(disks.find(({ isSystem }) => isSystem));
  if (isSelected(wanted, home.disk)) {
    await using file = await open(await usePlace(withSize(home, wanted, true), { log }));
    return await clearEnds(file);
  }
  // The EPHEMERAL of another installation must stay as it is.
  const selected = disks.filter((disk) => isSelected(wanted, disk))
    .map(({ table, ...disk }) => table && disk.fault === undefined ? { ...disk, table } : disk);
  const place = placeVolume(EPHEMERAL, wanted, selected);
  const device = await usePlace(place, { log });
  if (!device.blank && device.unfinished?.work !== "wipe") {
    const path = `/dev/${device.name}`;
    throw new Error(
      `${path} contains data from a previous installation; ${copyDevice(path)}, and then run ` +
        `"talosctl wipe disk ${device.name}"`,
    );
  }
  await using file = await open(device);
  await clearEnds(file);
  const small = withSize(home, { maxSize: MARKER_SIZE }, true);
  await using marker = await open(await usePlace(small, { log, isBlank: true }));
  await markMoved(marker, place.partition.id);
}

function open({ name, sizeBytes }: BlockDevice) {
  return openBlockFile(`/dev/${name}`, { writable: true, sizeBytes });
}

/** Returns how the existing /var differs from its configuration, or undefined. */
export function ephemeralDifference(
  wanted: Provisioning,
  { disk, sizeBytes }: { readonly disk: VolumeDisk; readonly sizeBytes: number },
): string | undefined {
  const size = `/var is ${prettySize(sizeBytes)}`;
  if (wanted.diskSelector?.match && !isSelected(wanted, disk)) {
    return `/var is on ${disk.spec.dev_path}, which does not match its disk selector`;
  }
  if (sizeBytes > sizeLimit(wanted)(disk.spec.size)) return `${size}, which exceeds maxSize`;
  // The filesystem needs a part of its partition for itself.
  return sizeBytes < (wanted.minSize ?? 0) * 0.9 ? `${size}, which is below minSize` : undefined;
}

/** Returns why a new machine could not create /var: its selector matches none of the disks. */
export async function ephemeralFault(
  { diskSelector: { match } = {} }: Provisioning,
  list: () => Promise<readonly SelectableDisk[]>,
): Promise<string | undefined> {
  // It is not known yet which disk becomes the system disk.
  const fits = (disk: SelectableDisk) => [true, false].some((is) => matchesDisk(match!, disk, is));
  if (!match || (await list()).some(fits)) return undefined;
  return "Cannot create /var: no disk matches the EPHEMERAL disk selector; see " +
    '"talosctl get disks"';
}

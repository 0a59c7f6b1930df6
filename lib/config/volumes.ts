/** Lists the volumes of a configuration and their encryption. */
import type { Path } from "./finding.ts";
import type { Value } from "./schema/builder.ts";
import type { MachineSection } from "./schema/document.ts";
import type { encryption, existingVolume, provisioning, userVolume } from "./schema/storage.ts";

export type Encryption = Value<typeof encryption>;
export type EncryptionKey = Encryption["keys"][number];
/** The disk and the size of a volume. */
export type Provisioning = Value<typeof provisioning>;

/** A user volume, a raw volume or an existing volume. */
export interface VolumeConfig extends Value<typeof userVolume>, Value<typeof existingVolume> {
  /** `u-NAME` or `r-NAME`, which is also the name of its partition, or `e-NAME`. */
  readonly id: string;
  readonly name: string;
  readonly path: Path;
  /** Absent for a raw volume. */
  readonly mountPoint?: string;
  readonly isExisting?: true;
}

/** Returns all volumes besides those of the system. */
export function configuredVolumes({ volumes }: MachineSection): VolumeConfig[] {
  return (["user", "raw", "existing"] as const).flatMap((kind) =>
    Object.entries(volumes?.[kind] ?? {}).map(([name, volume]) => ({
      ...volume,
      id: `${kind[0]}-${name}`,
      name,
      path: ["machine", "volumes", kind, name],
      ...kind === "existing" ? { isExisting: true as const } : {},
      ...kind !== "raw" ? { mountPoint: `/var/mnt/${name}` } : {},
    }))
  );
}

/** The settings of an encrypted volume, and their place. */
export interface EncryptedVolume {
  /** `state`, `ephemeral`, or the ID of another volume. */
  readonly name: string;
  readonly path: Path;
  readonly encryption: Encryption;
}

/** Returns all encrypted volumes, including those of the system. */
export function encryptedVolumes(machine: MachineSection): EncryptedVolume[] {
  const system = (["ephemeral", "state"] as const).map((name) => ({
    name,
    path: ["machine", "systemDiskEncryption", name],
    encryption: machine.systemDiskEncryption?.[name],
  }));
  const others = configuredVolumes(machine)
    .map(({ id, path, encryption }) => ({ name: id, path: [...path, "encryption"], encryption }));
  return [...system, ...others]
    .flatMap(({ encryption, ...volume }) => encryption ? [{ ...volume, encryption }] : []);
}

/** Returns where a key comes from. `nodeID` and `static` have priority over `tpm`. */
export function keyKind(
  { nodeID, static: fixed, tpm }: EncryptionKey,
): "nodeID" | "static" | "tpm" {
  return nodeID ? "nodeID" : tpm && !fixed ? "tpm" : "static";
}

/** Returns whether `diskSelector` asks for anything. If it does not, `disk` counts. */
export function hasDiskSelector(install: Pick<Install, "diskSelector"> | undefined): boolean {
  return Object.values(install?.diskSelector ?? {}).some(Boolean);
}

type Install = NonNullable<MachineSection["install"]>;

/**
 * Block devices that are not disks of the machine: virtual devices, removable drives, the hidden
 * paths of a multipath NVMe disk, and network volumes of pods (rbd, nbd). A read from a network
 * volume hangs while its server is down, and would block upgrades.
 */
export const NO_DISK = /^(loop|dm-|ram|zram|sr|fd|md|rbd|nbd|nvme\d+c\d)/;

/** Rules for disk selectors, volumes, the keys of encrypted volumes, and kernel modules. */
import { expressionFault } from "$lib/cel/mod.ts";
import {
  formatPath,
  type Path,
  type Rule,
  shorten,
  type Violation,
  violation,
} from "../finding.ts";
import type { MachineConfig } from "../schema/document.ts";
import { CRYPT_OPTIONS } from "../schema/storage.ts";
import { parseSizeLimit } from "../sizes.ts";
import {
  configuredVolumes,
  encryptedVolumes,
  keyKind,
  NO_DISK,
  type Provisioning,
  type VolumeConfig,
} from "../volumes.ts";

function* oneOf(path: Path, value: string | undefined, known: string[]): Iterable<Violation> {
  if (!value || known.includes(value)) return;
  yield violation(path, `${JSON.stringify(shorten(value))}: expected one of ${known.join(", ")}`);
}

/** A partition name has at most 36 characters, including the prefix. */
const VOLUME_NAME = /^[a-zA-Z0-9-]{1,34}$/;

/** Volumes have a valid name, type, selector and size. */
export const volumes: Rule = {
  level: "error",
  requirements: {
    "machine.install.diskSelector.type": "`ssd`, `hdd`, `nvme` or `sd`.",
    "machine.volumes.user.<name>.provisioning.diskSelector.match":
      "Required, except for `directory` volumes.",
    "machine.volumes.raw.<name>.provisioning.diskSelector.match": "Required.",
  },
  *check({ machine }) {
    const { type, match = "" } = machine.install?.diskSelector ?? {};
    yield* provisioningViolations({ diskSelector: { match } }, ["machine", "install"]);
    yield* oneOf(["machine", "install", "diskSelector", "type"], type, [
      "ssd",
      "hdd",
      "nvme",
      "sd",
    ]);
    yield* provisioningViolations(machine.volumes?.ephemeral, ["machine", "volumes", "ephemeral"]);
    const taken = (machine.disks ?? []).flatMap(({ partitions = [] }) => partitions)
      .map(({ mountpoint = "" }) => mountpoint.replace(/\/?$/, "/"));
    for (const volume of configuredVolumes(machine)) {
      yield* volumeViolations(volume);
      if (volume.isExisting && Object.hasOwn(machine.volumes?.user ?? {}, volume.name)) {
        yield violation(
          volume.path,
          `${volume.mountPoint} is already used by a user volume; choose a different name`,
        );
      }
      if (taken.some((path) => path.startsWith(`${volume.mountPoint}/`))) {
        yield violation(
          volume.path,
          `${volume.mountPoint} is already used by machine.disks; choose a different name`,
        );
      }
    }
  },
};

function* volumeViolations(volume: VolumeConfig): Iterable<Violation> {
  const { name, path, volumeType, provisioning, filesystem } = volume;
  if (!VOLUME_NAME.test(name)) {
    yield violation(path, "expected a name of up to 34 letters, digits and hyphens");
  }
  if (volume.isExisting) return yield* discoveryViolations(volume);
  yield* oneOf([...path, "volumeType"], volumeType, ["partition", "disk", "directory"]);
  yield* oneOf([...path, "filesystem", "type"], filesystem?.type, ["xfs", "ext4"]);
  const place = [...path, "provisioning"];
  if (volumeType === "directory") {
    for (const key of ["provisioning", "filesystem", "encryption"] as const) {
      if (Object.keys(volume[key] ?? {}).length === 0) continue;
      yield violation(
        [...path, key],
        "does not apply to a directory volume, which is stored on " +
          "/var; remove this field or change volumeType",
      );
    }
  } else if (!provisioning?.diskSelector?.match) {
    yield violation([...place, "diskSelector", "match"], "required; for example, '!system_disk'");
  } else if (volumeType === "disk" && (provisioning.minSize || provisioning.maxSize)) {
    yield violation(
      place,
      "a volume of type disk always uses the whole disk; remove minSize and maxSize",
    );
  }
  yield* provisioningViolations(provisioning, place);
}

function* discoveryViolations({ path, discovery }: VolumeConfig): Iterable<Violation> {
  const match = discovery?.volumeSelector?.match;
  const fault = match
    ? expressionFault("volume", match)
    : "required; for example, 'disk.serial == \"S3Z9NB0K\"'";
  if (fault) yield violation([...path, "discovery", "volumeSelector", "match"], fault);
}

function* provisioningViolations(given: Provisioning | undefined, path: Path): Iterable<Violation> {
  const { diskSelector, minSize = 0, maxSize = "" } = given ?? {};
  const fault = diskSelector?.match && expressionFault("disk", diskSelector.match);
  if (fault) yield violation([...path, "diskSelector", "match"], fault);
  if (minSize > (parseSizeLimit(maxSize)?.(Number.MAX_SAFE_INTEGER) ?? Infinity)) {
    yield violation([...path, "minSize"], "must not be larger than maxSize");
  }
}

/**
 * Registers that firmware sets to the same values for the installation medium and for each release.
 * The others contain the boot order, the partition table, the kernel or its arguments.
 */
const STABLE_PCRS = [0, 2, 3, 7];

/** Keys still open their volume after an upgrade. */
export const lastingKeys: Rule = {
  level: "error",
  requirements: {
    "machine.systemDiskEncryption.state.keys[].lockToState": "Not allowed for STATE.",
    "machine.systemDiskEncryption.state.keys[].tpm.options.pcrs": "Only 0, 2, 3 and 7.",
  },
  *check({ machine }) {
    for (const { name, path, encryption } of encryptedVolumes(machine)) {
      for (const [i, { tpm, lockToState }] of encryption.keys.entries()) {
        const key = [...path, "keys", i];
        if (lockToState && name === "state") {
          yield violation(
            [...key, "lockToState"],
            "STATE cannot be locked to itself; remove this field",
          );
        }
        const pcr = tpm?.options?.pcrs?.find((one) => !STABLE_PCRS.includes(one));
        if (pcr === undefined) continue;
        yield violation(
          [...key, "tpm", "options", "pcrs"],
          `an upgrade can change PCR ${pcr}, which would prevent the disk from unlocking; ` +
            "use 0, 2, 3 or 7",
        );
      }
    }
  },
};

/** Returns the keys of STATE that are passphrases. */
function statePassphrases(config: MachineConfig | undefined) {
  return (config?.machine.systemDiskEncryption?.state?.keys ?? []).flatMap((key, i) => {
    const path = ["machine", "systemDiskEncryption", "state", "keys", i];
    return keyKind(key) === "static" && key.static ? [{ path, ...key.static }] : [];
  });
}

const EXPOSED_PASSPHRASE = "a static key for STATE is stored in plain text on the same disk, so " +
  "anyone who has the disk can decrypt it; use tpm: {} or nodeID: {} instead";

/** This is only a warning, because a node that already has such a key must still boot. */
export const secretStateKeys: Rule = {
  level: "warning",
  requirements: {
    "machine.systemDiskEncryption.state.keys[].static": "Nodes refuse a new one for STATE.",
  },
  *check(config) {
    for (const { path } of statePassphrases(config)) yield violation(path, EXPOSED_PASSPHRASE);
  },
};

/** Returns why a node refuses `next`, if it has a passphrase for STATE that `current` lacks. */
export function stateKeyFault(
  current: MachineConfig | undefined,
  next: MachineConfig,
): string | undefined {
  const known = statePassphrases(current).map(({ passphrase }) => passphrase);
  const added = statePassphrases(next).find(({ passphrase }) => !known.includes(passphrase));
  return added && `${formatPath(added.path)}: ${EXPOSED_PASSPHRASE}`;
}

/** Modules have a name, and their parameters fit on one line. */
export const kernelModules: Rule = {
  level: "error",
  requirements: { "machine.kernel.modules[].name": "Letters, digits, `_` and `-`." },
  *check({ machine }) {
    for (const [i, { name, parameters = [] }] of (machine.kernel?.modules ?? []).entries()) {
      const path = ["machine", "kernel", "modules", i];
      if (!/^[\w-]{1,64}$/.test(name)) {
        yield violation([...path, "name"], "expected a module name, such as dm_crypt");
      }
      for (const [j, parameter] of parameters.entries()) {
        if (/^\w[\w.-]*([= ][ -~]*)?$/.test(parameter)) continue;
        yield violation([...path, "parameters", j], "expected NAME=VALUE");
      }
    }
  },
};

/** Settings of volumes that a node ignores. */
export const ignoredVolumeOptions: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }) {
    for (const { path, encryption: { options = [] } } of encryptedVolumes(machine)) {
      for (const [i, option] of options.entries()) {
        yield* oneOf([...path, "options", i], option, CRYPT_OPTIONS);
      }
    }
    for (const { path, filesystem } of configuredVolumes(machine)) {
      if (filesystem?.type !== "ext4" || !filesystem.projectQuotaSupport) continue;
      yield violation(
        [...path, "filesystem", "projectQuotaSupport"],
        "ignored because project quotas require xfs",
      );
    }
  },
};

/** A string in CEL. */
const QUOTED = /"[^"]*"|'[^']*'/g;
/** The variables of a selector that the content of a foreign disk cannot set, or cannot guess. */
const SPECIFIC_VARIABLE = /\bdisk\b|uuid\b|dev_path\b|\bparent\b/;

/** The selector of an existing volume names more than what anybody can write to a disk. */
export const specificSelectors: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }) {
    for (const { path, discovery } of configuredVolumes(machine)) {
      const match = discovery?.volumeSelector?.match;
      if (!match || SPECIFIC_VARIABLE.test(match.replace(QUOTED, ""))) continue;
      yield violation(
        [...path, "discovery", "volumeSelector", "match"],
        "this selector matches any disk with the same contents, even a pod's volume; also match " +
          "on volume.uuid or disk.serial",
      );
    }
  },
};

/** A comparison in a selector with the path of a device. */
const NAMED_DEVICE = /dev_path\s*==\s*["']\/dev\/([^"']+)["']/g;

/** A volume's selector names only devices that selectors can see. */
export const visibleDevices: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }) {
    for (const { path, provisioning, discovery } of configuredVolumes(machine)) {
      const selectors = [
        [["provisioning", "diskSelector"], provisioning?.diskSelector],
        [["discovery", "volumeSelector"], discovery?.volumeSelector],
      ] as const;
      for (const [keys, selector] of selectors) {
        const names = [...selector?.match?.matchAll(NAMED_DEVICE) ?? []].map(([, name]) => name!);
        const hidden = names.find((name) => NO_DISK.test(name) || name.startsWith("mapper/"));
        if (hidden === undefined) continue;
        yield violation(
          [...path, ...keys, "match"],
          `/dev/${shorten(hidden)} never matches, because selectors skip RAID, device-mapper, ` +
            'loop and other virtual devices; choose a disk from "talosctl get disks"',
        );
      }
    }
  },
};

/** The usual names of partitions in /dev. Only a node can tell for other paths. */
const PARTITION =
  /^\/dev\/((hd|sd|vd|xvd)[a-z]+\d+|(nvme\d+n|mmcblk)\d+p\d+|disk\/(by-part(label|uuid)\/.+|.+-part\d+))$/;

/** The installer needs a whole disk. */
export const wholeInstallDisk: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }, { mode }) {
    const disk = machine.install?.disk ?? "";
    if (mode === "container" || !PARTITION.test(disk)) return;
    yield violation(
      ["machine", "install", "disk"],
      `${disk} is a partition; specify a whole disk (the installation will erase it)`,
    );
  },
};

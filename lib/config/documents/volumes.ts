/** Documents for volumes. */
import { duration, text } from "../schema/builder.ts";
import { existingVolume, rawVolume, userVolume, volumeTrim } from "../schema/storage.ts";
import type { Encryption } from "../volumes.ts";
import { DocumentError, type DocumentKind, documentKind, field, single } from "./kind.ts";

const VOLUMES = ["machine", "volumes"] as const;
const TRIM = ["machine", "filesystemTrim"] as const;

/** Returns undefined for an empty `encryption`, which in a document means no encryption. */
function unlessEmpty(encryption: Encryption | undefined): Encryption | undefined {
  return encryption?.provider || encryption?.keys.length ? encryption : undefined;
}

const system = documentKind(
  "VolumeConfig",
  { name: single(text), ...rawVolume.fields, trim: field(volumeTrim) },
  (draft, { name = "", provisioning, encryption, trim }) => {
    if (name === "IMAGECACHE") {
      return draft.on.warn(["name"], "ignored because the node has no image cache");
    }
    if (name !== "EPHEMERAL" && name !== "STATE") {
      throw new DocumentError(
        ["name"],
        "expected EPHEMERAL or STATE; for other volumes, use a UserVolumeConfig",
      );
    }
    if (name === "EPHEMERAL") draft.set([...VOLUMES, "ephemeral"], provisioning, "provisioning");
    else if (Object.keys(provisioning ?? {}).length > 0) {
      throw new DocumentError(["provisioning"], "STATE has a fixed size on the system disk");
    }
    const path = ["machine", "systemDiskEncryption", name.toLowerCase()];
    draft.set(path, unlessEmpty(encryption), "encryption");
    if (name === "EPHEMERAL") draft.set([...TRIM, "volumes", name], trim, "trim");
    else if (trim && trim.enabled !== false) {
      draft.on.warn(["trim"], "ignored because STATE is never trimmed");
    }
  },
);

const user = documentKind(
  "UserVolumeConfig",
  { name: single(text), ...userVolume.fields, trim: field(volumeTrim) },
  (draft, { name = "", volumeType, provisioning, filesystem, encryption, trim }) => {
    const volume = { volumeType, provisioning, filesystem, encryption: unlessEmpty(encryption) };
    draft.set([...VOLUMES, "user", name], volume);
    draft.set([...TRIM, "volumes", `u-${name}`], trim, "trim");
  },
);

const raw = documentKind(
  "RawVolumeConfig",
  { name: single(text), ...rawVolume.fields },
  (draft, { name = "", provisioning, encryption }) => {
    draft.set([...VOLUMES, "raw", name], { provisioning, encryption: unlessEmpty(encryption) });
  },
);

const existing = documentKind(
  "ExistingVolumeConfig",
  { name: single(text), ...existingVolume.fields, trim: field(volumeTrim) },
  (draft, { name = "", discovery, mount, trim }) => {
    draft.set([...VOLUMES, "existing", name], { discovery, mount });
    draft.set([...TRIM, "volumes", `e-${name}`], trim, "trim");
  },
);

const trimming = documentKind(
  "FilesystemTrimConfig",
  { interval: single(duration) },
  (draft, { interval }) => draft.set([...TRIM, "interval"], interval, "interval"),
);

export const VOLUME_KINDS: readonly DocumentKind[] = [system, user, raw, existing, trimming];

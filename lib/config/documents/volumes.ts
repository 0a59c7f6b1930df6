/** Documents for volumes. */
import { text } from "../schema/builder.ts";
import { existingVolume, rawVolume, userVolume } from "../schema/storage.ts";
import type { Encryption } from "../volumes.ts";
import { DocumentError, type DocumentKind, documentKind, single } from "./kind.ts";

const VOLUMES = ["machine", "volumes"] as const;

/** Returns undefined for an empty `encryption`, which in a document means no encryption. */
function unlessEmpty(encryption: Encryption | undefined): Encryption | undefined {
  return encryption?.provider || encryption?.keys.length ? encryption : undefined;
}

const system = documentKind(
  "VolumeConfig",
  { name: single(text), ...rawVolume.fields },
  (draft, { name = "", provisioning, encryption }) => {
    if (name === "IMAGECACHE") return draft.on.warn(["name"], "ignored, there is no image cache");
    if (name !== "EPHEMERAL" && name !== "STATE") {
      throw new DocumentError(["name"], "expected EPHEMERAL or STATE; use a UserVolumeConfig");
    }
    if (name === "EPHEMERAL") draft.set([...VOLUMES, "ephemeral"], provisioning, "provisioning");
    else if (Object.keys(provisioning ?? {}).length > 0) {
      throw new DocumentError(["provisioning"], "STATE has a fixed size on the system disk");
    }
    const path = ["machine", "systemDiskEncryption", name.toLowerCase()];
    draft.set(path, unlessEmpty(encryption), "encryption");
  },
);

const user = documentKind(
  "UserVolumeConfig",
  { name: single(text), ...userVolume.fields },
  (draft, { name = "", volumeType, provisioning, filesystem, encryption }) => {
    const volume = { volumeType, provisioning, filesystem, encryption: unlessEmpty(encryption) };
    draft.set([...VOLUMES, "user", name], volume);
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
  { name: single(text), ...existingVolume.fields },
  (draft, { name = "", discovery, mount }) => {
    draft.set([...VOLUMES, "existing", name], { discovery, mount });
  },
);

export const VOLUME_KINDS: readonly DocumentKind[] = [system, user, raw, existing];

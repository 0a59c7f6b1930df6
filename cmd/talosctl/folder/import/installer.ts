/** Replaces Talos' installer with ours, and its Image Factory schematic with settings. */
import { UsageError } from "$lib/cli/mod.ts";
import { FACTORY_INSTALLER, isTalosInstaller } from "$lib/config/image_names.ts";
import { applyPatch, IMAGES, parseConfig } from "$lib/config/mod.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import type { Schematic } from "../schematic.ts";
import type { Edited } from "./unsupported.ts";

/** The Image Factory's ID for the schematic without any customization. */
const EMPTY_SCHEMATIC = "376567988ad370138ad8b2698212367b8edcb69b5fd68c80be1f2ec7d603b4ba";

/** A value of `--schematic`. */
export interface GivenSchematic {
  /** The first characters of the Image Factory ID. May be empty if the files have only one ID. */
  readonly idPrefix: string;
  readonly schematic: Schematic;
}

/** Returns the Image Factory ID in a configuration's installer, unless its schematic is empty. */
export function factoryId(text: string): string | undefined {
  const image = parseConfig(text).config?.machine.install?.image ?? "";
  const id = FACTORY_INSTALLER.exec(image)?.[0].match(/[0-9a-f]{64}/)?.[0];
  return id === EMPTY_SCHEMATIC ? undefined : id;
}

/** Returns the schematics by ID. @throws {UsageError} unless each one matches its own single ID */
export function matchSchematics(
  ids: readonly string[],
  given: readonly GivenSchematic[],
): Map<string, Schematic> {
  const matched = new Map<string, Schematic>();
  for (const { idPrefix, schematic } of given) {
    const unmatched = [...new Set(ids)].filter((id) => !matched.has(id));
    const [id, ...others] = unmatched.filter((id) => id.startsWith(idPrefix));
    if (id === undefined || others.length > 0) {
      const reason = unmatched.length > 0
        ? `use --schematic ID=FILE with one of these IDs: ${unmatched.join(", ")}`
        : "none of the imported files has an Image Factory ID that still needs a schematic";
      throw new UsageError(`Cannot use the schematic "${schematic.path}": ${reason}`);
    }
    matched.set(id, schematic);
  }
  return matched;
}

/** Returns the configuration with our installer, and the schematic's extensions and arguments. */
export function withOurInstaller(text: string, schematic: Schematic | undefined): Edited {
  const image = parseConfig(text).config?.machine.install?.image;
  if (!image || !isTalosInstaller(image)) return { text, warnings: [] };
  const id = factoryId(text);
  const warnings = [
    `machine.install.image: replaced the Talos installer with "${IMAGES.installer}"`,
  ];
  if (/installer-secureboot/.test(image)) {
    warnings.push(
      "this OS does not boot with Secure Boot enabled; disable it in the firmware, " +
        "or build images signed with your own keys",
    );
  }
  if (schematic) {
    warnings.push(...schematic.warnings);
  } else if (id) {
    const factory = hideSecrets(image).split("/")[0];
    warnings.push(
      "extensions and kernel arguments cannot be read from the Image Factory ID; download " +
        `the schematic from https://${factory}/schematics/${id}, ` +
        'then import again with --schematic FILE or set schematicId: "@FILE" in topf.yaml',
    );
  }
  const value = { machine: { install: { image: IMAGES.installer, ...schematic?.install } } };
  return { text: applyPatch(text, [{ op: "merge", path: "", value }]), warnings };
}

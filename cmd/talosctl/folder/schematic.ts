/** Turns a schematic for the Image Factory of Talos into settings of `machine.install`. */
import { createHash } from "node:crypto";
import { parseDocument } from "yaml";
import { didYouMean } from "$lib/cli/mod.ts";
import { isMapping } from "$lib/config/mod.ts";
import { extensionName, PROVIDED_EXTENSIONS } from "$lib/image/mod.ts";
import { answerText, extensionAnswer } from "$lib/image/talos_extensions.ts";
import { yamlValue } from "$lib/yaml_faults/mod.ts";

export interface Schematic {
  readonly path: string;
  /** A hash of the content. It has the form of an ID of the Image Factory, but another value. */
  readonly id: string;
  /** The fields that it adds to `machine.install`. */
  readonly install: {
    readonly extensions?: readonly { readonly image: string }[];
    readonly extraKernelArgs?: readonly string[];
  };
  /** The answers for the parts that nodes do not get. */
  readonly warnings: readonly string[];
  /** The answers for the extensions that nodes get or have anyway, and hints at missing ones. */
  readonly notes: readonly string[];
}

/** The parts that are not used, with what replaces them. */
const UNUSED: Readonly<Record<string, string>> = {
  "overlay": "the installer detects the Raspberry Pi 4 and boards with U-Boot in flash memory; " +
    "other boards do not boot, and overlay options have no equivalent",
  "customization.bootloader": "every disk gets systemd-boot for UEFI and GRUB for BIOS",
  "customization.embeddedMachineConfiguration": "move these documents to a patch in all/",
  "customization.meta": "configure the network with a patch, or with the ip= kernel argument " +
    "until the node is configured",
  "customization.secureboot": "Secure Boot requires images signed with your own keys",
};

/** Drivers that can work on Talos without an extension, by the extension that they need here. */
const STORAGE_DRIVERS: Readonly<Record<string, string>> = {
  "lvm2": "TopoLVM, or Rook with LVM or encryption",
  "util-linux-tools": "Longhorn's ReadWriteMany or encrypted volumes",
};

/** The places of the keys that are used. A wrong indentation moves them. */
const PLACES: Readonly<Record<string, string>> = {
  extraKernelArgs: "customization",
  systemExtensions: "customization",
  officialExtensions: "customization.systemExtensions",
};

/** @throws {Error} if the text is no schematic, or has a name that looks mistyped */
export function parseSchematic(path: string, text: string): Schematic {
  const value = yamlValue(parseDocument(text, { logLevel: "silent", merge: true }), text);
  const top = readSection(value, "", ["customization"]);
  const custom = readSection(top.fields.customization, "customization.", [
    "extraKernelArgs",
    "systemExtensions",
  ]);
  const place = "customization.systemExtensions.";
  const system = readSection(custom.fields.systemExtensions, place, ["officialExtensions"]);
  const kernel = selectKernelArgs(
    readList(custom.fields.extraKernelArgs, "customization.extraKernelArgs"),
  );
  const listed = readList(system.fields.officialExtensions, `${place}officialExtensions`);
  const { selected, warnings, notes } = selectExtensions(listed.map(extensionName));
  // An encrypted schematic that was skipped reads as empty, so its extensions are unknown.
  const hints = isEmpty(value) ? [] : storageHints(selected);
  const inFile = (line: string) => `${path}: ${line}`;
  return {
    path,
    id: createHash("sha256").update(JSON.stringify(value ?? {})).digest("hex"),
    install: {
      ...selected.length > 0 && { extensions: selected.map((image) => ({ image })) },
      ...kernel.added.length > 0 && { extraKernelArgs: kernel.added },
    },
    warnings: [...[top, custom, system, kernel].flatMap((part) => part.warnings), ...warnings].map(
      inFile,
    ),
    notes: [...notes, ...hints].map(inFile),
  };
}

/** Returns the fields of a mapping, and a warning for each key that is not in `used`. */
function readSection(value: unknown, place: string, used: readonly string[]) {
  const fields = value ?? {};
  if (!isMapping(fields)) {
    throw new Error(`${place.slice(0, -1) || "the file"}: expected a mapping`);
  }
  const warnings: string[] = [];
  for (const [key, item] of Object.entries(fields)) {
    // Keys that start with `x-` or a dot hold YAML anchors.
    if (used.includes(key) || /^(x-|\.)/.test(key)) continue;
    // To ignore a mistyped key would remove all extensions from the nodes.
    const similar = didYouMean(key, used);
    if (similar) throw new Error(`unknown key ${place}${key}${similar}`);
    if (Object.hasOwn(PLACES, key)) throw new Error(`${place}${key} belongs in ${PLACES[key]}`);
    if (isEmpty(item)) continue;
    const answer = Object.hasOwn(UNUSED, place + key) ? UNUSED[place + key] : "unknown key";
    warnings.push(`${place}${key} is ignored: ${answer}`);
  }
  return { fields, warnings };
}

function isEmpty(value: unknown): boolean {
  return value === "" || typeof value === "object" && Object.keys(value ?? {}).length === 0;
}

function readList(value: unknown, place: string): string[] {
  const items = value ?? [];
  if (Array.isArray(items) && items.every((item) => typeof item === "string")) return items;
  throw new Error(`${place}: expected a list of strings`);
}

/** Leaves out arguments such as `-selinux`, which remove one of Talos' default arguments. */
function selectKernelArgs(args: readonly string[]) {
  const removals = args.filter((text) => /^-\w/.test(text));
  const warning = "these kernel arguments are ignored, because arguments can be added but not " +
    `removed: ${removals.join(" ")}`;
  return {
    added: args.filter((text) => !removals.includes(text)),
    warnings: removals.length > 0 ? [warning] : [],
  };
}

/** Returns the provided extensions that these names of Talos need, and an answer for each name. */
function selectExtensions(names: readonly string[]) {
  const selected = new Set<string>();
  const warnings: string[] = [];
  const notes: string[] = [];
  for (const name of new Set(names)) {
    const answer = extensionAnswer(name);
    if (!answer) {
      const similar = didYouMean(name, PROVIDED_EXTENSIONS);
      if (similar) throw new Error(`unknown extension "${name}"${similar}`);
      warnings.push(
        `the extension ${name} is unknown and not part of any release; you can add it to a ` +
          "custom build if it only needs executables and Debian kernel modules",
      );
      continue;
    }
    if (answer.kind === "provided") {
      selected.add(answer.by.find((other) => names.includes(other)) ?? answer.by[0]);
    }
    const isMet = answer.kind === "provided" || answer.kind === "inImage";
    (isMet ? notes : warnings).push(answerText(name, answer));
  }
  return { selected: [...selected].sort(), warnings, notes };
}

function storageHints(selected: readonly string[]): string[] {
  return Object.entries(STORAGE_DRIVERS)
    .filter(([name]) => !selected.includes(name))
    .map(([name, drivers]) => `if you use ${drivers}, add the extension ${name}`);
}

/**
 * LVM2: reads the metadata of volume groups from their disks, and decides how the kernel maps the
 * logical volumes. Supports linear and striped volumes.
 */
import { crc32 } from "node:zlib";
import type { BlockFile } from "./block_file.ts";

/** The metadata that one disk holds of its volume group. */
export interface PhysicalVolume {
  /** UUID without hyphens. */
  readonly id: string;
  /** Path of the disk or partition. */
  readonly path: string;
  /** Undefined when the disk belongs to no volume group. */
  readonly group?: { readonly name: string; readonly values: Section };
}

/** A section of the metadata: values and sections by name. */
export interface Section {
  readonly [name: string]: Value | undefined;
}
type Value = string | number | readonly (string | number)[] | Section;

/** Names that LVM allows. They become names of files in /dev. */
const NAME = /^(?!\.{1,2}$)[\w+.-]{1,100}$/;
const SECTOR_BYTES = 512;
const LABEL = {
  magic: "LABELONE",
  type: "LVM2 001",
  headerAt: 20,
  typeAt: 24,
  sectors: 4,
  idBytes: 32,
  locationsAt: 40,
  locationBytes: 16,
} as const;
const AREA = {
  magic: " LVM2 x[5A%r0N*>",
  magicAt: 4,
  locationAt: 40,
  headerBytes: 512,
  /**
   * About the size of LVM's default area. Parsing blocks PID 1, and pods can write anything to a
   * disk.
   */
  maxBytes: 1 << 20,
} as const;
/** LVM's checksum is a CRC-32 with another start value and without the final inversion. */
const CRC_START = 0xf597a6cf;

/** Returns the physical volume on a device, or undefined when there is none. */
export async function readPhysicalVolume(
  device: Pick<BlockFile, "name" | "sizeBytes" | "read">,
): Promise<PhysicalVolume | undefined> {
  const head = await device.read(0, Math.min(LABEL.sectors * SECTOR_BYTES, device.sizeBytes));
  for (let at = 0; at + SECTOR_BYTES <= head.length; at += SECTOR_BYTES) {
    const sector = head.subarray(at, at + SECTOR_BYTES);
    if (text(sector, 0, 8) !== LABEL.magic || text(sector, LABEL.typeAt, 8) !== LABEL.type) {
      continue;
    }
    const view = viewOf(sector);
    const header = view.getUint32(LABEL.headerAt, true);
    const id = text(sector, header, LABEL.idBytes);
    // Two lists of locations: first those of the data, then those of the metadata.
    let entry = header + LABEL.locationsAt;
    while (entry + 16 <= SECTOR_BYTES && view.getBigUint64(entry, true) !== 0n) {
      entry += LABEL.locationBytes;
    }
    for (entry += LABEL.locationBytes; entry + 16 <= SECTOR_BYTES; entry += LABEL.locationBytes) {
      const start = Number(view.getBigUint64(entry, true));
      if (start === 0) break;
      const metadata = await readArea(device, start);
      if (metadata === undefined) continue;
      const [group] = Object.entries(parseMetadata(metadata)).filter(([, value]) =>
        isSection(value)
      );
      if (group) {
        return { id, path: device.name, group: { name: group[0], values: group[1] as Section } };
      }
    }
    return { id, path: device.name };
  }
  return undefined;
}

/** Returns the current text of a metadata area, or undefined when it has none or a damaged one. */
async function readArea(
  device: Pick<BlockFile, "sizeBytes" | "read">,
  start: number,
): Promise<string | undefined> {
  if (start + AREA.headerBytes > device.sizeBytes) return undefined;
  const header = await device.read(start, AREA.headerBytes);
  if (text(header, AREA.magicAt, AREA.magic.length) !== AREA.magic) return undefined;
  const view = viewOf(header);
  const areaBytes = Number(view.getBigUint64(32, true));
  const offset = Number(view.getBigUint64(AREA.locationAt, true));
  const length = Number(view.getBigUint64(AREA.locationAt + 8, true));
  const isValid = length > 0 && length <= Math.min(areaBytes, AREA.maxBytes) &&
    offset >= AREA.headerBytes && offset < areaBytes && start + areaBytes <= device.sizeBytes;
  if (!isValid) return undefined;
  const bytes = new Uint8Array(length);
  // The area is a ring: what does not fit at its end continues after its header.
  const first = Math.min(length, areaBytes - offset);
  bytes.set(await device.read(start + offset, first));
  if (first < length) bytes.set(await device.read(start + AREA.headerBytes, length - first), first);
  const checksum = ~crc32(bytes, ~CRC_START >>> 0) >>> 0;
  if (checksum !== view.getUint32(AREA.locationAt + 16, true)) return undefined;
  const end = bytes.indexOf(0);
  return new TextDecoder().decode(end < 0 ? bytes : bytes.subarray(0, end));
}

const TOKEN = /\s+|#[^\n]*|"((?:[^"\\]|\\.)*)"|([{}[\]=,])|([^\s#"{}[\]=,]+)/gy;

/** A punctuation mark, or a name or value. */
interface Token {
  readonly mark?: string;
  readonly value?: string | number;
}

/** Parses the text of a metadata area. @throws {SyntaxError} */
function parseMetadata(source: string): Section {
  const tokens = tokensOf(source);
  const next = (): Token | undefined => tokens.next().value;
  const fault = () => {
    return new SyntaxError(
      `Cannot read LVM metadata: unexpected token before character ${TOKEN.lastIndex}`,
    );
  };
  const section = (isTop: boolean): Section => {
    const values: Record<string, Value> = Object.create(null);
    for (;;) {
      const token = next();
      if (isTop ? token === undefined : token?.mark === "}") return values;
      const name = token?.value;
      if (name === undefined) throw fault();
      const mark = next()?.mark;
      if (mark === "{") values[name] = section(false);
      else if (mark === "=") values[name] = value();
      else throw fault();
    }
  };
  const value = (): Value => {
    const { mark, value: single } = next() ?? {};
    if (single !== undefined) return single;
    if (mark !== "[") throw fault();
    const list: (string | number)[] = [];
    for (;;) {
      const { mark, value } = next() ?? {};
      if (mark === "]") return list;
      if (value !== undefined) list.push(value);
      else if (mark !== ",") throw fault();
    }
  };
  return section(true);
}

/** Yields the tokens one by one: all together would need a hundred times the memory of the text. */
function* tokensOf(source: string): Generator<Token, undefined> {
  TOKEN.lastIndex = 0;
  while (TOKEN.lastIndex < source.length) {
    const at = TOKEN.lastIndex;
    const match = TOKEN.exec(source);
    if (!match) throw new SyntaxError(`Cannot read LVM metadata at character ${at}`);
    const [, quoted, mark, word] = match;
    if (quoted !== undefined) yield { value: quoted.replace(/\\(.)/g, "$1") };
    else if (mark !== undefined) yield { mark };
    else if (word !== undefined) yield { value: /^-?\d+$/.test(word) ? Number(word) : word };
  }
}

/** How the kernel maps a part of a logical volume; sizes in sectors of 512 bytes. */
export interface MappedSegment {
  readonly start: bigint;
  readonly length: bigint;
  readonly type: "linear" | "striped";
  readonly params: string;
}

export interface LogicalVolume {
  readonly group: string;
  readonly name: string;
  /** Name of the device below /dev/mapper. */
  readonly mapped: string;
  /** The UUID of the device-mapper device, by which LVM's own tools recognize the volume. */
  readonly uuid: string;
  readonly readOnly: boolean;
  readonly segments: readonly MappedSegment[];
}

/** The logical volumes to activate, and why others are not. */
export interface LvmPlan {
  readonly volumes: readonly LogicalVolume[];
  readonly faults: readonly string[];
}

/**
 * Maximum number of volumes in a group. The metadata area that LVM creates by default has space for
 * fewer.
 */
const MAX_VOLUMES = 2_000;

/**
 * Decides which logical volumes to activate. Activates none of a group when one of its disks is
 * missing.
 */
export function planLvm(disks: readonly PhysicalVolume[]): LvmPlan {
  const volumes: LogicalVolume[] = [];
  const faults: string[] = [];
  const groups = Map.groupBy(
    disks.filter(({ group }) => group),
    ({ group }) => group!.values["id"],
  );
  for (const members of groups.values()) {
    // A disk that was missing while the group changed has older metadata.
    const { name, values } = members.map(({ group }) => group!)
      .reduce((newest, next) =>
        sequenceOf(next.values) > sequenceOf(newest.values) ? next : newest
      );
    try {
      const paths = pathsOf(values, disks);
      const entries = sectionsOf(values, "logical_volumes");
      if (entries.length > MAX_VOLUMES) {
        throw new Error(`it has ${entries.length} volumes, but the limit is ${MAX_VOLUMES}`);
      }
      const group = { name, values, origins: originsOf(entries) };
      for (const [volume, entry] of entries) {
        if (!listOf(entry, "status").includes("VISIBLE")) continue;
        try {
          volumes.push(planVolume(group, volume, entry, paths));
        } catch (error) {
          faults.push(`Cannot activate LVM volume ${name}/${volume}: ${(error as Error).message}`);
        }
      }
    } catch (error) {
      faults.push(`Cannot activate LVM group ${name}: ${(error as Error).message}`);
    }
  }
  return { volumes, faults };
}

/**
 * The paths of a group's disks by their names in the metadata.
 *
 * @throws {Error} when it cannot be used
 */
function pathsOf(
  group: Section,
  disks: readonly PhysicalVolume[],
): Map<string, { readonly path: string; readonly firstSector: number }> {
  if (listOf(group, "status").includes("EXPORTED")) throw new Error("it is exported");
  if (group["system_id"] || group["lock_type"]) throw new Error("it is shared with other machines");
  const paths = new Map<string, { path: string; firstSector: number }>();
  for (const [name, entry] of sectionsOf(group, "physical_volumes")) {
    const id = idOf(entry);
    const [disk, copy] = disks.filter((candidate) => candidate.id === id);
    if (!disk) throw new Error(`the disk with the UUID ${entry["id"]} is missing`);
    if (copy) throw new Error(`${disk.path} and ${copy.path} have the same UUID`);
    paths.set(name, { path: disk.path, firstSector: numberOf(entry, "pe_start") });
  }
  return paths;
}

function planVolume(
  group: {
    readonly name: string;
    readonly values: Section;
    readonly origins: ReadonlySet<unknown>;
  },
  name: string,
  volume: Section,
  paths: ReturnType<typeof pathsOf>,
): LogicalVolume {
  if (!NAME.test(group.name) || !NAME.test(name)) throw new Error("its name is not valid");
  const status = [...listOf(volume, "status"), ...listOf(volume, "flags")];
  if (status.includes("ACTIVATION_SKIP")) throw new Error("its activation skip flag is set");
  if (group.origins.has(name)) {
    throw new Error("it has snapshots, which are not supported");
  }
  const extent = numberOf(group.values, "extent_size");
  const segments = Object.entries(volume).filter(([key]) => /^segment\d+$/.test(key))
    .map(([, segment]): MappedSegment => {
      const values = segment as Section;
      if (values["type"] !== "striped") {
        throw new Error(`the type "${values["type"]}" is not supported`);
      }
      const stripes = listOf(values, "stripes");
      const places: string[] = [];
      for (let i = 0; i < stripes.length; i += 2) {
        const disk = paths.get(String(stripes[i]));
        if (!disk) throw new Error(`the disk "${stripes[i]}" is not in the volume group`);
        places.push(`${disk.path} ${disk.firstSector + Number(stripes[i + 1]) * extent}`);
      }
      const isStriped = places.length > 1;
      return {
        start: BigInt(numberOf(values, "start_extent") * extent),
        length: BigInt(numberOf(values, "extent_count") * extent),
        type: isStriped ? "striped" : "linear",
        params: isStriped
          ? `${places.length} ${numberOf(values, "stripe_size")} ${places.join(" ")}`
          : places.join(" "),
      };
    }).sort((a, b) => Number(a.start - b.start));
  if (segments.length === 0) throw new Error("it has no segments");
  return {
    group: group.name,
    name,
    segments,
    readOnly: !status.includes("WRITE"),
    mapped: [group.name, name].map((part) => part.replaceAll("-", "--")).join("-"),
    uuid: `LVM-${idOf(group.values)}${idOf(volume)}`,
  };
}

/**
 * Returns the names of the volumes with snapshots, which must not be written to without copying the
 * old blocks first.
 */
function originsOf(volumes: readonly [string, Section][]): ReadonlySet<unknown> {
  const segments = volumes.flatMap(([, volume]) => Object.values(volume).filter(isSection));
  return new Set(
    segments.filter(({ type }) => type === "snapshot").map(({ origin }) => origin),
  );
}

/**
 * Returns the number of the last change. Metadata without one is the oldest: pods can write
 * anything to a disk.
 */
function sequenceOf(group: Section): number {
  const value = group["seqno"];
  return typeof value === "number" ? value : -1;
}

function isSection(value: Value | undefined): value is Section {
  return typeof value === "object" && !Array.isArray(value);
}

function sectionsOf(section: Section, name: string): [string, Section][] {
  const found = section[name];
  return isSection(found)
    ? Object.entries(found).filter((entry): entry is [string, Section] => isSection(entry[1]))
    : [];
}

function listOf(section: Section, name: string): readonly (string | number)[] {
  const value = section[name];
  return Array.isArray(value) ? value : [];
}

function numberOf(section: Section, name: string): number {
  const value = section[name];
  if (typeof value !== "number") throw new Error(`its metadata is missing ${name}`);
  return value;
}

function idOf(section: Section): string {
  return String(section["id"]).replaceAll("-", "");
}

function text(bytes: Uint8Array, from: number, length: number): string {
  return new TextDecoder("latin1").decode(bytes.subarray(from, from + length));
}

function viewOf({ buffer, byteOffset, byteLength }: Uint8Array): DataView {
  return new DataView(buffer, byteOffset, byteLength);
}

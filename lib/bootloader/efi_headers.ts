/** The headers of EFI programs. The early boot stage imports this file, so it needs no library. */

/** A part of a file. */
export interface Extent {
  readonly offset: number;
  readonly length: number;
}

/** Magic numbers and offsets in the headers. The DOS header has the offset of the PE header. */
const DOS = { magic: 0x5a4d, peAt: 0x3c } as const;
const PE = { magic: 0x4550, sections: 6, optionalBytes: 20, optional: 24 } as const;
/** Offsets in the optional header. */
export const OPTIONAL = {
  initializedBytes: 8,
  sectionAlignment: 32,
  fileAlignment: 36,
  imageBytes: 56,
  headerBytes: 60,
  checksum: 64,
  /** Offset and length of the signatures at the end of the file. */
  certificates: 144,
} as const;
/** Offsets in the section table. */
export const SECTION = {
  size: 40,
  virtualBytes: 8,
  address: 12,
  fileBytes: 16,
  fileAt: 20,
  flags: 36,
} as const;

export interface PeHeaders {
  readonly view: DataView<ArrayBuffer>;
  /** Offset of the number of sections. */
  readonly countAt: number;
  readonly count: number;
  /** Offset of the optional header. */
  readonly optional: number;
  /** Offset of the section table. */
  readonly table: number;
}

/**
 * Finds the headers of a program. `operation` and `name` are for the error.
 *
 * @throws {SyntaxError} when it is not an EFI program
 */
export function peHeaders(
  program: Uint8Array<ArrayBuffer>,
  operation: string,
  name = "it",
): PeHeaders {
  const view = new DataView(program.buffer, program.byteOffset, program.byteLength);
  const pe = program.length < 64 || view.getUint16(0, true) !== DOS.magic
    ? program.length
    : view.getUint32(DOS.peAt, true);
  if (pe + PE.optional > program.length || view.getUint32(pe, true) !== PE.magic) {
    throw new SyntaxError(`Cannot ${operation}: ${name} is not an EFI program`);
  }
  const optional = pe + PE.optional;
  const countAt = pe + PE.sections;
  const count = view.getUint16(countAt, true);
  const table = optional + view.getUint16(pe + PE.optionalBytes, true);
  return { view, countAt, count, optional, table };
}

/** Returns where a section is in the file. Undefined if it is missing, or for other files. */
export function findSection(head: Uint8Array<ArrayBuffer>, name: string): Extent | undefined {
  if (head[0] !== (DOS.magic & 0xff) || head[1] !== DOS.magic >> 8) return undefined;
  const { view, count, table } = peHeaders(head, `find the section ${name}`);
  for (let at = table; at < table + count * SECTION.size; at += SECTION.size) {
    const found = new TextDecoder().decode(head.subarray(at, at + SECTION.virtualBytes));
    if (found.replaceAll("\0", "") !== name) continue;
    const field = (offset: number) => view.getUint32(at + offset, true);
    return { offset: field(SECTION.fileAt), length: field(SECTION.fileBytes) };
  }
  return undefined;
}

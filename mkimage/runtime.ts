/** Erases data that a node never reads from its copy of Deno. All code stays where it is. */
import { Buffer } from "node:buffer";

/** What this release of Deno embeds. After an update, check that `deno run` needs none of them. */
const FRAMES = 234;

const MAGIC = 0xfd2f_b528;
const RUN_LENGTH_BLOCK = 1;

/**
 * Returns a copy of Deno with zeros in place of the TypeScript compiler, its type declarations and
 * the launchers of desktop programs. Only commands such as `deno check` unpack these zstd frames.
 *
 * @throws {Error} if it embeds another number of files than the known one
 */
export function withoutTools(deno: Uint8Array, expected = FRAMES): Uint8Array {
  const bytes = deno.slice();
  const view = new DataView(bytes.buffer);
  let frames = 0;
  for (let at = 4; (at = bytes.indexOf(MAGIC & 0xff, at)) >= 0 && at + 16 < bytes.length; at++) {
    const end = frameEnd(view, at);
    if (end === undefined) continue;
    bytes.fill(0, at, end);
    frames++;
  }
  if (frames === expected) return bytes;
  throw new Error(
    `Cannot remove the tools from Deno: it embeds ${frames} compressed files instead of ` +
      `${expected}; check what they are, and update mkimage/runtime.ts`,
  );
}

/** Returns the end of the zstd frame (RFC 8878) at `start`, if its original size precedes it. */
function frameEnd(view: DataView, start: number): number | undefined {
  if (view.getUint32(start, true) !== MAGIC) return undefined;
  const flags = view.getUint8(start + 4);
  const isSingleSegment = (flags & 0x20) !== 0;
  const sizeAt = start + (isSingleSegment ? 5 : 6);
  const sizes = [
    view.getUint8(sizeAt),
    view.getUint16(sizeAt, true) + 256,
    view.getUint32(sizeAt, true),
  ];
  if (sizes[flags >> 6] !== view.getUint32(start - 4, true)) return undefined;
  for (let at = sizeAt + 2 ** (flags >> 6); at + 4 <= view.byteLength;) {
    const header = view.getUint32(at, true) & 0xff_ffff;
    at += 3 + ((header >> 1 & 3) === RUN_LENGTH_BLOCK ? 1 : header >> 3);
    // The last block may be followed by a checksum of four bytes.
    if (header & 1) return at + (flags & 4);
  }
  return undefined;
}

/** The format in the header of an ICU data file, and its offset there. */
const ICU_FORMAT = { text: "\x14\0\0\0\0\0\x02\0CmnD", offset: 4 } as const;

/** Dictionaries for finding words, converters that V8 does not use, and languages but English. */
const UNUSED_ICU_FILE = /\.(dict|cnv)$|\/(?!en[._]|res_index)[a-z]{2,3}(_\w+)?\.res$/;

/**
 * Returns a copy of Deno with zeros in place of ICU's data for other languages than English.
 *
 * @throws {Error} if it has no ICU data
 */
export function withoutLanguages(deno: Uint8Array): Uint8Array {
  const bytes = Buffer.from(deno);
  const header = bytes.indexOf(ICU_FORMAT.text, 0, "latin1") - ICU_FORMAT.offset;
  if (header < 0) throw new Error("Cannot remove languages from Deno: it has no ICU data");
  // The table has a count, then the offsets of the name and of the content of each file.
  const table = header + bytes.readUInt16LE(header);
  const position = (field: number) => table + bytes.readUInt32LE(table + 4 + 4 * field);
  // The size of the last file is unknown.
  for (let i = 0; i < bytes.readUInt32LE(table) - 1; i++) {
    const name = bytes.toString("latin1", position(2 * i), bytes.indexOf(0, position(2 * i)));
    if (UNUSED_ICU_FILE.test(name)) bytes.fill(0, position(2 * i + 1), position(2 * i + 3));
  }
  return bytes;
}

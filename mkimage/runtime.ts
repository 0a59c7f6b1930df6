/**
 * Removes development tools from the Deno of a node. Deno embeds the TypeScript compiler, its type
 * declarations and the launchers of desktop programs as zstd frames, each after its original size.
 * Only commands such as `deno check` unpack them, and they cannot be compressed any further.
 */

/** What this release of Deno embeds. After an update, check that `deno run` needs none of them. */
const FRAMES = 234;

const MAGIC = 0xfd2f_b528;
const RUN_LENGTH_BLOCK = 1;

/**
 * Returns a copy of Deno with zeros in place of the embedded tools. All code stays where it is.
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

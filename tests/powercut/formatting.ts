/** Finds the part of a recording in which volumes are formatted. */
import type { BlockFile } from "$lib/disk/mod.ts";
import type { Epoch } from "./cuts.ts";

/** Start of the marker on a volume while it is being formatted. */
const MARKER = "NODENOTE format ";

/** Returns the epochs from the first to the last write of each formatting. */
export async function epochsOfFormatting(
  log: Pick<BlockFile, "read">,
  epochs: readonly Epoch[],
): Promise<number[]> {
  const found: number[] = [];
  const markedOffsets = new Set<number>();
  for (const [i, { writes }] of epochs.entries()) {
    let isFormatting = markedOffsets.size > 0;
    for (const { kind, offset, dataAt } of writes) {
      if (kind !== "write") continue;
      const start = new TextDecoder("latin1").decode(await log.read(dataAt, MARKER.length));
      if (start === MARKER) markedOffsets.add(offset);
      else markedOffsets.delete(offset);
      isFormatting ||= markedOffsets.size > 0;
    }
    if (isFormatting) found.push(i);
  }
  return found;
}

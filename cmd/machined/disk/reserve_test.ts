import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { releaseReservedSpace, reserveSpace } from "./ephemeral.ts";

const XFS = 0x58465342;
const TMPFS = 0x01021994;
const signal = new AbortController().signal;

/** Runs `reserveSpace` with a fake filesystem. Returns the reserved size and the log. */
async function reserveAndRelease(
  filesystem: { readonly type: number; readonly availableBytes: number },
): Promise<{ bytes: number | undefined; lines: string[]; released: boolean }> {
  await using directory = await tempDir("reserve-test-");
  const path = join(directory.path, "system", "reserve");
  const lines: string[] = [];
  await reserveSpace({ log: (line) => lines.push(line), path, space: () => filesystem }).run(
    signal,
  );
  const bytes = await Deno.stat(path).then(({ size }) => size, () => undefined);
  await releaseReservedSpace({ path }).run(signal);
  const released = await Deno.stat(path).then(() => false, () => true);
  return { bytes, lines, released };
}

Deno.test("reserveSpace() reserves 16 MiB, and releaseReservedSpace() releases them", async () => {
  const { bytes, lines, released } = await reserveAndRelease({
    type: XFS,
    availableBytes: 2 ** 30,
  });
  assert.deepEqual([bytes, lines, released], [16 * 2 ** 20, [], true]);
});

Deno.test("reserveSpace() reserves nothing on a nearly full disk, and logs how to free space", async () => {
  const { bytes, lines } = await reserveAndRelease({ type: XFS, availableBytes: 100 * 2 ** 20 });
  assert.equal(bytes, undefined);
  assert.match(
    lines.join(),
    /nearly full \(100 MiB left\); free some space, or .*reset --reboot .*EPHEMERAL/,
  );
});

Deno.test("reserveSpace() reserves nothing if /var is a tmpfs", async () => {
  const { bytes, lines } = await reserveAndRelease({ type: TMPFS, availableBytes: 2 ** 30 });
  assert.deepEqual([bytes, lines], [undefined, []]);
});

Deno.test("reserveSpace() logs I/O errors and does not stop the boot", async () => {
  const lines: string[] = [];
  const log = (line: string) => void lines.push(line);
  await reserveSpace({ log, path: "/proc/reserve/file" }).run(signal);
  assert.match(lines.join(), /^Cannot reserve space on \/var: /);
});

/**
 * Copies disks that were not shut down cleanly, and reads files from their partitions with
 * third-party tools.
 */
import { dirname, join } from "node:path";
import { type GptPartition, openBlockFile } from "$lib/disk/mod.ts";
import { run } from "../../mkimage/tools.ts";

/** Copies a disk image as a sparse file. */
export async function copyDisk(from: string, to: string): Promise<void> {
  await run("cp", ["--sparse=always", "--reflink=auto", from, to]);
}

/** Copies a partition to a sparse file. */
export async function extract(
  disk: string,
  partition: GptPartition,
  output: string,
): Promise<void> {
  const { firstSector, lastSector } = partition;
  const mib = (sectors: number) => String(sectors * 512 / 2 ** 20);
  await run("dd", [
    ...[`if=${disk}`, `of=${output}`, "bs=1M", "conv=sparse", "status=none"],
    ...[`skip=${mib(firstSector)}`, `count=${mib(lastSector - firstSector + 1)}`],
  ]);
  // Trailing zeros were omitted.
  await Deno.truncate(output, (lastSector - firstSector + 1) * 512);
}

/**
 * Messages of fsck.vfat about a filesystem that was not unmounted: the dirty flag and lost
 * clusters.
 */
const HARMLESS = [
  /^fsck\.fat /,
  /^Dirty bit is set\. Fs was not properly unmounted/,
  /^ *Automatically removing dirty bit/,
  /^Reclaimed \d+ unused clusters? \(\d+ bytes\)/,
  /^Free cluster summary (wrong|uninitialized) /,
  /^Orphaned long file name part /,
  // The dirty flag is only in the first of the two boot sectors, at offset 65.
  /^There are differences between boot sector and its backup\.$/,
  /^This is mostly harmless\. Differences: \(offset:original\/backup\)$/,
  /^ *65:0[01]\/0[01]$/,
  /^ *Not automatically fixing this\.$/,
  // Every program reads the first FAT. The second one is written later.
  /^FATs differ but appear to be intact/,
  /^ *Using first FAT/,
  /^ *Auto-(correcting|deleting)/,
  /^ *Setting\.?$/,
  /^Leaving filesystem unchanged/,
  /: \d+ files, \d+\/\d+ clusters$/,
  /^\s*$/,
];

/**
 * Returns the problems of a FAT filesystem, except those that are normal after a power failure. A
 * file that was being written may be damaged, but not those in `needed` or their directories.
 */
export function vfatFaults(report: string, needed: readonly string[]): string[] {
  const paths = needed.map((path) => `${path.toUpperCase()}/`);
  const faults: string[] = [];
  let place = "";
  for (const line of report.split("\n")) {
    if (line.startsWith("/")) place = line.trim().toUpperCase();
    else if (!line.startsWith(" ")) place = "";
    const isUnneededFile = place !== "" && !paths.some((path) => path.startsWith(`${place}/`)) &&
      !/share clusters/.test(line);
    if (!isUnneededFile && !HARMLESS.some((pattern) => pattern.test(line))) {
      faults.push(line.trim());
    }
  }
  return faults;
}

/** Checks the FAT filesystem in a file with fsck.vfat. */
export async function checkVfat(file: string, needed: readonly string[]): Promise<string[]> {
  const { stdout, stderr } = await new Deno.Command("/sbin/fsck.vfat", {
    args: ["-n", file],
    env: { LC_ALL: "C.UTF-8" },
  }).output();
  const decoder = new TextDecoder();
  return vfatFaults(decoder.decode(stdout) + decoder.decode(stderr), needed);
}

/** Returns the paths of all files on the FAT filesystem in a file. */
export async function vfatPaths(file: string): Promise<string[]> {
  const env = { MTOOLS_SKIP_CHECK: "1" };
  const list = await run("mdir", ["-i", file, "-/", "-a", "-b", "::/"], { env });
  return list.split("\n").map((line) => line.trim().replace(/^::/, ""))
    .filter((path) => path !== "" && !path.endsWith("/"));
}

/** Returns the content of a file on the FAT filesystem in a file. */
export async function vfatFile(file: string, path: string): Promise<Uint8Array<ArrayBuffer>> {
  const copy = join(dirname(file), "copy");
  const env = { MTOOLS_SKIP_CHECK: "1" };
  await run("mcopy", ["-n", "-o", "-i", file, `::${path}`, copy], { env });
  return await Deno.readFile(copy);
}

/**
 * Returns the content of a file on the XFS filesystem in a file. The kernel replays the journal
 * first, as at the next boot. Returns undefined if there is no such file or no filesystem. Requires
 * root.
 */
export async function xfsFile(file: string, name: string): Promise<Uint8Array | undefined> {
  await using blockFile = await openBlockFile(file);
  if (new TextDecoder("latin1").decode(await blockFile.read(0, 4)) !== "XFSB") return undefined;
  const target = await Deno.makeTempDir({ prefix: "powercut-" });
  try {
    // Use a separate mount namespace, so that nothing stays mounted after an error.
    const script = 'mount -t xfs -o loop,nouuid "$1" "$2" && { cat "$2/$3" || exit 44; }';
    const { code, stdout, stderr } = await new Deno.Command("unshare", {
      args: ["--mount", "--propagation", "private", "sh", "-c", script, "sh", file, target, name],
    }).output();
    if (code === 44) return undefined;
    if (code !== 0) throw new Error(new TextDecoder().decode(stderr).trim());
    return stdout;
  } finally {
    await Deno.remove(target);
  }
}

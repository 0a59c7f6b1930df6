/** GRUB and the firmware of boards, from Debian's packages. */
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { type Board, BOARDS, firmwarePart, type FirmwareSource } from "$lib/board/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { INSTALLER } from "$lib/image/mod.ts";
import { DebianArchive, fetchDebian } from "../archives.ts";
import { sha256 } from "../files.ts";
import { readLock } from "../lock.ts";
import { type Flavor, isFirmware, type Lock, lockedPackage } from "../packages.ts";
import { unpackIntoCache } from "../tools.ts";
import { readBoardGrub } from "./grub.ts";

type Files = Readonly<Record<string, Uint8Array<ArrayBuffer>>>;

/** What a release needs to start on boards. */
export interface BoardFiles {
  /** The boards that it can run on. */
  readonly boards: readonly Board[];
  /** GRUB and the firmware, by their names in an installer image. */
  readonly parts: Files;
  /** Their licences, by the name of the package. */
  readonly licences: Files;
}

/** Returns the files for an arm64 release. Only the flavor `metal` has the drivers of boards. */
export async function readBoardFiles(flavor: Flavor, cache: string): Promise<BoardFiles> {
  const boards = BOARDS.filter(({ compatible }) => flavor === "metal" || compatible.length === 0);
  const grub = await readBoardGrub(cache);
  const parts = { [INSTALLER.boardBootloader as string]: grub.program };
  const licences: Record<string, Uint8Array<ArrayBuffer>> = { grub: grub.licence };
  const lock = await readLock(ARCHS.arm64);
  for (const { name: board, firmware } of boards) {
    for (const [name, source] of Object.entries(firmware)) {
      if ("text" in source) {
        parts[firmwarePart(board, name)] = new TextEncoder().encode(source.text);
        continue;
      }
      const [owner, path] = placeOf(source, lock);
      const directory = await extract(owner, lock, cache);
      parts[firmwarePart(board, name)] = await Deno.readFile(join(directory, sha256(path)));
      licences[owner] = await Deno.readFile(join(directory, sha256(licencePath(owner))));
    }
  }
  return { boards, parts, licences };
}

/** Returns the package that has a file, and its path there. */
function placeOf(
  source: Exclude<FirmwareSource, { text: string }>,
  { kernels: { metal } }: Lock,
): [name: string, path: string] {
  if ("package" in source) return [source.package, source.path];
  return [metal, `usr/lib/${metal}/${source.deviceTree}`];
}

function licencePath(name: string): string {
  return `usr/share/doc/${name}/copyright`;
}

/**
 * Returns a directory with the files that boards need from a package, named by the hashes of their
 * paths. It is kept, because unpacking the kernel takes ten seconds.
 */
async function extract(name: string, lock: Lock, cache: string): Promise<string> {
  const paths = BOARDS.flatMap(({ firmware }) => Object.values(firmware))
    .flatMap((source) => "text" in source ? [] : [placeOf(source, lock)])
    .flatMap(([owner, path]) => owner === name ? [path] : []).concat(licencePath(name));
  const key = sha256(JSON.stringify([lockedPackage(lock, "debian", name), paths])).slice(0, 16);
  const directory = join(cache, `board-${key}`);
  await unpackIntoCache({
    directory,
    lock: "board",
    isPresent: () => exists(directory),
    async unpack(work) {
      const archive = new DebianArchive(cache, lock.arch, isFirmware(name));
      await fetchDebian([name], lock, cache, work, () => {}, archive);
      for (const path of paths) await Deno.rename(join(work, name, path), join(work, sha256(path)));
      await Deno.remove(join(work, name), { recursive: true });
    },
  });
  return directory;
}

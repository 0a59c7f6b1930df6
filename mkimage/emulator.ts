/** A newer QEMU for amd64, if that of the host emulates slowly. For arm64 it is not faster. */
import { join } from "node:path";
import { exists, writeAtomically } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Archive, downloadSnapshot, fetchLocked } from "./archives.ts";
import type { Locked } from "./packages.ts";
import { CACHE } from "./paths.ts";
import { run, unpackIntoCache } from "./tools.ts";

/** The first QEMU that emulates the SHA instructions, which speed up unpacking images the most. */
const FAST_QEMU = [8, 2] as const;

const QEMU_VERSION = "1:10.0.2+ds-2+deb13u1~bpo12+1";
/** Packages of bookworm-backports, and their files in the archive. */
const QEMU_PACKAGES: Readonly<Record<string, Locked & { readonly file: string }>> = {
  "qemu-system-x86": {
    version: QEMU_VERSION,
    sha256: "4a6b1856c8b0d7df4ff8e70249e12c473ccf8d516aadb4ae14d3d938faed0c65",
    file: "q/qemu/qemu-system-x86_10.0.2+ds-2+deb13u1~bpo12+1_amd64.deb",
  },
  "qemu-system-data": {
    version: QEMU_VERSION,
    sha256: "2d831088187087013b3fcbd19bdfb955b182a2d5a08f6dafa0ad1c6d2007fb4e",
    file: "q/qemu/qemu-system-data_10.0.2+ds-2+deb13u1~bpo12+1_all.deb",
  },
  seabios: {
    version: "1.16.3-2~bpo12+1",
    sha256: "48390d0a534c66d11789e39518aa219773a9d3677b29fe1af8799dfb563ec713",
    file: "s/seabios/seabios_1.16.3-2~bpo12+1_all.deb",
  },
};

/**
 * Backports, which apt does not use by default. Replaced versions come from snapshot.debian.org.
 */
const BACKPORTS: Archive = {
  name: "debian",
  async download(name, version, directory) {
    const url = `http://deb.debian.org/debian/pool/main/${QEMU_PACKAGES[name]!.file}`;
    const response = await fetch(url, { signal: AbortSignal.timeout(60_000) });
    if (response.ok && response.body) {
      await Deno.writeFile(join(directory, `${name}.deb`), response.body);
      return `${name}.deb`;
    }
    await response.body?.cancel();
    const file = await downloadSnapshot(name, version, directory);
    if (file === undefined) throw new Error(`${url} responds with HTTP status ${response.status}`);
    return file;
  },
};

/**
 * Returns whether the output of `qemu-system-x86_64 --version` is new enough to be used as it is.
 */
export function isFastQemu(text: string): boolean {
  const [, major = "0", minor = "0"] = /version (\d+)\.(\d+)/.exec(text) ?? [];
  return Number(major) > FAST_QEMU[0] ||
    (Number(major) === FAST_QEMU[0] && Number(minor) >= FAST_QEMU[1]);
}

/**
 * Unpacks the newer QEMU into the cache if the host's is old. `hostPath` returns a PATH with it.
 * Continues with the host's QEMU when this fails, because that only takes longer.
 */
export async function installEmulator(say: (line: string) => void): Promise<void> {
  if (Deno.build.os !== "linux" || Deno.build.arch !== "x86_64") return;
  const directory = join(CACHE, "qemu-10.0.2");
  const isUnpacked = () => exists(directory);
  if (await isUnpacked()) return;
  if (isFastQemu(await run("qemu-system-x86_64", ["--version"]).catch(() => ""))) return;
  try {
    await unpackIntoCache({
      directory,
      lock: "qemu",
      isPresent: isUnpacked,
      async unpack(work) {
        say("unpacking QEMU 10.0.2, which is faster at emulation than this host's QEMU");
        await unpackEmulator(work);
      },
    });
  } catch (error) {
    say(`using this host's QEMU, which is slower at emulation: ${messageOf(error)}`);
  }
}

async function unpackEmulator(directory: string): Promise<void> {
  for (const [name, locked] of Object.entries(QEMU_PACKAGES)) {
    await run("dpkg-deb", ["-x", await fetchLocked(BACKPORTS, name, locked, CACHE), directory]);
  }
  const program = join(directory, "bin", "qemu-system-x86_64");
  await Deno.mkdir(join(directory, "bin"));
  // The program looks for firmware in the directories of the package. Network cards use the host's.
  const script = `#!/bin/sh
root=$(dirname "$(dirname "$0")")/usr
exec "$root/bin/qemu-system-x86_64" -L "$root/share/qemu" -L "$root/share/seabios" \\
  -L /usr/share/qemu -L /usr/lib/ipxe/qemu "$@"
`;
  await writeAtomically(program, script, 0o755);
  // Fails if the host lacks a library.
  await run(program, ["--version"]);
}

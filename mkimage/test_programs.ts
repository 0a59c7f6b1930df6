/** Unpacks the programs that tests need into the cache. This doesn't require root. */
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists, tempDir, writeAtomically } from "$lib/files/mod.ts";
import { TEST_PROGRAMS, type TestProgram, testProgramDirectory } from "$lib/files/test_programs.ts";
import { messageOf } from "$lib/text/mod.ts";
import { run, simulateInstall, unpackIntoCache } from "./tools.ts";

/** Unpacks the missing programs. If one fails, it reports that and continues with the others. */
export async function unpackTestPrograms(say: (line: string) => void): Promise<void> {
  const missing: TestProgram[] = [];
  for (const name of Object.keys(TEST_PROGRAMS) as TestProgram[]) {
    if (!await exists(testProgramDirectory(name))) missing.push(name);
  }
  if (missing.length === 0) return;
  say(`unpacking ${missing.map((name) => TEST_PROGRAMS[name]).join(", ")} into the cache`);
  await using lists = await tempDir("apt-");
  const options = await downloadLists(lists.path);
  for (const name of missing) {
    const directory = testProgramDirectory(name);
    await unpackIntoCache({
      directory,
      lock: name,
      isPresent: () => exists(directory),
      unpack: (work) => unpackProgram(name, work, options),
    }).catch((error) => {
      say(`tests that need ${name} will be skipped unless this host has it: ${messageOf(error)}`);
    });
  }
}

/**
 * Downloads package lists, because the host's may be outdated and only root can update them.
 * Returns the options that make apt use them.
 */
async function downloadLists(directory: string): Promise<string[]> {
  await Deno.mkdir(join(directory, "lists", "partial"), { recursive: true });
  const options = [
    `Dir::State::lists=${join(directory, "lists")}`,
    `Dir::Cache=${directory}`,
    "Dir::Cache::pkgcache=pkgcache.bin",
    "APT::Sandbox::User=root",
  ].flatMap((option) => ["-o", option]);
  // An unrelated package source may be broken. If ours is, the download fails later.
  await run("apt-get", [...options, "update"]).catch(() => {});
  return options;
}

/** Unpacks a program's package and the dependencies that this host lacks. */
async function unpackProgram(
  name: TestProgram,
  directory: string,
  options: readonly string[],
): Promise<void> {
  const { installs } = await simulateInstall([TEST_PROGRAMS[name]], [...options, "--reinstall"]);
  await using downloads = await tempDir("packages-");
  await run("apt-get", [...options, "download", ...installs], { cwd: downloads.path });
  for (const file of await readdir(downloads.path)) {
    await run("dpkg-deb", ["-x", join(downloads.path, file), directory]);
  }
  const launcher = `#!/bin/sh
root=$(dirname "$0")
export PATH="$root/usr/sbin:$root/usr/bin:$root/sbin:$root/bin:$PATH"
export LD_LIBRARY_PATH="$root/usr/lib/${HOST_ARCH.triplet}:$root/lib/${HOST_ARCH.triplet}"
export RSYSLOG_MODDIR="$root/usr/lib/${HOST_ARCH.triplet}/rsyslog"
exec ${name} "$@"
`;
  await writeAtomically(join(directory, name), launcher, 0o755);
}

/**
 * Programs that only tests need, and whose Debian packages would start or enable a service. Setup
 * unpacks them into the cache instead of installing them.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { cacheDirectory } from "./host_cache.ts";

/** The Debian package of each program. */
export const TEST_PROGRAMS = {
  chronyd: "chrony",
  "docker-registry": "docker-registry",
  promtool: "prometheus",
  rsyslogd: "rsyslog",
  // It depends on GnuPG, which enables sockets for every user.
  skopeo: "skopeo",
  udevadm: "udev",
  wg: "wireguard-tools",
} as const;

/** The name of an unpacked program. */
export type TestProgram = keyof typeof TEST_PROGRAMS;

/** Returns the directory with a program's package files and a launcher script of the same name. */
export function testProgramDirectory(name: TestProgram): string {
  return join(cacheDirectory(Deno.env.toObject()), "test-programs", name);
}

/** Returns the path of the unpacked program. If there is none, returns `name` to use the host's. */
export function testProgram(name: TestProgram): string {
  return unpackedFile(name, name) ?? name;
}

/** Finds a file that was unpacked with a program. Newer releases have moved `path` below /usr. */
export function unpackedFile(name: TestProgram, path: string): string | undefined {
  const directory = testProgramDirectory(name);
  return [join(directory, path), join(directory, "usr", path)].find(existsSync);
}

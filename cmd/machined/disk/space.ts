/** Checks that the volumes of the node work and have space. */
import { type FilesystemSpace, filesystemSpace } from "$ffi/mount.ts";
import { weak } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { type ProblemCheck, Service } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { STATE_DIRECTORY } from "../config/state_volume.ts";
import type { SavedConfig } from "../config/store.ts";

/** A volume is almost full below this share of free space. The kubelet evicts pods well before. */
const FREE_SHARE = 0.05;

type SpaceOf = (path: string) => Pick<FilesystemSpace, "availableBytes" | "sizeBytes">;

/** Returns the check of /var and STATE. */
export function spaceCheck(saved: Pick<SavedConfig, "available">): ProblemCheck {
  return {
    name: "disk.SpaceCheckController",
    // It starts when /var is mounted.
    inputs: [weak(Service, "cri")],
    periodMs: { failing: 10_000, healthy: 60_000 },
    find: async () => [
      ...await volumeProblems("/var", "disk.full"),
      ...saved.available ? await volumeProblems(STATE_DIRECTORY, "disk.stateFull") : [],
    ],
  };
}

/**
 * Returns whether the volume of `directory` is almost full or has failed. After a failure, XFS
 * refuses every access until the next mount.
 */
export async function volumeProblems(
  directory: string,
  code: "disk.full" | "disk.stateFull",
  spaceOf: SpaceOf = filesystemSpace,
): Promise<Problem[]> {
  try {
    (await Deno.open(directory)).close();
    const { availableBytes, sizeBytes } = spaceOf(directory);
    // Before it is mounted, the directory is on the read-only root, which has no free space.
    if (availableBytes >= sizeBytes * FREE_SHARE || await isOnRoot(directory)) return [];
    const [free, size] = [availableBytes, sizeBytes].map((bytes) => Math.floor(bytes / 2 ** 20));
    return [{ code, subject: "", detail: `${directory} has ${free} of ${size} MiB free` }];
  } catch (error) {
    const detail = `${directory} cannot be used: ${messageOf(error)}`;
    return [{ code: "disk.failed", subject: directory, detail }];
  }
}

async function isOnRoot(directory: string): Promise<boolean> {
  return (await Deno.stat(directory)).dev === (await Deno.stat("/")).dev;
}

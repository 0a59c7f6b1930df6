/** Helpers for tests of files on STATE. */
import { StateVolume } from "./state_volume.ts";

/** Returns a STATE volume in `directory`, which counts as mounted while `isMounted` says so. */
export function testVolume(directory: string, isMounted = () => true): StateVolume {
  return Object.defineProperty(new StateVolume(directory), "available", { get: isMounted });
}

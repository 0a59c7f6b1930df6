/** STATE and EPHEMERAL of a node without disks: directories that the host has mounted. */
import { STATE_DIRECTORY } from "../config/state_volume.ts";
import type { SavedConfig } from "../config/store.ts";
import type { Task } from "../init/sequencer.ts";

const DIRECTORIES: Readonly<Record<string, string>> = { EPHEMERAL: "/var", STATE: STATE_DIRECTORY };

export function openStateDirectory(saved: Pick<SavedConfig, "open">): Task {
  return { name: "openStateDirectory", run: () => saved.open("a host directory") };
}

/**
 * Empties the volumes with these labels, or both without labels. Everything that was mounted in
 * them must be unmounted.
 */
export function emptyDirectories(
  saved: Pick<SavedConfig, "close">,
  labels: readonly string[],
  directories = DIRECTORIES,
): Task {
  return {
    name: "emptyDirectories",
    async run() {
      saved.close();
      for (const [label, directory] of Object.entries(directories)) {
        if (labels.length > 0 && !labels.includes(label)) continue;
        for (const { name } of await Array.fromAsync(Deno.readDir(directory))) {
          await Deno.remove(`${directory}/${name}`, { recursive: true });
        }
      }
    },
  };
}

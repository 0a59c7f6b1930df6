/** Removes a checkpoint that keeps the kubelet from starting, as each boot does. */
import { exists, removeIfPresent } from "$lib/files/mod.ts";
import { advice, damageSymptoms, problemType } from "$lib/problems/mod.ts";
import { ASSIGNMENT_FILES } from "../kubernetes/kubelet/pods.ts";
import type { Damage, DamageFinder } from "./damage.ts";

export interface CheckpointDeps {
  readonly directory: string;
  /** Calls `listener` with each new line in the log of the kubelet. */
  readonly listen: (listener: (line: string) => void) => void;
}

/** The error of the CPU manager and of the memory manager, which also names the file. */
const REFUSAL = "could not restore state from checkpoint";

export function damagedCheckpoints({ directory, listen }: CheckpointDeps): DamageFinder {
  const refused = new Set<string>();
  listen((line) => {
    if (!line.includes(REFUSAL)) return;
    for (const name of ASSIGNMENT_FILES) if (line.includes(name)) refused.add(name);
  });
  return async ({ problems }) => {
    // The kubelet may have refused a good file during a trial that was then rolled back.
    const isDown = problems.some(({ code, subject }) =>
      problemType(code).area === "service" && code !== "service.restarted" && subject === "kubelet"
    );
    if (!isDown) refused.clear();
    const found: Damage[] = [];
    for (const name of refused) {
      const path = `${directory}/${name}`;
      if (!await exists(path)) continue;
      found.push({
        subject: name,
        detail: `the kubelet cannot load its checkpoint file ${path}`,
        done: "removed that file",
        explains: damageSymptoms(name),
        remedy: advice("repair.reboot"),
        delayMs: 0,
        async repair() {
          await removeIfPresent(path);
          refused.delete(name);
        },
      });
    }
    return found;
  };
}

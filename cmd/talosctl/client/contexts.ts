/** Adds contexts to the user's talosconfig. */
import { changeTalosconfig, mergeTalosconfig, type Talosconfig } from "$lib/talosconfig/mod.ts";

/**
 * Merges contexts into the talosconfig at `path`. Returns the name of the context that is then
 * current.
 */
export async function mergeContexts(path: string, added: Talosconfig, { overwrite = false, say }: {
  readonly overwrite?: boolean;
  /** Called with a line for each renamed context. */
  readonly say: (line: string) => void;
}): Promise<string> {
  const { current } = await changeTalosconfig(Deno, path, (base) => {
    const { config, renames } = mergeTalosconfig(base, added, { overwrite });
    for (const { from, to } of renames) say(`renamed talosconfig context "${from}" -> "${to}"`);
    return config;
  });
  return current;
}

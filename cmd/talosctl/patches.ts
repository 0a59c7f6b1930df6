/** Reads the values of `--patch` and `--config-patch`. */
import { applyPatch, configOfResource, parsePatch, type PatchOperation } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { textOrFile } from "./files.ts";

/**
 * Returns the operations of all patches in their order. A patch is a text, `@FILE` or `FILE`. An
 * empty text is none, as in Talos 0.9.
 *
 * @throws {SyntaxError} that says which of several patches is invalid
 */
export async function readPatches(patches: readonly string[]): Promise<PatchOperation[]> {
  const operations: PatchOperation[] = [];
  for (const [index, given] of patches.entries()) {
    if (given === "") continue;
    const isFile = /^[^\s@[{]\S*$/.test(given) && await Deno.stat(given).catch(() => false);
    const patch = isFile ? `@${given}` : given;
    const text = await textOrFile(patch);
    try {
      operations.push(...parsePatch(text));
    } catch (cause) {
      if (patches.length === 1) throw cause;
      // The text of a patch can contain secrets.
      const name = patch.startsWith("@")
        ? `"${patch.slice(1)}"`
        : `patch ${index + 1} of ${patches.length}`;
      throw new SyntaxError(`${messageOf(cause)} (in ${name})`, { cause });
    }
  }
  return operations;
}

/** Returns the configuration in the text of a file, with these patches. */
export async function patchedConfig(text: string, patches: readonly string[]): Promise<string> {
  const config = configOfResource(text).replace(/^\n+/, "");
  if (config === "") throw new Error("the configuration file is empty");
  const operations = await readPatches(patches);
  return operations.length === 0 ? config : applyPatch(config, operations);
}

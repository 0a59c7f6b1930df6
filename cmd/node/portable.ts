/**
 * Entry point of an image, in which each role has its own bundle next to this file, also inside a
 * compiled program. The runtime reads and parses a whole file before it runs any of it, and the
 * largest role is fifty times the size of the smallest.
 *
 * @module
 */
import { dispatch } from "./dispatch.ts";

const load = (name: string) => import(new URL(`${name}.js`, import.meta.url).href);

if (Deno.build.standalone) {
  // TMPDIR points to the read-only code cache, which the runtime has already loaded.
  Deno.env.delete("TMPDIR");
  if (Deno.args[1] === "--warm") loadChunks(Deno.args[0]!);
}

/**
 * Requests the files that a role would import later. A compiled program caches only the modules
 * that it requests before it first waits, and nothing at all if it requests one of them twice.
 */
function loadChunks(role: string): void {
  for (const file of Deno.readDirSync(import.meta.dirname!)) {
    const name = file.name.replace(/\.js$/, "");
    if (name.startsWith(`${role}.`)) void load(name);
  }
}

await dispatch({ role: load, worker: load });

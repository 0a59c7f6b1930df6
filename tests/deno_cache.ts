/** Deno's cache for programs that tests start from their sources. */
import { homedir } from "node:os";
import { join } from "node:path";

const CACHES = Deno.build.os === "darwin"
  ? join(homedir(), "Library/Caches")
  : Deno.env.get("XDG_CACHE_HOME") ?? join(homedir(), ".cache");

/**
 * The cache of this process. With another HOME and without this variable, Deno downloads all npm
 * packages again.
 */
export const DENO_DIR = Deno.env.get("DENO_DIR") ?? join(CACHES, "deno");

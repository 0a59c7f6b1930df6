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

/**
 * The environment of talosctl in tests. Most users have no extra CAs, and without any, the runtime
 * ignores some TLS options.
 */
export const USER_ENV = { DENO_DIR, NODE_EXTRA_CA_CERTS: "" } as const;

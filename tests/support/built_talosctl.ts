/** The talosctl that tests start. */
import { fileURLToPath } from "node:url";

/**
 * The runner sets this to the path of a bundle or a compiled program. That's the code that users
 * get, and it starts twice as fast as the sources.
 */
export const TALOSCTL_VARIABLE = "TEST_TALOSCTL";

const PATH = Deno.env.get(TALOSCTL_VARIABLE) ??
  fileURLToPath(new URL("../../cmd/talosctl/main.ts", import.meta.url));

/** The program and the first arguments that start talosctl. */
export const TALOSCTL: readonly [string, ...string[]] = /\.[jt]s$/.test(PATH)
  ? [Deno.execPath(), "run", "-A", "--quiet", PATH]
  : [PATH];

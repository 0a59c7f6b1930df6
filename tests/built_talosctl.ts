/** The talosctl that tests start. */
import { fileURLToPath } from "node:url";

/** The runner puts the path of a bundle here. Users get that code, and it starts twice as fast. */
export const BUNDLE_VARIABLE = "TEST_TALOSCTL";

/** The bundle of this run, or else the entry point of the sources. */
export const MAIN: string = Deno.env.get(BUNDLE_VARIABLE) ??
  fileURLToPath(new URL("../cmd/talosctl/main.ts", import.meta.url));

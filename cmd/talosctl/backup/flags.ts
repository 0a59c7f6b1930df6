import { flag } from "$lib/cli/mod.ts";

/** The flags of all commands that replace the data of etcd members. */
export const REPLACE_FLAGS = {
  yes: flag.boolean("do not ask before data is replaced", { short: "y" }),
  saveDir: flag.string("where the present data is saved", { shownFallback: "~/.talos/etcd" }),
  timeout: flag.duration("how long to wait for each step", { fallback: 15 * 60_000 }),
};

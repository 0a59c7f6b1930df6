import { flag } from "$lib/cli/mod.ts";

export const ALLOW_DATA_LOSS = flag.boolean(
  "continue even if bound PersistentVolumes lose their data, or if that cannot be checked",
);

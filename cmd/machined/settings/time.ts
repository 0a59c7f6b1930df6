/** The setting `machine.time`, which timed carries out. */
import type { Latest } from "$lib/service/mod.ts";
import { casValidFromMs, type TimeInput } from "../process/daemons.ts";
import type { Setting } from "./setting.ts";

/** Passes the section to timed. */
export function timeSetting(input: Latest<TimeInput>): Setting<TimeInput> {
  return {
    name: "time",
    plan: (config) => ({
      servers: config.machine.time?.servers ?? [],
      disabled: config.machine.time?.disabled ?? false,
      casValidFromMs: casValidFromMs(config),
    }),
    apply: (time) => input.set(time),
  };
}

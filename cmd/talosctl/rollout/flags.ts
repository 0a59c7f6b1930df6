/** The flags of all commands that change several nodes. */
import { flag, UsageError, type Values } from "$lib/cli/mod.ts";
import type { WaitCondition } from "$lib/rollout/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { readText } from "../files.ts";
import type { Session } from "../session.ts";

export const RESULT_OUTPUT = flag.string("format of the rollout's result: text, json or yaml", {
  short: "o",
  fallback: "text",
  choices: ["text", "json", "yaml"],
});

/** For the commands that can drain or reboot nodes. */
export const PACE_FLAGS = {
  waitFor: flag.string(
    "YAML file with waitFor conditions that must be met before each node reboots",
  ),
  pause: flag.duration("time to wait between nodes during a rollout", { fallback: 0 }),
} as const;

/** The user's wishes for the pace of a run. */
export interface Pace {
  readonly waitFor: readonly WaitCondition[];
  readonly pauseMs: number;
}

/** @throws {Error} if the file cannot be read, or has no valid conditions */
export async function readPace({ waitFor, pause }: Values<typeof PACE_FLAGS>): Promise<Pace> {
  if (waitFor === "") return { waitFor: [], pauseMs: pause };
  const text = await readText(waitFor);
  const { parse } = await import("yaml");
  const { readConditions } = await import("$lib/rollout/mod.ts");
  try {
    const conditions = readConditions(parse(text)?.waitFor);
    if (conditions.length === 0) throw new Error("the file does not contain a waitFor list");
    return { waitFor: conditions, pauseMs: pause };
  } catch (error) {
    throw new Error(`Cannot use "${waitFor}": ${messageOf(error)}`);
  }
}

/** For `apply-config` and `patch`. */
export const CONFIG_RUN_FLAGS = { ...PACE_FLAGS, output: RESULT_OUTPUT } as const;

/** @throws {UsageError} for a flag of a rollout, in a command that runs none */
export function refuseRolloutFlags({ given }: Session, names: readonly string[]): void {
  const name = names.find((one) => given.has(one));
  if (name === undefined) return;
  const written = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
  throw new UsageError(`--${written} only applies when multiple nodes are changed one at a time`);
}

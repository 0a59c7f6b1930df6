/** How a run has ended, as text and for `--output json`. */
import { limitItems, maskSecrets } from "$lib/text/mod.ts";
import type { Printer } from "../output/printer.ts";

/**
 * The outcome of one step. A step that has `failed` may have changed its node. After one that was
 * `interrupted`, the node continues on its own.
 */
export type StepState = "done" | "undone" | "failed" | "interrupted" | "notStarted";

export interface StepResult {
  readonly host: string;
  readonly action: string;
  readonly state: StepState;
}

/** The format of `--output json` of all commands that change several nodes. */
export interface RunResult {
  /**
   * `done`: all nodes have the change, and all that worked before works. `undone`: the nodes have
   * their configurations from before the run, work as before, and have lost no pods to the change.
   * `stopped`: the user must decide.
   */
  readonly end: "done" | "undone" | "stopped";
  /** The end in one sentence. */
  readonly summary: string;
  /** Why the run has failed. Empty if it is done. */
  readonly cause: string;
  readonly steps: readonly StepResult[];
  /** The commands that revert the changes that the run has left. */
  readonly commands: readonly string[];
  /** All that did not work in the last check, also if it was broken before the run. */
  readonly broken?: readonly string[];
}

const LABELS: Readonly<Record<StepState, string>> = {
  done: "Done",
  undone: "Rolled back",
  failed: "Failed",
  interrupted: "In progress when interrupted",
  notStarted: "Not started",
};

const ENDS = { done: "Done", undone: "Undone", stopped: "Stopped" } as const;

/** Returns the last lines of a run. The very last one names its end. */
export function resultLines(result: RunResult): string[] {
  const { end, summary, cause, steps, commands } = result;
  const broken = brokenBlock((result.broken ?? []).filter((line) => !cause.includes(line)));
  const lastLine = `${ENDS[end]}: ${summary}.`;
  if (end === "done") return [...broken, lastLine];
  const hasOneAction = steps.every(({ action }) => action === steps[0]?.action);
  const states = Object.entries(LABELS).flatMap(([state, label]) => {
    const names = steps.filter((one) => one.state === state)
      .map(({ action, host }) => hasOneAction ? host : `${action} ${host}`);
    return names.length > 0 ? [`  ${label}: ${[...new Set(names)].join(", ")}`] : [];
  });
  const advice = commands.length === 0
    ? []
    : ["To undo the change, run:", ...commands.map((command) => `  ${command}`)];
  return [cause, ...states, ...broken, ...advice, lastLine];
}

/** Returns the last progress line of a step at which a rollout fails. It agrees with `LABELS`. */
export function failedStepLine(state: StepState | undefined): string {
  if (state === "done") return "the step finished, but the health check after it failed";
  return state === "notStarted" ? "the step was not started" : "the step failed";
}

const MAX_BROKEN = 5;

/** Returns the lines that list what does not work, or none if all works. */
export function brokenBlock(broken: readonly string[]): string[] {
  if (broken.length === 0) return [];
  const lines = limitItems(broken, MAX_BROKEN).map((line) => `  ${line}`);
  return ['Currently failing (run "talosctl why" for details):', ...lines];
}

/**
 * Returns the error of a node as the cause of a run. Its further lines are marked as a quotation,
 * because a worker could otherwise write lines that look like the advice below them.
 */
export function nodeCause(host: string, error: string): string {
  return `${host}: ${error.replaceAll("\n", "\n  > ")}`;
}

/** Returns the result of a run that has changed nothing. */
export function refusedRun(cause: string): RunResult {
  return { end: "stopped", summary: "nothing was changed", cause, steps: [], commands: [] };
}

/**
 * Prints the result of a run.
 *
 * @param redact hides secrets in a text
 * @throws {Error} with the last lines, unless the run is done
 */
export function printResult(
  out: Printer,
  result: RunResult,
  redact: (text: string) => string = maskSecrets,
): void {
  const show = (text: string) => out.withCluster(redact(text));
  const shown = {
    ...result,
    summary: show(result.summary),
    cause: show(result.cause),
    commands: result.commands.map((line) => out.command(line)),
    broken: result.broken?.map(show) ?? [],
  };
  if (out.encode) out.write(out.encode(shown));
  const text = resultLines(shown).join("\n");
  if (result.end !== "done") throw new Error(text);
  out.note(text);
}

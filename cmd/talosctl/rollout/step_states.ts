/** Keeps the steps of a run in the order in which they start, each with its state. */
import type { StepResult, StepState } from "./result.ts";
import { disruptsPods, type Step } from "./step.ts";

export class StepStates {
  /** Those that were announced but not started come last. */
  readonly #states = new Map<Step, StepState>();

  announce(step: Step): void {
    if (!this.#states.has(step)) this.#states.set(step, "notStarted");
  }

  /**
   * Marks a step as failed until it is done. It moves before those that wait, because the undo
   * needs the real order.
   */
  start(step: Step): void {
    const waiting = [...this.#states.keys()]
      .filter((other) => other !== step && this.get(other) === "notStarted");
    for (const moved of [step, ...waiting]) this.#states.delete(moved);
    this.#states.set(step, "failed");
    for (const other of waiting) this.#states.set(other, "notStarted");
  }

  get(step: Step): StepState | undefined {
    return this.#states.get(step);
  }

  set(step: Step, state: StepState): void {
    this.#states.set(step, state);
  }

  /** Whether all other steps are done. */
  isLast(step: Step): boolean {
    return [...this.#states].every(([other, state]) => other === step || state === "done");
  }

  get started(): Step[] {
    return [...this.#states.keys()].filter((step) => this.get(step) !== "notStarted");
  }

  /** Whether pods had to move or to restart for a step. */
  get isDisruptive(): boolean {
    return this.started.some(disruptsPods);
  }

  get results(): StepResult[] {
    return [...this.#states].map(([{ host, action }, state]) => ({ host, action, state }));
  }
}

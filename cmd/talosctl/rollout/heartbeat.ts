/** Repeats what a run waits for, so that a slow cluster does not look like a hanging program. */
import { formatDuration, withoutQuotation } from "$lib/text/mod.ts";

/** The longest time without a line. It leaves two seconds for a busy computer. */
const SILENCE_MS = 8_000;

export interface RunOutput {
  /** Prints a permanent line. */
  readonly note: (line: string) => void;
  /** Shows what is happening on a host. */
  readonly progress: (host: string, line: string, hasEnded?: boolean) => void;
  /** Whether a line on the terminal counts the seconds, so that nothing has to be repeated. */
  readonly isLive?: () => boolean;
}

interface Activity {
  readonly text: string;
  readonly startMs: number;
}

/** Passes lines on to an output, and adds one whenever there has been none for a while. */
export class Heartbeat implements Disposable {
  #phase: Activity | undefined;
  /** The hosts with a step in progress. The one with the newest line is last. */
  readonly #hosts = new Map<string, Activity>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(readonly output: RunOutput, readonly silenceMs: number = SILENCE_MS) {}

  /** Sets what to print while no host has a step in progress. It prints nothing yet. */
  begin(phase: string): void {
    const wasPaused = this.#phase === undefined;
    this.#phase = { text: phase, startMs: performance.now() };
    if (wasPaused) this.#restart();
  }

  /** Adds no lines until the next `begin()`, for example while the user answers a question. */
  pause(): void {
    this.#phase = undefined;
    clearTimeout(this.#timer);
  }

  readonly note = (line: string): void => {
    this.output.note(line);
    this.#restart();
  };

  readonly progress = (host: string, line: string, hasEnded = false): void => {
    this.output.progress(host, line, hasEnded);
    if (hasEnded) this.#hosts.delete(host);
    else this.#setHost(host, line);
    this.#restart();
  };

  /** Runs the work of a host. Its lines are not repeated afterwards. */
  async during<T>(host: string, work: () => Promise<T>): Promise<T> {
    this.#setHost(host, "waiting for the node");
    try {
      return await work();
    } finally {
      this.#hosts.delete(host);
    }
  }

  #setHost(host: string, line: string): void {
    this.#hosts.delete(host);
    this.#hosts.set(host, { text: `${host}: ${line}`, startMs: performance.now() });
  }

  #restart(): void {
    clearTimeout(this.#timer);
    if (this.#phase) this.#timer = setTimeout(() => this.#repeat(), this.silenceMs);
  }

  #repeat(): void {
    const activity = [...this.#hosts.values()].at(-1) ?? this.#phase;
    if (activity && !this.output.isLive?.()) {
      const seconds = Math.round((performance.now() - activity.startMs) / 1_000);
      this.output.note(`${withoutQuotation(activity.text)} [${formatDuration(seconds * 1_000)}]`);
    }
    this.#restart();
  }

  [Symbol.dispose](): void {
    this.pause();
  }
}

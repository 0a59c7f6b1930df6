/** The progress of a run: a live line for each node on a terminal, and plain lines elsewhere. */
import { formatDuration, printable, printableLines } from "$lib/text/mod.ts";
import type { Host } from "../host.ts";
import { wrapped } from "../output/wrap.ts";

/** Maximum number of live lines. The cursor cannot return to lines that have left the screen. */
const MAX_LINES = 16;

export class Progress implements Disposable {
  readonly #lines = new Map<string, { text: string; startMs?: number | undefined }>();
  readonly #timer = setInterval(() => this.#draw(), 1_000);
  #drawn = 0;

  /** `output` is called for each update, because the terminal can be resized. */
  constructor(readonly output: Host["stepsOutput"], readonly redact: (text: string) => string) {}

  queue(hosts: readonly string[]): void {
    for (const host of hosts) this.#lines.set(host, { text: "not started" });
  }

  /** Sets the line of a host. The line shows the elapsed time until `hasEnded` is set. */
  set(host: string, text: string, hasEnded = false): void {
    if (!this.output().columns) return this.note(`${host}: ${text}`);
    const startMs = hasEnded ? undefined : this.#lines.get(host)?.startMs ?? performance.now();
    this.#lines.set(host, { text: this.redact(text), startMs });
    this.#draw();
  }

  /** Prints a permanent line above the live ones. */
  readonly note = (line: string): void => {
    const text = printableLines(this.redact(line));
    this.#draw(`${wrapped(text, this.output().columns)}\n`);
  };

  /** Whether a line on the terminal counts the seconds. */
  readonly isLive = (): boolean =>
    !!this.output().columns &&
    [...this.#lines.values()].some(({ startMs }) => startMs !== undefined);

  #draw(above = ""): void {
    const { write, columns } = this.output();
    if (!columns || this.#lines.size === 0) return write(above);
    const all = [...this.#lines];
    const width = Math.max(...all.map(([host]) => host.length));
    const active = all.findIndex(([, { startMs }]) => startMs !== undefined);
    const first = Math.max(0, Math.min(active, all.length - MAX_LINES));
    const lines = all.slice(first, first + MAX_LINES).map(([host, { text, startMs }]) => {
      const ms = startMs && Math.round((performance.now() - startMs) / 1_000) * 1_000;
      const line = `${host.padEnd(width)}  ${ms ? `[${formatDuration(ms)}] ` : ""}${text}`;
      return `${printable(line).slice(0, columns - 1)}\n`;
    });
    write(`${this.#drawn > 0 ? `\r\x1b[${this.#drawn}A\x1b[J` : ""}${above}${lines.join("")}`);
    this.#drawn = lines.length;
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }
}

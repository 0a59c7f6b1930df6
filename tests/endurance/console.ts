/** Finds errors in the console output of a machine that booted nevertheless. */
import { join } from "node:path";

/**
 * Messages of the kernel, of filesystems and of PID 1 that must not appear after a clean shutdown.
 */
const ERROR_PATTERNS = [
  /Kernel panic|Oops:|BUG:|WARNING: CPU|Call Trace:|lockup|blocked for more than/,
  /segfault|general protection|Out of memory|oom-kill/,
  /I\/O error|Buffer I\/O|device-mapper: .*(?:error|corrupt)/,
  /XFS .*(?:Starting recovery|[Cc]orrupt|shutting down)|not properly unmounted|overlayfs: .*failed/,
  /[Uu]ncaught|[Uu]nhandled|boot stopped|task \w+ \(.*\): failed|sequence: failed/,
  /Cannot unmount|earlier mounts in place|Cannot release a pod's device|skipping extension/,
];

/** Returns the lines that contain errors. */
export function errorsIn(console: string): string[] {
  return console.split("\n").filter((line) => ERROR_PATTERNS.some((pattern) => pattern.test(line)))
    .map((line) => line.trim());
}

/** Reads the console output of a machine, one boot at a time. */
export class ConsoleTail {
  readonly #path: string;
  #from = 0;

  constructor({ directory }: { readonly directory: string }) {
    this.#path = join(directory, "console.log");
  }

  /** Returns the output since the last call of `next`. */
  async read(): Promise<string> {
    using file = await Deno.open(this.#path);
    await file.seek(this.#from, Deno.SeekMode.Start);
    const bytes = await new Response(file.readable).bytes();
    return new TextDecoder().decode(bytes);
  }

  /** Starts a new section at the current end of the output. */
  async next(): Promise<void> {
    this.#from = (await Deno.stat(this.#path)).size;
  }
}

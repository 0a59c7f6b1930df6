/** Runs commands in a pseudoterminal, and records their output with its timing. */
import { shellWord } from "$lib/text/mod.ts";

export const COLUMNS = 100;
export const ROWS = 32;

/** Text that appears on the terminal after a delay. */
export interface Frame {
  readonly delayMs: number;
  readonly text: string;
}

export const PROMPT: Frame = { delayMs: 200, text: "\x1b[1;32m$\x1b[0m " };
const TYPING_MS = 60;
const MAX_WAIT_MS = 700;
const TICK_MS = 15;

export interface Shell {
  readonly cwd: string;
  readonly env: Record<string, string>;
}

/** Runs a command line. @throws {Error} if it exits with another status than `status` */
export async function capture(shell: Shell, command: string, status = 0): Promise<Frame[]> {
  const sized = `stty cols ${COLUMNS} rows ${ROWS}; bash -c ${shellWord(command)}`;
  const child = new Deno.Command("script", {
    ...shell,
    args: ["--quiet", "--return", "--command", sized, "/dev/null"],
    clearEnv: true,
    // At the end of its input, script would type Ctrl-D.
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  const frames: Frame[] = [];
  let lastMs = performance.now();
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    frames.push({ delayMs: performance.now() - lastMs, text });
    lastMs = performance.now();
  }
  const { code } = await child.status;
  await child.stdin.close();
  if (code !== status) throw new Error(`"${command}" exited with ${code}:\n${textOf(frames)}`);
  return frames;
}

export function textOf(frames: readonly Frame[]): string {
  return frames.map(({ text }) => text).join("");
}

/** Returns the frames of someone typing a line, a few characters at a time. */
export function typed(line: string): Frame[] {
  const keys = line.match(/.{1,3}/g) ?? [];
  return [...keys, "\r\n"].map((text) => ({ delayMs: TYPING_MS, text }));
}

/** Limits each wait, and fast-forwards through updates in which only a timer changes. */
export function shortened(frames: readonly Frame[]): Frame[] {
  const withoutTimers = (text = "") => text.replaceAll(/\[\d[\d hms]*\] /g, "");
  return frames.map(({ delayMs, text }, index) => {
    const isTick = withoutTimers(text) === withoutTimers(frames[index - 1]?.text);
    return { delayMs: Math.min(delayMs, isTick ? TICK_MS : MAX_WAIT_MS), text };
  });
}

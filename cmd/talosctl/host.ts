/** Access to the host: the terminal, the editor and the environment. */
import type { PathEnvironment } from "$lib/talosconfig/mod.ts";
import type { Output, StepsOutput } from "$lib/cli/mod.ts";
import { aborted } from "$lib/clock/mod.ts";
import { printableLines } from "$lib/text/mod.ts";

/** A terminal in full-screen mode. */
export interface Screen extends AsyncDisposable {
  /** Clears the screen and shows as much of `text` as fits. */
  draw(text: string): void;
  /** Current size in characters. */
  size(): { readonly columns: number; readonly rows: number };
  /** Overwrites the screen line by line, which does not flicker. */
  paint(lines: readonly string[]): void;
  /** Returns the next key, or undefined after `ms` milliseconds or if aborted. */
  key(ms: number, signal: AbortSignal): Promise<string | undefined>;
}

/** The environment of talosctl. Tests replace it. */
export interface Host {
  readonly env: PathEnvironment & Readonly<Record<string, string | undefined>>;
  readonly home: string;
  /** Whether stdin and stdout are a terminal. */
  readonly interactive: boolean;
  /** Whether the shell has started talosctl to complete a word. Nothing is decrypted then. */
  readonly isCompleting?: boolean;
  /** The command that starts this program, without arguments. */
  readonly self: readonly string[];
  stdinLine(): Promise<string>;
  /** Opens a file in an editor and returns the exit code. */
  edit(editor: string, path: string): Promise<number>;
  /** @throws {Error} if stdout is not a terminal */
  screen(): Screen;
  /** Returns stderr, with escape codes allowed. */
  stepsOutput(): Pick<StepsOutput, "write" | "columns">;
}

/** Returns the host that this process runs on. `output` receives escape codes for the screen. */
export function denoHost(env: Readonly<Record<string, string>>, output: Output): Host {
  const home = env.HOME ?? env.USERPROFILE ?? "/";
  return {
    env: { ...env, HOME: home },
    home,
    get interactive() {
      return Deno.stdin.isTerminal() && Deno.stdout.isTerminal();
    },
    self: Deno.build.standalone
      ? [Deno.execPath()]
      : [Deno.execPath(), "run", "-A", Deno.mainModule],
    stdinLine,
    edit: openEditor,
    screen: () => openScreen(output.out),
    stepsOutput: () => ({
      write: output.err,
      columns: Deno.stderr.isTerminal() ? Deno.consoleSize().columns : undefined,
    }),
  };
}

async function stdinLine(): Promise<string> {
  let text = "";
  // Without preventCancel, the next answer could not be read.
  for await (const chunk of Deno.stdin.readable.values({ preventCancel: true })) {
    text += new TextDecoder().decode(chunk);
    if (text.includes("\n")) break;
  }
  return text.split("\n", 1)[0] ?? "";
}

/**
 * Returns the command that opens a file in an editor. Uses a shell, since the editor may be a
 * command line such as `code --wait`.
 */
export function editorCommand(
  os: typeof Deno.build.os,
  editor: string,
  path: string,
): [shell: string, options: Deno.CommandOptions] {
  if (os !== "windows") return ["/bin/sh", { args: ["-c", `${editor} "$@"`, editor, path] }];
  // With /s, cmd removes only the outer quotes. It does not understand escaped ones.
  const args = ["/d", "/s", "/c", `"${editor} "${path}""`];
  return ["cmd", { args, windowsRawArguments: true }];
}

async function openEditor(editor: string, path: string): Promise<number> {
  const [shell, options] = editorCommand(Deno.build.os, editor, path);
  const streams = { stdin: "inherit", stdout: "inherit", stderr: "inherit" } as const;
  return (await new Deno.Command(shell, { ...options, ...streams }).spawn().status).code;
}

const ENTER = "\x1b[?1049h\x1b[?25l";
const LEAVE = "\x1b[?25h\x1b[?1049l";

/** Returns the part of `text` that fits on the screen, without control characters. */
function fitting(
  text: string,
  { columns, rows }: { columns: number; rows: number },
): string {
  return printableLines(text).split("\n").slice(0, rows).map((line) =>
    [...line].slice(0, columns).join("")
  )
    .join("\r\n");
}

/** Takes over the terminal until disposed. @throws {Error} if there is none */
function openScreen(write: (text: string) => void): Screen {
  if (!Deno.stdin.isTerminal() || !Deno.stdout.isTerminal()) {
    throw new Error("This command is interactive and requires a terminal for stdin and stdout");
  }
  Deno.stdin.setRaw(true);
  write(ENTER);
  const keys = Deno.stdin.readable.getReader();
  let pending: Promise<string | undefined> | undefined;
  const read = async (): Promise<string | undefined> => {
    const { value } = await keys.read();
    return value && new TextDecoder().decode(value);
  };
  return {
    size: () => Deno.consoleSize(),
    paint: (lines) => write(`\x1b[H${lines.map((line) => `${line}\x1b[K`).join("\r\n")}`),
    draw: (text) => write(`\x1b[H\x1b[2J${fitting(text, Deno.consoleSize())}`),
    key: async (ms, signal) => {
      // Keep the pending read between calls, so that no key press is lost.
      pending ??= read();
      const timeout = aborted(AbortSignal.any([signal, AbortSignal.timeout(ms)]));
      const key = await Promise.race([pending, timeout.then(() => undefined)]);
      if (key !== undefined) pending = undefined;
      return key;
    },
    [Symbol.asyncDispose]: async () => {
      write(LEAVE);
      Deno.stdin.setRaw(false);
      await keys.cancel().catch(() => {});
    },
  };
}

import { execute, type Output } from "$lib/cli/mod.ts";
import { removeDefaultCas } from "$lib/http/public_cas.ts";
import { denoHost } from "./host.ts";
import { safeOutput } from "./output/printer.ts";
import { talosctl } from "./program.ts";
import type { Session } from "./session.ts";

/** Programs written in Go, such as kubectl, never use a proxy for these. */
const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"] as const;

/** Returns NO_PROXY with the loopback addresses added, where the API of a local cluster listens. */
export function proxyExceptions(env: Readonly<Record<string, string | undefined>>): string {
  const set = env.NO_PROXY || env.no_proxy || "";
  return [...(set === "" ? [] : [set]), ...LOOPBACK].join(",");
}

/** Exit code of a program that a broken pipe ended (128 + SIGPIPE). */
const BROKEN_PIPE = 141;
/** Exit code of a program that an interrupt ended (128 + SIGINT). */
const INTERRUPTED = 130;

const encoder = new TextEncoder();

/** Time before another attempt to write to a full pipe, in milliseconds. */
const RETRY_MS = 5;

/** Writes all data. Exits quietly if the reader has closed the pipe, such as `head`. */
export function writeAll(
  stream: { writeSync(bytes: Uint8Array): number },
  data: string | Uint8Array,
): void {
  const bytes = typeof data === "string" ? encoder.encode(data) : data;
  for (let at = 0; at < bytes.length;) {
    try {
      at += stream.writeSync(bytes.subarray(at));
    } catch (error) {
      if (error instanceof Deno.errors.BrokenPipe) Deno.exit(BROKEN_PIPE);
      if (!(error instanceof Deno.errors.WouldBlock)) throw error;
      // Another program that uses the pipe, such as ssh or Node.js, has made it non-blocking.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, RETRY_MS);
    }
  }
}

const streams: Output = {
  out: (data) => writeAll(Deno.stdout, data),
  err: (text) => writeAll(Deno.stderr, text),
};
const output = safeOutput(streams, {
  out: Deno.stdout.isTerminal(),
  err: Deno.stderr.isTerminal(),
  // https://no-color.org
  colors: !Deno.noColor,
  columns: () => Deno.consoleSize().columns,
});

/** Runs talosctl and returns the exit code. */
export async function main(args: readonly string[]): Promise<number> {
  let session: Session | undefined;
  let interrupts = 0;
  const interrupt = (): void => {
    session?.interrupt();
    // The second interrupt exits without cleaning up.
    if (++interrupts > 1 || !session) Deno.exit(INTERRUPTED);
  };
  removeDefaultCas();
  // The runtime reads it whenever it creates an HTTP client.
  Deno.env.set("NO_PROXY", proxyExceptions(Deno.env.toObject()));
  Deno.addSignalListener("SIGINT", () => {
    // The terminal also sends SIGINT to the editor, where Ctrl-C may just cancel a search.
    if (!session?.isEditing) interrupt();
  });
  if (Deno.build.os !== "windows") Deno.addSignalListener("SIGTERM", interrupt);
  const host = denoHost(Deno.env.toObject(), streams);
  const code = await execute(talosctl(output, host, (opened) => session = opened), args, output);
  return interrupts > 0 ? INTERRUPTED : code;
}

if (import.meta.main) Deno.exit(await main(Deno.args));

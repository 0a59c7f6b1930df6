import { join } from "node:path";
import { execute, type Output } from "$lib/cli/mod.ts";
import { denoHost, type Host } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import { USER_ENV } from "../support/deno_cache.ts";
import { TALOSCTL } from "../support/built_talosctl.ts";
import { withoutImplicitFlags } from "../support/printed_commands.ts";

export { TALOSCTL };

/** Result of a talosctl command. */
export interface Run {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** A run repeats a line after eight silent seconds, so that depends on the load of this host. */
const REPEATED_LINE = /^.* \[(\d+[hms])+\]\n$/;

/** Home and working directory of a talosctl user. */
export class Home implements AsyncDisposable {
  readonly #before = Deno.cwd();

  private constructor(readonly path: string) {
    Deno.chdir(path);
  }

  static async make(): Promise<Home> {
    return new Home(await Deno.makeTempDir({ prefix: "talosctl-spec-" }));
  }

  /** Like `runVerbatim()`, but shortens printed commands with `withoutImplicitFlags()`. */
  async run(
    args: readonly string[],
    env: Record<string, string> = {},
    overrides: Partial<Host> = {},
  ): Promise<Run> {
    return withoutImplicitFlags(args, await this.runVerbatim(args, env, overrides));
  }

  /** Runs talosctl in this process, without the few lines of its main module. */
  async runVerbatim(
    args: readonly string[],
    env: Record<string, string> = {},
    overrides: Partial<Host> = {},
  ): Promise<Run> {
    const run = { stdout: "", stderr: "" };
    const decoder = new TextDecoder();
    const output: Output = {
      out: (data) => void (run.stdout += typeof data === "string" ? data : decoder.decode(data)),
      err: (text) => void (run.stderr += REPEATED_LINE.test(text) ? "" : text),
    };
    const host = { ...denoHost({ HOME: this.path, ...env }, output), ...overrides };
    return { code: await execute(talosctl(output, host), args, output), ...run };
  }

  /** Starts talosctl as a separate process. */
  spawn(
    args: readonly string[],
    options: Pick<Deno.CommandOptions, "stdin" | "stdout" | "stderr"> = {},
  ): Deno.ChildProcess {
    const [program, ...first] = TALOSCTL;
    return new Deno.Command(program, {
      args: [...first, ...args],
      env: { ...USER_ENV, HOME: this.path, TALOSCONFIG: this.at(".talos", "config") },
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
      ...options,
    }).spawn();
  }

  /** Returns a path in the home directory. */
  at(...parts: string[]): string {
    return join(this.path, ...parts);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    Deno.chdir(this.#before);
    await Deno.remove(this.path, { recursive: true });
  }
}

/**
 * Returns whether `actual` matches `wanted`, in which `[WILDCARD]` matches any text within a line.
 */
export function matches(actual: string, wanted: string): boolean {
  const pattern = wanted.split("[WILDCARD]")
    .map((part) => part.replace(/[.*+?^${}()|[\]\\]/g, "\\$&")).join("[^\\n]*");
  return new RegExp(`^${pattern}$`).test(actual);
}

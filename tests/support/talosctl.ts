/**
 * Runs talosctl as a user does: as a process with its own home directory and talosconfig.
 *
 * @module
 */
import { join } from "node:path";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { Tree } from "../../mkimage/files.ts";
import { run } from "../../mkimage/tools.ts";
import { USER_ENV } from "./deno_cache.ts";
import type { Node } from "./node.ts";
import { withoutImplicitFlags } from "./printed_commands.ts";
import { TALOSCTL } from "./built_talosctl.ts";

/** A node and its admin certificate. */
type NodeCredentials = Pick<Node, "address" | "ca" | "admin">;

/** Result of a command. */
export interface Run {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** A running command with its standard output so far. Disposing it ends the command. */
export interface RunningCommand extends AsyncDisposable {
  readonly text: string;
}

/** A user of talosctl. */
export class Talosctl implements AsyncDisposable {
  /** The command line that starts talosctl. */
  #program = TALOSCTL;

  private constructor(readonly home: string) {}

  /** Creates a user with this talosconfig. */
  static async make(talosconfig: string): Promise<Talosctl> {
    const home = await Deno.makeTempDir({ prefix: "boot-test-user-" });
    await Deno.writeTextFile(join(home, "talosconfig"), talosconfig, { mode: 0o600 });
    return new Talosctl(home);
  }

  /** Creates a user with the role `os:admin` for this node. */
  static async administrator({ address, ca, admin }: NodeCredentials): Promise<Talosctl> {
    const nodes = [address];
    const context = contextOf({ ca: ca.crt, ...admin }, { endpoints: nodes, nodes });
    return await Talosctl.make(addContext(Talosconfig.empty(), "test", context).toString());
  }

  /**
   * Runs all later commands with a compiled `program`, in a root filesystem that has only that
   * file, its shared libraries, the user's files and /proc, which the runtime reads. Needs root.
   */
  async useEmptyRoot(program: string): Promise<void> {
    const root = new Tree(this.home);
    await root.copy(program, "/talosctl", 0o755);
    for (const [library] of (await run("ldd", [program])).matchAll(/\/\S+/g)) {
      await root.copy(library, library, 0o755);
    }
    // The user's files keep their paths.
    await root.symlink(this.home, "/");
    await Deno.mkdir(root.host("/proc"));
    this.#program = ["unshare", "--mount-proc", `--root=${this.home}`, "/talosctl"];
  }

  /** Writes a file to the user's directory. Returns its path. */
  async file(name: string, text: string, mode = 0o600): Promise<string> {
    const path = join(this.home, name);
    await Deno.writeTextFile(path, text, { mode });
    return path;
  }

  /** Runs a command until it exits. Shortens printed commands with `withoutImplicitFlags()`. */
  async run(args: readonly string[], env: Record<string, string> = {}): Promise<Run> {
    const { code, stdout, stderr } = await this.#command(args, env).output();
    const decoder = new TextDecoder();
    const result = { code, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
    return withoutImplicitFlags(args, result);
  }

  /**
   * Runs a command and returns its standard output.
   *
   * @throws {Error} if it fails
   */
  async print(args: readonly string[], env: Record<string, string> = {}): Promise<string> {
    const { code, stdout, stderr } = await this.run(args, env);
    if (code !== 0) throw new Error(`talosctl ${args.join(" ")} exited with ${code}: ${stderr}`);
    return stdout;
  }

  /** Starts a command that does not exit by itself. */
  follow(args: readonly string[]): RunningCommand {
    const child = this.#command(args, {}).spawn();
    const seen = { text: "" };
    const read = (async () => {
      for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) seen.text += text;
    })();
    return {
      get text() {
        return seen.text;
      },
      async [Symbol.asyncDispose]() {
        child.kill("SIGTERM");
        await child.status;
        await child.stderr.cancel();
        await read;
      },
    };
  }

  /**
   * Runs a command when the result is disposed, or when this process ends, even if it is killed.
   */
  runAtEnd(args: readonly string[]): AsyncDisposable {
    const child = new Deno.Command("sh", {
      args: ["-c", 'read _; exec "$@"', "sh", ...this.#program, ...args],
      env: this.#env,
      stdin: "piped",
      stdout: "null",
      stderr: "null",
      detached: true,
    }).spawn();
    return {
      async [Symbol.asyncDispose]() {
        await child.stdin.close();
        const { code } = await child.status;
        if (code !== 0) throw new Error(`talosctl ${args.join(" ")} exited with ${code}`);
      },
    };
  }

  /** Returns the command line and the environment of a command, for another way to run it. */
  commandLine(args: readonly string[]): [string[], Record<string, string>] {
    return [[...this.#program, ...args], this.#env];
  }

  get #env(): Record<string, string> {
    return { ...USER_ENV, HOME: this.home, TALOSCONFIG: join(this.home, "talosconfig") };
  }

  #command(args: readonly string[], env: Record<string, string>): Deno.Command {
    const [program, ...first] = this.#program;
    return new Deno.Command(program, {
      args: [...first, ...args],
      cwd: this.home,
      env: { ...this.#env, ...env },
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.home, { recursive: true });
  }
}
